//! Seeded runs of the election and the dissolution for one to five voters, with old responses,
//! one-way links, diverged data, wiped directories, aborts and a crash after any step.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::tests::{ETCD, SNAPSHOT, member, peer};
use super::*;
use crate::serve::formation::dissolution::{self, Barrier};
use crate::serve::formation_record::Record;

struct Host {
    state: State,
    runs_hstore: bool,
    seen: Vec<Option<Peer>>,
    barrier: Barrier,
    /// The last index in etcd's log.
    log: u64,
}

#[derive(Default)]
struct Founded {
    joined: BTreeSet<usize>,
    barriers: BTreeSet<usize>,
    is_used: bool,
    is_dissolved: bool,
}

struct World {
    seed: u64,
    rng: StdRng,
    hosts: Vec<Host>,
    /// By ID.
    clusters: Vec<Founded>,
    /// The first host cannot connect to the second.
    blocked: BTreeSet<(usize, usize)>,
    diverged: Option<usize>,
    wiped: Option<usize>,
    committed: u64,
    /// The kinds of steps that were taken.
    taken: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64, states: Vec<State>) -> World {
        let seen = vec![None; states.len()];
        let host = |state| Host {
            state,
            runs_hstore: false,
            seen: seen.clone(),
            barrier: Barrier::Absent,
            log: 0,
        };
        World {
            seed,
            rng: StdRng::seed_from_u64(seed),
            hosts: states.into_iter().map(host).collect(),
            clusters: Vec::new(),
            blocked: BTreeSet::new(),
            diverged: None,
            wiped: None,
            committed: 0,
            taken: BTreeSet::new(),
        }
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.hosts.len())
    }

    fn majority(&self) -> usize {
        self.hosts.len() / 2 + 1
    }

    /// Starts or restarts hstore, which keeps only its durable state.
    fn start(&mut self, this: usize) {
        let host = &mut self.hosts[this];
        host.seen.fill(None);
        host.runs_hstore = true;
        host.state.reaches_majority = false;
        host.state.etcd.compared = Some(BTreeSet::new());
        host.state.etcd.verdicts.clear();
        if host.barrier == Barrier::Raised {
            host.barrier = Barrier::Stored;
        }
        if host.state.vote.is_none() {
            host.state.own.id = self.rng.random();
        }
    }

    /// Lets a host receive one response and take one step.
    fn step(&mut self) {
        let this = self.pick();
        let other = self.pick();
        let diverged = self.diverged;
        if !self.hosts[this].runs_hstore {
            return;
        }
        let responds = this != other
            && self.hosts[other].runs_hstore
            && !self.blocked.contains(&(this, other));
        let is_listed = other < self.hosts[this].state.listed_voters;
        self.hosts[this].seen[other] = responds.then(|| Peer {
            is_listed,
            ..peer(self.hosts[other].state.clone())
        });
        let peers: Vec<Peer> = self.hosts[this].seen.iter().flatten().cloned().collect();
        if self.hosts[this].state.cluster.is_some() {
            return self.monitor(this, &peers);
        }
        let vote = self.hosts[this].state.vote.as_ref();
        let has_aborted = !self.hosts[other].runs_hstore
            && vote.is_some_and(|it| it.name == self.hosts[other].state.own.name);
        let seed = self.seed;
        let size = self.hosts.len();
        let Host {
            state: own, log, ..
        } = &mut self.hosts[this];
        observe(own, &peers, |it| {
            Some(diverged.is_none_or(|id| id != this && id as u64 != it.etcd.member))
        });
        match next_step(own, &peers) {
            Step::Fence => {
                let is_linked = |it: &usize| {
                    [(this, *it), (*it, this)]
                        .iter()
                        .all(|it| !self.blocked.contains(it))
                };
                assert!(
                    (0..size).filter(is_linked).count() > size / 2,
                    "seed {seed}: one-way link"
                );
                assert_ne!(diverged, Some(this), "seed {seed}");
                own.etcd.last = Some((2, *log));
            }
            Step::Vote(candidate) => own.vote = Some(candidate),
            Step::Withdraw => {
                own.vote = None;
                own.own.id = self.rng.random();
                self.taken.insert("withdraw");
            }
            Step::Found => {
                assert!(
                    !own.is_takeover() || *log >= self.committed,
                    "seed {seed}: lost entries"
                );
                let id = self.clusters.len() as u64;
                let is_used = own.source != Source::Empty;
                own.cluster = Some(Cluster {
                    id,
                    etcd_index: *log,
                    is_unused: !is_used,
                    ..Cluster::default()
                });
                self.clusters.push(Founded {
                    joined: [this].into(),
                    is_used,
                    ..Founded::default()
                });
            }
            Step::Join(members) => {
                // Joining needs a fresh response of the same cluster.
                let id = |state: &State| state.cluster.as_ref().map(|it| it.id as usize);
                let State {
                    source, cluster, ..
                } = members[0].state.clone();
                let target = id(&members[0].state).unwrap();
                if self.hosts.iter().any(|it| id(&it.state) == Some(target)) {
                    let own = &mut self.hosts[this].state;
                    own.source = source;
                    own.cluster = cluster;
                    self.clusters[target].joined.insert(this);
                }
            }
            Step::Wait(_) if has_aborted => (own.vote, own.own.id) = (None, self.rng.random()),
            Step::Wait(_) => {}
            Step::Refuse => panic!("seed {seed}: no member was removed"),
        }
    }

    fn monitor(&mut self, this: usize, peers: &[Peer]) {
        let seed = self.seed;
        let size = self.hosts.len();
        let Host { state, barrier, .. } = &mut self.hosts[this];
        let mut cluster = state.cluster.clone().unwrap();
        let founded = &mut self.clusters[cluster.id as usize];
        cluster.is_unused = !founded.is_used;
        cluster.voters = founded.joined.len();
        state.cluster = Some(cluster.clone());
        match dissolution::next_step(state, &cluster, peers, *barrier) {
            dissolution::Step::Stay => {}
            dissolution::Step::Store => *barrier = Barrier::Stored,
            dissolution::Step::Raise => {
                // A write may overtake the barrier, and the response may be lost.
                founded.is_used |= founded.barriers.is_empty()
                    && founded.joined.len() > size / 2
                    && self.rng.random_bool(0.3);
                founded.barriers.insert(this);
                if self.rng.random_bool(0.5) {
                    *barrier = Barrier::Raised;
                }
            }
            dissolution::Step::Cancel => {
                founded.barriers.remove(&this);
                *barrier = Barrier::Absent;
                self.taken.insert("cancel");
            }
            dissolution::Step::Leave => {
                assert!(
                    !founded.is_used && !founded.barriers.is_empty(),
                    "seed {seed}: lost writes"
                );
                founded.is_dissolved = true;
                *barrier = Barrier::Absent;
                *state = State {
                    dissolved: Some(cluster.id),
                    may_found: false,
                    ..member(this, size, Source::Empty)
                };
                self.taken.insert("leave");
                self.start(this);
            }
        }
    }

    /// Appends an entry on some of the hosts that run etcd.
    fn write_to_etcd(&mut self) {
        let majority = self.majority();
        let next = self.committed + 1;
        let on_etcd =
            |it: &&mut Host| !it.runs_hstore && it.state.is_takeover() && self.rng.random_bool(0.8);
        let reached: Vec<_> = self.hosts.iter_mut().filter(on_etcd).collect();
        self.committed += u64::from(reached.len() >= majority);
        for host in reached {
            host.log = next;
        }
        let is_current = |it: &Cluster| it.etcd_index >= self.committed;
        assert!(
            self.hosts
                .iter()
                .flat_map(|it| &it.state.cluster)
                .all(is_current),
            "seed {}: etcd commits beside hstore",
            self.seed
        );
    }

    fn abort(&mut self, this: usize) {
        let Host {
            state, runs_hstore, ..
        } = &mut self.hosts[this];
        let record = Record {
            id: state.own.id,
            vote: state.vote.clone(),
            ..Record::default()
        };
        if state.etcd.is_fenced() && state.cluster.is_none() && record.supported_founder().is_none()
        {
            state.vote = None;
            state.etcd.last = None;
            *runs_hstore = false;
            self.taken.insert("abort");
        }
    }

    /// Empties one directory, if a majority still has good data.
    fn wipe(&mut self, this: usize) {
        let size = self.hosts.len();
        if self.wiped.is_none()
            && size - usize::from(self.diverged.is_some()) > self.majority()
            && self.diverged.is_none_or(|_| size == 5)
        {
            self.hosts[this].state = State {
                may_found: false,
                ..member(this, size, Source::Empty)
            };
            self.wiped = Some(this);
            self.taken.insert("wipe");
            self.start(this);
        }
    }

    /// Runs with `fault` and crashes, and then without, until the hosts have settled.
    fn run(&mut self, fault: fn(&mut World, usize)) {
        let size = self.hosts.len();
        for _ in 0..self.rng.random_range(0..size) {
            let link = (self.pick(), self.pick());
            self.blocked
                .extend(Some(link).filter(|(from, to)| from != to));
        }
        for _ in 0..20 * size * size {
            let this = self.pick();
            if self
                .rng
                .random_ratio(1, if self.hosts[this].runs_hstore { 40 } else { 8 })
            {
                self.start(this);
            }
            fault(self, this);
            self.step();
        }
        self.blocked.clear();
        self.settle(size);
    }

    fn settle(&mut self, started: usize) {
        (0..started).for_each(|this| self.start(this));
        for _ in 0..100 * self.hosts.len().pow(2) {
            let is_done = |it: &Host| {
                it.barrier == Barrier::Absent
                    && it.state.cluster.as_ref().is_some_and(|it| !it.is_unused)
            };
            if self.hosts.iter().all(is_done) {
                break;
            }
            self.step();
        }
    }

    /// Returns the cluster that all hosts have joined.
    #[track_caller]
    fn common_cluster(&self) -> Option<&Founded> {
        let ids: BTreeSet<_> = self
            .hosts
            .iter()
            .map(|it| it.state.cluster.as_ref().map(|it| it.id))
            .collect();
        ids.first()?
            .filter(|_| ids.len() == 1)
            .map(|id| &self.clusters[id as usize])
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SEEDS").map_or(500, |count| count.parse().unwrap())
}

