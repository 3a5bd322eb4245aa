//! Runs random plans, interruptions and other writers, and then undoes everything in reverse.

use std::collections::{BTreeMap, BTreeSet};

use hstore_harness::world::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const DIRECTORIES: [&str; 3] = ["a/", "b/", "c/"];
const NAMES: usize = 12;

type State = BTreeMap<String, String>;

struct Model {
    world: World,
    node: Node,
    rng: StdRng,
    has_other_writers: bool,
    /// The revision of each value that another writer has put. No two are equal.
    others: BTreeMap<String, i64>,
    /// The printed undo commands that have not run yet.
    undos: Vec<String>,
    outcomes: BTreeSet<i32>,
}

impl Model {
    fn state(&self, revision: Option<i64>) -> State {
        let option = revision.map(|it| format!("--rev {it}")).unwrap_or_default();
        let text = self.node.cli(format!("read -o raw {option}")).ok();
        let pairs = text.lines().map(|line| line.split_once('\t').unwrap());
        pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    fn write_as_other(&mut self) {
        let directory = DIRECTORIES.choose(&mut self.rng).unwrap();
        let key = format!("{directory}{}", self.rng.random_range(0..NAMES));
        let value = format!("other{}", self.others.len());
        self.others.insert(value.clone(), self.node.put(key, value));
    }

    fn random_plan(&mut self) -> String {
        let rng = &mut self.rng;
        let [from, to] = DIRECTORIES.sample_array(rng).unwrap();
        match rng.random_range(0..6) {
            0 => format!("cp {from} {to} --prefix"),
            1 | 2 => format!("mv {from} {to} --prefix"),
            3 => format!("delete {from}1 --prefix"),
            4 => {
                let newest = self.node.etcd_status().header.unwrap().revision;
                format!(
                    "revert {from} --prefix --to {}",
                    rng.random_range(1..=newest)
                )
            }
            _ => {
                // Few values, so that deployments often have some in common.
                let pairs = (0..rng.random_range(1..=NAMES)).map(|n| {
                    format!(
                        "{{\"key\":\"{n}\",\"value\":\"v{}\"}}\n",
                        rng.random_range(0..3)
                    )
                });
                self.world
                    .file("input.jsonl", pairs.collect::<String>().as_bytes());
                format!("import input.jsonl --prefix {from} --sync")
            }
        }
    }

    /// Runs a command, and may disturb it after its first write. Returns the exit code and the output.
    fn run(&mut self, line: &str, may_disturb: bool) -> (i32, String) {
        let revision = |node: &Node| node.etcd_status().header.unwrap().revision;
        let start = revision(&self.node);
        let mut process = self
            .world
            .spawn("plan", &mut self.world.command(cli_binary(), line));
        if may_disturb && self.rng.random_bool(0.5) {
            while !process.has_exited() && revision(&self.node) == start {}
            if self.has_other_writers && self.rng.random() {
                self.write_as_other();
            } else if !line.contains(" delete ") {
                let _may_have_exited = process.signal(Signal::INT);
            }
        }
        let exit = process.await_exit();
        self.outcomes.insert(exit);
        let output = process.output();
        std::fs::remove_file(self.world.path("plan.log")).unwrap();
        assert!([0, 3, 4, 8, 130].contains(&exit), "{line}: {output}");
        (exit, output)
    }

    fn change(&mut self) {
        let line = format!("-h {} {}", self.node.address(), self.random_plan());
        let (_exit, output) = self.run(&line, true);
        let command = output.split_once("to undo: hstore-cli ");
        self.undos
            .extend(command.map(|it| it.1.lines().next().unwrap().to_owned()));
    }

    fn undo(&mut self, line: &str) {
        let number_after = |option| {
            line.split(' ')
                .skip_while(|it| *it != option)
                .nth(1)
                .unwrap()
                .parse()
                .unwrap()
        };
        let to: i64 = number_after("--to");
        let until: i64 = number_after("--until");
        let first = self.state(Some(to));
        let planned = self.state(Some(until));
        let before = self.state(None);
        let known_others = self.others.len();
        let mut exit = self.run(line, true).0;
        if exit != 0 {
            exit = self.run(line, false).0;
        }
        assert!(exit == 0 || self.has_other_writers, "{line}");
        let after = self.state(None);
        let is_later = |value: &String| self.others.get(value).is_some_and(|it| *it > to);
        for (key, value) in &before {
            let was_overwritten =
                self.others.len() > known_others && after.get(key).is_some_and(is_later);
            if after.get(key) == Some(value) || was_overwritten {
                continue;
            }
            assert!(!is_later(value), "{line} has removed {value} from {key}");
            // A value that the plan has moved must return to where it was.
            let has_moved = |(old, it): &(&String, &String)| {
                *it == value && old[2..] == key[2..] && !planned.contains_key(*old)
            };
            if let Some((source, _)) = first
                .iter()
                .find(has_moved)
                .filter(|_| self.others.len() == known_others)
            {
                assert_eq!(after.get(source), Some(value), "{line} has lost {key}");
            }
        }
        let keys = first.keys().chain(planned.keys());
        for key in keys.filter(|it| exit == 0 && first.get(*it) != planned.get(*it)) {
            let is_spared = [&planned, &after]
                .iter()
                .any(|it| it.get(key).is_some_and(is_later));
            assert!(
                is_spared || after.get(key) == first.get(key),
                "{line} has left {key}"
            );
        }
    }
}

fn run_seeds(has_other_writers: bool) -> BTreeSet<i32> {
    let mut outcomes = BTreeSet::new();
    for seed in 0..4 {
        eprintln!("seed {seed}");
        let world = World::new();
        let node = world.start("n1", "--max-txn-ops 2");
        for n in 0..2 * NAMES {
            node.put(
                format!("{}{}", DIRECTORIES[n % 2], n / 2),
                format!("first{n}"),
            );
        }
        let rng = StdRng::seed_from_u64(seed);
        let others = BTreeMap::new();
        let undos = Vec::new();
        let mut model = Model {
            world,
            node,
            rng,
            has_other_writers,
            others,
            undos,
            outcomes,
        };
        let first = model.state(None);
        for _ in 0..20 {
            match model.rng.random_range(0..8) {
                0 => model
                    .undos
                    .pop()
                    .into_iter()
                    .for_each(|line| model.undo(&line)),
                1..=3 if has_other_writers => model.write_as_other(),
                _ => model.change(),
            }
        }
        while let Some(line) = model.undos.pop() {
            model.undo(&line);
        }
        assert!(has_other_writers || model.state(None) == first);
        outcomes = model.outcomes;
    }
    outcomes
}

#[test]
fn undoing_everything_in_reverse_gives_the_first_state() {
    assert!(run_seeds(false).contains(&130), "no plan was interrupted");
}

#[test]
fn no_undo_loses_the_value_of_another_writer() {
    assert!(run_seeds(true).contains(&8), "no key was skipped");
}
