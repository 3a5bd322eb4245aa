//! Keys as files: `ls`, `cp`, `mv`, and directories as a source and a destination.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, symlink};

use crate::configuration::{script, undo};
use crate::harness::*;

fn read(world: &World, name: &str) -> String {
    fs::read_to_string(world.path(name)).unwrap_or_default()
}

#[test]
fn ls_lists_one_level_without_reading_its_directories() {
    let world = World::new();
    let node = world.start("n1", "");
    script(&node, "set a 1; set a/b/c 1; set a/d 1; set z 1");
    for n in 0..40 {
        node.kv()
            .txn(txn((0..100)
                .map(|m| put_op(format!("many/{n}/{m:0200}"), ""))
                .collect()))
            .unwrap();
    }
    assert_eq!(node.cli("ls a/").ok(), "a/b/\na/d\n");
    let sent = || {
        crate::descriptors::metric(&node.address(), "etcd_network_client_grpc_sent_bytes_total")
            .unwrap()
    };
    let before = sent();
    assert_eq!(node.cli("ls").ok(), "a\na/\nmany/\nz\n");
    assert!((1..100_000).contains(&(sent() - before)));
}

#[test]
fn cp_and_mv_keep_leases_and_can_be_undone() {
    let world = World::new();
    let node = world.start("n1", "");
    script(&node, "set a/1 x; set a/2 x --ttl 1h; set b/1 y; set b/3 y");
    let before = node.scan(b"");
    for line in ["mv a/ a/b/ --prefix", "cp a/b/ a/ --prefix", "mv a/1 a/1"] {
        node.cli(line).failed(2, "overlap");
    }
    node.cli("mv none b/1").failed(3, "not found");
    assert_eq!(
        node.cli("mv a/1 b/1 --dry-run -o raw").ok(),
        "update\tb/1\ndelete\ta/1\n"
    );
    for (verb, source) in [("cp", "a/1\tx\na/2\tx\n"), ("mv", "")] {
        let change = node.cli(format!("{verb} a/ b/ --prefix"));
        assert_eq!(
            node.cli("read -o raw").ok(),
            format!("{source}b/1\tx\nb/2\tx\nb/3\ty\n")
        );
        assert_ne!(node.cli("ttl b/2").ok(), "-1\n");
        undo(&world, &change).ok();
        assert_eq!(node.scan(b""), before);
    }
}

#[test]
fn undo_spares_the_writes_between_the_transactions_of_a_plan() {
    let world = World::new();
    let node = world.start("n1", "--max-txn-ops 2");
    for n in 0..40 {
        node.put(format!("a/{n}"), "");
    }
    until("a write falls between the transactions", || {
        let mut copy = world.spawn("cp", &mut node.cli_command("cp a/ b/ --prefix"));
        let mut others = node.scan(b"b/other").len();
        while !copy.has_exited() && node.scan(b"b/").len() < others + 10 {
            others += 1;
            node.put(format!("b/other{others}"), "");
        }
        assert_eq!(copy.await_exit(), 0);
        let output = copy.output();
        let command = output
            .rsplit_once("to undo: hstore-cli ")
            .unwrap()
            .1
            .lines()
            .next()
            .unwrap();
        world.cli(command).ok();
        assert_eq!(node.scan(b"b/").len(), others);
        command.contains("--except").then_some(())
    });
}

#[test]
fn mv_loses_no_write_after_its_preview() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    node.put("a/k", "old");
    for key in ["a/k", "b/k"] {
        let (mut terminal, mut keyboard) = world.terminal("mv a/ b/ --prefix");
        terminal.await_output("[y/N]");
        node.put(key, key);
        keyboard.write_all(b"y\r").unwrap();
        assert_eq!((terminal.await_exit(), node.get(key)), (4, key.into()));
    }
}

#[test]
fn mounted_config_map_is_imported_once() {
    let world = World::new();
    let node = world.start("n1", "");
    fs::create_dir_all(world.path("map/..2027_01_01/sub")).unwrap();
    world.file("map/..2027_01_01/a", b"1");
    world.file("map/..2027_01_01/sub/b", b"2");
    for (target, link) in [
        ("..2027_01_01", "..data"),
        ("..data/a", "a"),
        ("..data/sub", "sub"),
    ] {
        symlink(target, world.path("map").join(link)).unwrap();
    }
    node.cli("import map --prefix m/").ok();
    assert_eq!(node.cli("read -o raw").ok(), "m/a\t1\nm/sub/b\t2\n");
}