#[test]
fn takeover_ends_in_one_cluster_with_every_committed_entry() {
    let mut taken = BTreeSet::new();
    for seed in seeds() {
        let size = 1 + seed as usize % 5;
        let mut world = World::new(seed, (0..size).map(|it| member(it, size, ETCD)).collect());
        world.diverged = Some(world.pick()).filter(|_| size > 2 && seed % 3 == 0);
        world.run(|world, this| match world.rng.random_range(0..200) {
            0 => world.wipe(this),
            1..20 => world.abort(this),
            _ => world.write_to_etcd(),
        });
        let serving = world
            .clusters
            .iter()
            .filter(|it| it.joined.len() >= world.majority());
        assert_eq!(serving.count(), 1, "seed {seed}");
        assert!(world.common_cluster().is_some(), "seed {seed}");
        taken.extend(world.taken);
    }
    assert_eq!(taken, ["abort", "wipe", "withdraw"].into());
}

#[test]
fn empty_cluster_makes_way_unless_it_is_used_and_then_keeps_no_barrier() {
    let mut taken = BTreeSet::new();
    for seed in seeds() {
        let size = 1 + seed as usize % 5;
        let source = |it| {
            if it == size - 1 {
                SNAPSHOT
            } else {
                Source::Empty
            }
        };
        let mut world = World::new(
            seed,
            (0..size).map(|it| member(it, size, source(it))).collect(),
        );
        if seed % 2 == 0 {
            world.settle(size - 1);
        }
        world.run(|_, _| {});
        let mut live = world.clusters.iter().filter(|it| !it.is_dissolved);
        assert!(
            live.next()
                .is_some_and(|it| it.is_used && it.barriers.is_empty())
                && live.next().is_none(),
            "seed {seed}"
        );
        assert!(
            world.taken.contains("cancel") || world.common_cluster().is_some(),
            "seed {seed}"
        );
        taken.extend(world.taken);
    }
    assert!(taken.contains("cancel") && taken.contains("leave"));
}

#[test]
fn restores_elect_one_founder_with_the_lists_of_kubeadm() {
    for seed in 0..50 {
        let states = (0..5).rev().map(|name| member(name, 5 - name, SNAPSHOT));
        let mut world = World::new(seed, states.collect());
        world.settle(5);
        assert!(
            world.hosts[0].state.is_elected() && world.common_cluster().is_some(),
            "seed {seed}"
        );
    }
}

#[test]
fn minority_elects_no_founder() {
    for source in [Source::Empty, SNAPSHOT, ETCD] {
        let mut world = World::new(1, (0..4).map(|it| member(it, 4, source)).collect());
        world.settle(2);
        assert!(
            world
                .hosts
                .iter()
                .all(|it| !it.state.is_elected() && !it.state.etcd.is_fenced())
        );
    }
}
