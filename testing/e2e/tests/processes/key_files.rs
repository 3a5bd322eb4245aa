//! Keys as files: `ls`, `cp`, `mv`, and directories as a source and a destination.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

use hstore_harness::world::*;

use crate::configuration::{script, undo};

pub(crate) fn read(world: &World, name: &str) -> String {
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
fn key_never_replaces_the_file_of_another_where_case_is_ignored() {
    let world = World::new();
    let _disk = require!(Disk::ignoring_case(world.dir(), "out"));
    let node = world.start("n1", "");
    script(
        &node,
        "set a/Host 1; set a/host 2; set a/D/x 3; set a/d/x 4",
    );
    for _run in 0..2 {
        let output = node.cli("export a/ --dir out");
        output.failed(8, "skipped 2");
        output.stderr_has("a/host: this file system does not tell");
        assert!(!output.stderr.contains("replacing"), "{output:?}");
        assert_eq!(
            ["out/Host", "out/D/x"].map(|it| read(&world, it)),
            ["1", "3"]
        );
    }
    script(&node, "del a/Host a/d/x; set a/D/x 5");
    // FUSE remembers the removed file under its other name for a second.
    wait_for("the name is free", || {
        node.cli("export a/ --dir out").code == 0
    });
    assert_eq!(
        ["out/host", "out/D/x"].map(|it| read(&world, it)),
        ["2", "5"]
    );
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
        "sort -u out/* >> runs",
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

#[test]
fn copy_never_stops_the_owner_of_a_lease_or_makes_a_key_permanent() {
    let world = World::new();
    let node = world.start("n1", "");
    node.enable_auth();
    for line in [
        "lease grant 1h --id a",
        "set app/leader db1 --lease a",
        "set app/config v",
    ] {
        node.cli_as("app", line).ok();
    }
    for line in ["cp app/ saved/ --prefix", "mv app/leader moved"] {
        let change = node.cli_as("root", line);
        change.stderr_has("leases of their own");
        change.ok();
        node.cli_as("app", "lease renew a --once").ok();
    }
    node.cli_as("root", "cp moved saved/leader").ok();
    for key in ["saved/leader", "moved"] {
        let ttl: u32 = node
            .cli_as("root", format!("ttl {key}"))
            .ok()
            .trim()
            .parse()
            .unwrap();
        assert!((3000..=3600).contains(&ttl), "{key}: {ttl}");
    }
    world.file("saved.json", br#"{"leader": "x", "config": "v"}"#);
    for line in [
        "cp app/config moved",
        "mv app/config moved",
        "import saved.json --prefix saved/ --sync",
    ] {
        node.cli_as("root", line)
            .failed(8, "it ends with its lease");
    }
    assert_eq!(
        node.cli_as("root", "mget app/config moved saved/leader -o raw")
            .ok(),
        "app/config\tv\nmoved\tdb1\nsaved/leader\tdb1\n"
    );
}

#[test]
fn plan_never_changes_the_lifetime_of_a_key_that_it_replaces() {
    let world = World::new();
    let node = world.start("n1", "");
    script(
        &node,
        "set leader old --ttl 1h; set leader new --ttl 2h; set brief v --ttl 1m; set kept v",
    );
    let before = node.scan(b"");
    for line in ["revert leader --to 2", "cp brief leader", "mv brief leader"] {
        node.cli(line).failed(8, "it ends with its lease");
    }
    for line in ["cp brief kept", "mv brief kept"] {
        node.cli(line).failed(8, "it is permanent");
    }
    assert_eq!(node.scan(b""), before);
}

#[test]
fn undo_of_a_move_does_not_restore_a_value_that_has_left_its_destination() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("a/1", "v");
    let change = node.cli("mv a/ b/ --prefix");
    node.cli("delete b/1").ok();
    undo(&world, &change).failed(8, "skipping b/1: written again");
    assert!(node.scan(b"").is_empty());
}

#[test]
fn undo_of_a_move_keeps_the_only_copy_and_names_the_command_that_finishes_it() {
    let world = World::new();
    let node = world.start("n1", "");
    script(&node, "set a/1 first; set a/2 second");
    let change = node.cli("mv a/ b/ --prefix");
    node.put("a/1", "new");
    let output = undo(&world, &change);
    output
        .failed(8, "skipping a/1: written again")
        .stderr_has("skipping b/1");
    assert_eq!(
        node.cli("read -o raw").ok(),
        "a/1\tnew\na/2\tsecond\nb/1\tfirst\n"
    );
    let finish = output
        .stderr
        .split_once("later values: hstore-cli ")
        .unwrap()
        .1;
    world.cli(finish.lines().next().unwrap()).ok();
    assert_eq!(node.cli("read -o raw").ok(), "a/1\tfirst\na/2\tsecond\n");
}

#[test]
fn exported_files_keep_their_owner_and_honor_setgid() {
    require!(probe("setpriv --reuid 71 true"));
    let world = World::new();
    let node = world.start("n1", "");
    script(&node, "set a/old 1; set a/sub/new 1");
    let set = |name: &str, owner: (u32, u32), mode: u32| {
        chown(world.path(name), Some(owner.0), Some(owner.1)).unwrap();
        fs::set_permissions(world.path(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    let access = |name: &str| {
        let found = fs::metadata(world.path(name)).unwrap();
        (found.uid(), found.gid(), found.mode() & 0o7777)
    };
    fs::create_dir(world.path("out")).unwrap();
    set("out", (0, 70), 0o2750);
    for name in ["out/old", "one.jsonl"] {
        world.file(name, b"");
        set(name, (71, 72), 0o640);
    }
    node.cli("export a/ --dir out").stderr_has("now private");
    assert_eq!(access("out/old"), (71, 72, 0o600));
    assert_eq!(
        [access("out/sub"), access("out/sub/new")],
        [(0, 70, 0o2700), (0, 70, 0o600)]
    );
    node.cli("export a/ --dir out --mode 640 --owner 73").ok();
    assert_eq!(access("out/old"), (73, 72, 0o640));
    node.cli("export a/ --file one.jsonl").ok();
    assert_eq!(access("one.jsonl"), (71, 72, 0o640));
    node.cli("export a/ --file one.jsonl --owner :74 --mode 660")
        .ok();
    assert_eq!(access("one.jsonl"), (71, 74, 0o660));
    node.cli("export a/ --dir out --owner no-such-user")
        .failed(2, "numeric ID");

    // A run as root leaves a user's export to that user.
    node.cli("export a/ --dir own --owner 71").ok();
    node.put("a/later/key", "1");
    node.cli("export a/ --dir own").ok();
    let foreign = world.run(&mut world.command("find", "own ! -uid 71"));
    assert_eq!(foreign.ok(), "");
}

#[test]
fn watched_file_is_written_in_every_format_and_its_reload_is_repeated() {
    let world = World::new();
    let node = world.start("n1", "");
    for format in ["jsonl", "json", "yaml", "csv", "env"] {
        node.put("a/PORT", "first");
        let line = format!("export a/ --strip-prefix --format {format}");
        // The first run after a change fails, and the second one hangs.
        let reload =
            "rm fail 2>/dev/null && exit 1; rm hang 2>/dev/null && sleep 600; cp app loaded";
        let mut command = node.cli_command(format!(
            "{line} --file app --watch --reload-timeout 2s -- sh -c"
        ));
        let mut export = world.spawn("export", command.arg(reload));
        wait_for("the first reload", || {
            read(&world, "loaded").contains("first")
        });
        if format == "env" {
            world.file("fail", b"");
            world.file("hang", b"");
            node.put("a/binary", "\0");
            export.await_output("cannot export the key");
            node.cli(&["delete", "a/binary"]).ok();
        }
        node.put("a/PORT", "second");
        let expected = node.cli(line).ok();
        wait_for("the second reload", || read(&world, "loaded") == expected);
        assert_eq!(
            export.output().contains("did not end within"),
            format == "env"
        );
        export.signal(Signal::TERM).unwrap();
        assert_eq!(export.await_exit(), 0);
    }
}
