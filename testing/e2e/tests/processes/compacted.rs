//! After a compaction, an error names the state that the user wants back.

use hstore_harness::world::*;

use crate::configuration::undo;

/// Returns the commands in the error for a compacted revision.
fn remedies(output: &CommandOutput) -> Vec<&str> {
    let lines = output.failed(1, "compacted").stderr.lines();
    lines.filter_map(|it| it.strip_prefix("  ")).collect()
}

fn compact(world: &World, node: &Node) {
    let last = node.put("later", "x");
    await_archived(world, last);
    node.cli(format!("compact {last}")).ok();
}

#[test]
fn remedy_names_the_revision_before_the_change() {
    let world = World::new();
    let node = world.start("n1", "");
    enable_backup(&world, &node);
    let export = format!(
        "hstore-server backup export {}",
        world.path("archive").display()
    );
    let before = node.put("app/a", "1");
    let delete = node.cli("delete app/ --prefix");
    node.put("conf/a", "1");
    world.file("in.json", br#"{"a": "2"}"#);
    let sync = node.cli("import in.json --prefix conf/ --sync");
    compact(&world, &node);

    let assert_pipe = |output: CommandOutput, source: &str, ending: &str| {
        let [pipe] = remedies(&output)[..] else {
            panic!("{output:?}");
        };
        let start = format!("{export} {source} | hstore-cli ");
        assert!(pipe.starts_with(&start) && pipe.ends_with(ending), "{pipe}");
        assert_contains(pipe, &node.address());
        assert_contains(pipe, "import - --cluster-id ");
    };
    let source = format!("app/ --to-revision {before}");
    assert_pipe(undo(&world, &delete), &source, " --if-absent");
    let source = format!(
        "conf/ --to-revision {} --strip-prefix --format json",
        before + 2
    );
    assert_pipe(undo(&world, &sync), &source, " --sync --prefix=conf/");
    assert_pipe(
        node.cli(&["revert", "it's /", "--prefix", "--to", "2020-05-17T14:30Z"]),
        r"'it'\''s /' --to-time 2020-05-17T14:30:00.000Z --strip-prefix --format json",
        r" --sync --prefix='it'\''s /'",
    );

    let of_key = |revision: i64| format!("{export} app/a --to-revision {revision}");
    assert_eq!(remedies(&node.cli("revert app/a --to 2")), [of_key(2)]);
    assert_eq!(remedies(&node.cli("diff app/a --from 2")), [of_key(2)]);
    let both = node.cli("diff app/a --from 3 --to 2");
    assert_eq!(remedies(&both), [of_key(3), of_key(2)]);
    node.cli("history app/a").failed(3, "has been compacted");
}

#[test]
fn printed_remedy_brings_the_keys_back() {
    let world = World::new();
    let node = world.start("n1", "");
    enable_backup(&world, &node);
    let prefixes = ["it's $(a) /", "-app", "conf/"];
    for prefix in prefixes {
        node.put(format!("{prefix}k"), "v");
    }
    node.put("later", "x");
    let pairs = || node.cli("read -o raw").ok();
    let before = pairs();
    let last = node.put("later", "x");
    let mut undos = Vec::new();
    for prefix in &prefixes[..2] {
        let note = node.cli(&["delete", "--prefix", "--", prefix]).stderr;
        undos.push(note.trim().split_once("to undo: ").unwrap().1.to_owned());
    }
    node.put("conf/k", "changed");
    node.put("conf/new", "v");
    let address = node.address();
    undos.push(format!(
        "hstore-cli -h {address} revert conf/ --prefix --to {last}"
    ));
    compact(&world, &node);

    let programs = cli_binary();
    let programs = programs.parent().unwrap().display();
    let run = |line: &str| {
        let script = format!("PATH={programs}:$PATH; {line}");
        world.run(&mut world.command("sh", &["-c", &script]))
    };
    for undo in undos {
        run(remedies(&run(&undo))[0]).ok();
    }
    assert_eq!(pairs(), before);
}
