//! Bringing back one prefix with `backup export` and `import --if-absent`.

use std::fs;
use std::io::{PipeReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use hstore_harness::world::*;

use crate::configuration::undo;
use crate::point_in_time::{now_us, to_time};

const FORMATS: [&str; 5] = ["jsonl", "json", "yaml", "csv", "env"];

/// Returns a `backup` command whose temporary directory is `temp`.
fn backup_command(world: &World, args: &str) -> Command {
    fs::create_dir_all(world.path("temp")).unwrap();
    let mut command = world.command(server_binary(), format!("backup {args}"));
    command.env("TMPDIR", world.path("temp"));
    command
}

fn export(world: &World, args: &str) -> CommandOutput {
    world.run(&mut backup_command(world, &format!("export {args}")))
}

fn leftovers(world: &World) -> Vec<PathBuf> {
    let entries = fs::read_dir(world.path("temp")).unwrap();
    entries.map(|it| it.unwrap().path()).collect()
}

/// Returns `count` pairs under `app/` in JSON Lines.
fn pairs(count: usize, value: &str) -> String {
    let line = |n| format!("{{\"key\":\"app/k{n:05}\",\"value\":\"{value}\"}}\n");
    (0..count).map(line).collect::<Vec<_>>().concat()
}

/// Starts a node whose archive has more pairs than a page or a pipe holds.
fn start_with_large_backup(world: &World) -> Node {
    let node = world.start("n1", "");
    enable_backup(world, &node);
    node.cli_with_input("import -", &pairs(2500, &"v".repeat(100)))
        .ok();
    await_archived(world, node.put("other", "v"));
    node
}

/// Starts an export of that backup, and waits until it writes pairs to a pipe that nobody empties.
fn start_blocked_export(world: &World) -> (Process, PipeReader) {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut command = backup_command(world, "export archive app/");
    command.stdout(writer);
    let process = Process::start_logging_stderr(&mut command, &world.path("export.log")).unwrap();
    drop(command);
    reader.read_exact(&mut [0; 100]).unwrap();
    (process, reader)
}

#[test]
fn export_of_a_point_equals_the_live_export_in_every_format() {
    let world = World::new();
    let node = start_with_large_backup(&world);
    node.put("app/k00001", "it's \"quoted\"\n");
    node.cli("set app/leased v --ttl 1h").ok();
    let revision = node.put("app0", "beside the prefix");
    let live = FORMATS.map(|format| {
        let args = format!("export app/ --strip-prefix --skip-leased --format {format}");
        node.cli(args).ok()
    });
    let with_leased = node.cli("export app/ --no-ttl").ok();
    let time_us = now_us();
    wait_for("a later time", || now_us() > time_us + 50_000);
    node.cli("delete app/ --prefix --yes").ok();
    await_archived(&world, node.put("other", "later"));
    node.cli("snapshot save saved").ok();
    drop(node);

    let at = format!("--to-revision {revision}");
    for (format, expected) in FORMATS.iter().zip(&live) {
        let args = format!("archive app/ {at} --strip-prefix --format {format}");
        let output = export(&world, &args);
        output.stderr_has("left out 1 key with a lease");
        assert_eq!(output.ok(), *expected, "{format}");
    }
    for source in ["archive", "saved"] {
        for point in [&at, &to_time(time_us)] {
            let output = export(
                &world,
                &format!("{source} app/ {point} --skip-leased=false"),
            );
            output.stderr_has(&format!("2501 keys at revision {revision} "));
            assert_eq!(output.ok(), with_leased, "{source} {point}");
        }
        assert_eq!(
            export(&world, &format!("{source} --all"))
                .ok()
                .lines()
                .count(),
            2
        );
        for point in ["--to-revision 999", &to_time(time_us + 3_600_000_000)] {
            export(&world, &format!("{source} app/ {point}")).failed(2, "does not cover");
        }
        export(&world, &format!("{source} other --source-cluster 1")).failed(2, "cluster");
    }
    let result = export(&world, &format!("archive app/ {at} --file out --json")).json();
    assert_eq!(result["pairs"], 2500);
    let out = fs::metadata(world.path("out")).unwrap();
    assert_eq!(out.permissions().mode() & 0o777, 0o600);
    assert_eq!(leftovers(&world).len(), 0);
}

#[test]
fn encrypted_sources_need_their_identity() {
    require!(probe("age-keygen --version"));
    let world = World::new();
    let node = world.start("n1", "");
    world.run(&mut world.command("age-keygen", "-o key")).ok();
    let public = world.run(&mut world.command("age-keygen", "-y key")).ok();
    node.cli(format!("config set backup-recipients {}", public.trim()))
        .ok();
    enable_backup(&world, &node);
    await_archived(&world, node.put("app/k00000", "secret"));
    node.cli("snapshot save saved").ok();
    for source in ["archive", "saved"] {
        export(&world, &format!("{source} app/")).failed(6, "--identity");
        let output = export(&world, &format!("{source} app/ --identity key"));
        assert_eq!(output.ok(), pairs(1, "secret"));
    }
    assert_eq!(leftovers(&world).len(), 0);
}

#[test]
fn failed_export_keeps_the_file_and_is_no_input_for_an_import() {
    let world = World::new();
    let node = start_with_large_backup(&world);
    node.cli("set locks/a v --ttl 1h").ok();
    await_archived(&world, node.put("app/z-not-a-variable", "\0"));
    node.cli("delete app/ --prefix --yes").ok();
    let late = "archive app/ --to-revision REVISION --strip-prefix --format env";
    let revision = node.put("other", "v") - 2;
    let late = late.replace("REVISION", &revision.to_string());
    world.file("out", b"earlier");
    for (args, exit, message) in [
        ("archive none/", 3, "has no keys under none/ at revision"),
        ("archive none/ --format json", 3, "has no keys"),
        ("archive none/ --format yaml", 3, "has no keys"),
        ("archive locks/ --format csv", 3, "only keys with a lease"),
        ("missing app/ --format env", 1, "missing"),
        (&late, 2, "cannot export the key app/z-not-a-variable"),
    ] {
        export(&world, &format!("{args} --file out")).failed(exit, message);
        assert_eq!(fs::read(world.path("out")).unwrap(), b"earlier");
        assert!(!world.path("out.part").exists());

        let output = export(&world, args);
        output.failed(exit, message);
        for import in ["import - --dry-run", "import - --if-absent"] {
            let imported = node.cli_with_input(import, &output.stdout);
            assert_ne!(imported.code, 0, "{args} | {import}: {imported:?}");
        }
    }
    world
        .server(&["backup", "export", "archive", ""])
        .failed(2, "--all");
    node.cli_with_input("import - --if-absent", "")
        .failed(2, "no pairs");
    assert_eq!(node.scan(b"").len(), 2);
    assert_eq!(leftovers(&world).len(), 0);
}

#[test]
fn signal_or_closed_pipe_leaves_no_data() {
    let world = World::new();
    drop(start_with_large_backup(&world));
    for signal in [Signal::TERM, Signal::HUP, Signal::USR1, Signal::ALARM] {
        let (mut process, _reader) = start_blocked_export(&world);
        assert_eq!(leftovers(&world).len(), 1);
        process.signal(signal).unwrap();
        assert_eq!(process.await_exit(), 128 + signal.as_raw());
        assert_eq!(leftovers(&world).len(), 0, "{signal:?}");
    }
    let (mut process, reader) = start_blocked_export(&world);
    drop(reader);
    assert_eq!(process.await_exit(), 0);
    assert_eq!(leftovers(&world).len(), 0);
}

#[test]
fn signal_during_verify_leaves_no_data() {
    let world = World::new();
    drop(start_with_large_backup(&world));
    wait_for("a signal interrupts the replay", || {
        let mut process = world.spawn("verify", &mut backup_command(&world, "verify archive"));
        wait_for("the replay starts", || {
            !leftovers(&world).is_empty() || process.has_exited()
        });
        let _may_have_ended = process.signal(Signal::TERM);
        let status = until("verify exits", || process.exit_status());
        assert_eq!(leftovers(&world).len(), 0);
        !status.success()
    });
}

#[test]
fn next_run_removes_only_what_a_kill_has_left() {
    let world = World::new();
    let node = start_with_large_backup(&world);
    let (mut running, mut reader) = start_blocked_export(&world);
    let in_use = leftovers(&world);
    for next in ["export archive other", "verify archive"] {
        start_blocked_export(&world).0.kill();
        assert_eq!(leftovers(&world).len(), 2);
        world.run(&mut backup_command(&world, next)).ok();
        assert_eq!(leftovers(&world), in_use, "{next}");
    }
    let mut rest = String::new();
    reader.read_to_string(&mut rest).unwrap();
    assert_eq!((running.await_exit(), rest.lines().count()), (0, 2500));

    // These exports wait for their key before they have read anything.
    world.run(&mut world.command("mkfifo", "key")).ok();
    let waiting = "export archive app/ --identity key";
    for signal in [Signal::TERM, Signal::KILL] {
        let mut command = backup_command(&world, &format!("{waiting} --file out"));
        let mut process = world.spawn("export", &mut command);
        wait_for("the output file is adopted", || {
            let mut dirs = leftovers(&world).into_iter().flat_map(fs::read_dir);
            dirs.any(|mut it| it.next().is_some())
        });
        process.signal(signal).unwrap();
        until("the export exits", || process.exit_status());
        assert_eq!(world.path("out.part").exists(), signal == Signal::KILL);
    }
    export(&world, "archive other").ok();
    assert!(!world.path("out.part").exists() && leftovers(&world).is_empty());

    let mut process = world.spawn("killed", &mut backup_command(&world, waiting));
    process.await_output("{");
    process.kill();
    node.cli_with_input("import -", &process.output())
        .failed(2, "line 1");
}

#[test]
fn if_absent_creates_only_missing_keys_in_batches_and_can_be_undone() {
    let world = World::new();
    let node = world.start("n1", "--max-txn-ops 100");
    node.put("app/k00000", "newer");
    node.cli("set app/k00700 leased --ttl 1h").ok();
    let revision = node.put("app/unrelated", "kept");
    let before = node.scan(b"");
    let input = pairs(1000, "old");

    let preview = node
        .cli_with_input("import - --if-absent --dry-run", &input)
        .ok();
    assert_contains(
        &preview,
        "skip    app/k00000  (it already exists)\ncreate  app/k00001\n",
    );
    assert_contains(&preview, "998 to create, 2 to skip");
    assert_eq!(node.scan(b""), before);

    let import = node.cli_with_input("import - --if-absent", &input);
    assert_contains(&import.stdout, "OK  998 created, 2 skipped");
    let after = node.scan(b"");
    assert!(after.len() == 1001 && before.iter().all(|(key, value)| after[key] == value));
    assert!(node.put("app/k00001", "old") < revision + 30);
    let again = node
        .cli_with_input("import - --if-absent --output json", &input)
        .json();
    assert_eq!(
        (&again["created"], &again["skipped"]),
        (&0.into(), &1000.into())
    );
    undo(&world, &import).ok();
    assert_eq!(node.scan(b""), before);
}

#[test]
fn if_absent_needs_permission_only_for_the_prefixes_of_its_input() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli_with_input("", "set app/a kept\nset apps/x hidden\n")
        .ok();
    node.enable_auth();
    node.cli_as("root", "role grant app both auth/ --prefix")
        .ok();
    world.file("in.json", br#"{"app/a": "1", "app/b": "2", "auth/a": "3"}"#);
    let import = node.cli_as("app", "import in.json --if-absent");
    import.stderr_has("revert app/ auth/a --prefix");
    assert_contains(&import.ok(), "2 created, 1 skipped");
    node.cli_as("idle", "import in.json --if-absent")
        .failed(6, "permission_denied");
}

#[test]
fn key_that_appears_after_the_preview_is_skipped() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    world.file("in.jsonl", pairs(3, "old").as_bytes());
    let args = format!("-h {} import in.jsonl --if-absent", node.address());
    let (mut screen, mut keyboard) = world.terminal(&args);
    screen.await_output("Apply this (3 to create)");
    node.put("app/k00001", "new");
    keyboard.write_all(b"y\n").unwrap();
    assert_eq!(screen.await_exit(), 0);
    assert_contains(&screen.output(), "2 created, 1 skipped");
    let values: Vec<_> = node.scan(b"").into_values().collect();
    assert_eq!(values, ["old", "new", "old"]);
}

#[test]
fn doubtful_end_of_a_backup_needs_a_chosen_point() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    let revision = node.put("app/k", "v");
    await_archived(&world, revision);
    node.stop();
    let head = files_under(&world.path("archive"))
        .into_iter()
        .find(|it| it.ends_with("head"))
        .unwrap();
    let marker = head.with_file_name("diverged");
    for file in [&marker, &head] {
        fs::write(file, "").unwrap();
        export(&world, "archive app/").failed(4, "--to-revision");
        world
            .server("restore archive --data new")
            .failed(4, "--to-revision");
        export(&world, &format!("archive app/ --to-revision {revision}")).ok();
        fs::remove_file(file).unwrap();
    }
}