#[test]
fn exported_directory_is_private_and_loses_only_its_own_files() {
    let world = World::new();
    let node = world.start("n1", "");
    script(
        &node,
        r#"set a/sub/gone "\xff\0"; set a/edited 1; set a/changed 1"#,
    );
    node.cli("export a/ --dir out").ok();
    let mode = |name| fs::metadata(world.path(name)).unwrap().mode() & 0o777;
    assert_eq!(
        ["out", "out/sub", "out/sub/gone"].map(mode),
        [0o700, 0o700, 0o600]
    );
    assert_eq!(
        node.cli("import out --prefix a/ --sync --dry-run -o raw")
            .ok(),
        ""
    );

    let opened = fs::File::open(world.path("out/changed")).unwrap();
    world.file("out/edited", b"mine");
    world.file("out/other", b"mine");
    script(
        &node,
        "del a/sub/gone a/edited; set a/changed 2; set a/sub 2",
    );
    world.file("out/taken", b"precious");
    node.put("a/taken", "2");
    let output = node.cli("export a/ --dir out --mode 640");
    output
        .stderr_has("keeping edited")
        .stderr_has("cannot enter out");
    assert_eq!(
        read(
            &world,
            output.stderr.split_once("saved as ").unwrap().1.trim()
        ),
        "precious"
    );
    assert_eq!(std::io::read_to_string(opened).unwrap(), "1");
    assert_eq!(
        ["out/changed", "out/sub", "out/edited", "out/other"].map(|it| read(&world, it)),
        ["2", "2", "mine", "mine"]
    );
    assert_eq!(mode("out/changed"), 0o640);
}

#[test]
fn no_key_or_link_leads_out_of_the_directory() {
    let world = World::new();
    let node = world.start("n1", "");
    for name in ["out", "outside"] {
        fs::create_dir(world.path(name)).unwrap();
    }
    let file = world.file("outside/file", b"mine");
    symlink(&file, world.path("out/file")).unwrap();
    symlink("../outside", world.path("out/link")).unwrap();
    for name in [
        "file",
        "link/file",
        "link/new",
        "../outside/file",
        "x/../../outside/new",
        file.to_str().unwrap(),
        "nul\0",
        ".git/config",
    ] {
        node.put(format!("a/{name}"), "key");
    }
    node.cli("export a/ --dir out").failed(8, "skipped 7");
    assert_eq!(
        ["out/file", "outside/file"].map(|it| read(&world, it)),
        ["key", "mine"]
    );
    assert_eq!(files_under(&world.path("outside")), [file]);
}

#[test]
fn watched_directory_follows_bursts_across_a_failover_a_compaction_and_an_outage() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    let deploy = |node: &Node, value: &str| {
        until("the keys are written", || {
            node.kv()
                .txn(txn((0..20)
                    .map(|n| put_op(format!("a/{n}"), format!("{value}\n")))
                    .collect()))
                .ok()
        })
    };
    let await_runs = |runs: &str| {
        wait_for(runs, || {
            read(&world, "runs").replace('\n', " ").trim() == runs
        });
    };
    deploy(&nodes[0], "1");
    let args = [
        "export",
        "a/",
        "--dir=out",
        "--watch",
        "--",
        "sh",
        "-c",
        "sort -u out/* >> runs; false",
    ];
    let mut export = world.spawn("export", &mut nodes[0].cli_command(&args));
    await_runs("1");
    nodes[0]
        .cli("export a/ --dir out")
        .stderr_has("another process");

    export.signal(Signal::STOP).unwrap();
    nodes[0].kill();
    deploy(&nodes[1], "2");
    deploy(&nodes[1], "3");
    nodes[1].kv().compact(nodes[1].put("other", "")).unwrap();
    export.signal(Signal::CONT).unwrap();
    await_runs("1 3");

    nodes[1].kill();
    nodes[2].kill();
    restart_all(&mut nodes);
    deploy(&nodes[0], "4");
    await_runs("1 3 4");

    world.file("out/7", b"drift\n");
    nodes[0].put("a/new", "4\n");
    await_runs("1 3 4 4");
    fs::remove_dir_all(world.path("out")).unwrap();
    nodes[0].put("a/new", "4\n");
    await_runs("1 3 4 4 4");
    export.signal(Signal::TERM).unwrap();
    export.await_exit();
    assert_eq!(read(&world, "out/7"), "4\n");
}
