//! Reviewing, editing, deploying and undoing changes to keys.

use std::fs;
use std::io::Write as _;

use hstore_harness::world::*;

pub(crate) fn script(node: &Node, lines: &str) -> CommandOutput {
    let output = node.cli_with_input("", &lines.replace("; ", "\n"));
    assert_eq!(output.code, 0, "{output:?}");
    output
}

fn has_ttl(node: &Node, key: &str) -> bool {
    node.cli(format!("ttl {key}")).ok() != "-1\n"
}

#[test]
fn revert_restores_a_prefix_atomically_and_keeps_new_registrations() {
    let world = World::new();
    let node = world.start("n1", "");
    script(
        &node,
        "set a/1 x; set a/2 x; set a/3 x; set a/gone x --ttl 1h",
    );
    script(
        &node,
        "set a/1 y; del a/2 a/gone; set a/4 y; set a/live y --ttl 1h; set b y",
    );
    assert_eq!(
        node.cli("revert a/ --prefix --to 5 --dry-run -o raw").ok(),
        "update\ta/1\ncreate\ta/2\ndelete\ta/4\ncreate\ta/gone\nskip\ta/live\n"
    );
    for _run in 0..2 {
        let output = node.cli("revert a/ --prefix --to 5 --json");
        output.stderr_has("skipping a/live");
        assert_eq!(output.json()["revision"], 11);
    }
    assert_eq!(
        node.cli("read -o raw").ok(),
        "a/1\tx\na/2\tx\na/3\tx\na/gone\tx\na/live\ty\nb\ty\n"
    );
    node.cli(&["revert", "", "--prefix", "--to=1"])
        .failed(2, "--yes");
    node.cli("compact 8").ok();
    node.cli("revert a/1 --to 5").failed(1, "--to-revision 5");
}

#[test]
fn undo_command_of_a_prefix_delete_works_as_printed() {
    let world = World::new();
    let node = world.start("n1", "");
    for prefix in ["it's $(a) ", "-\x1b\\", ""] {
        node.put(format!("{prefix}k"), "v");
        let before = node.scan(b"");
        let note = node
            .cli(&["delete", "--prefix", "--yes", "--", prefix])
            .stderr;
        let undo = note
            .trim()
            .strip_prefix("note: to undo: hstore-cli")
            .unwrap();
        assert_contains(undo, &node.address());
        let undo = format!("{}{undo} --yes", cli_binary().display());
        world.run(&mut world.command("sh", &["-c", &undo])).ok();
        assert_eq!(node.scan(b""), before);
    }
}

#[test]
fn plan_never_overwrites_a_write_after_its_preview_and_can_run_again() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "--max-txn-ops 8");
    let revision = (10..30)
        .map(|n| node.put(format!("k{n}"), "old"))
        .max()
        .unwrap();
    node.cli("delete k --prefix").ok();
    let revert = format!("revert k --prefix --to {revision}");
    for (key, exit) in [("k10", 4), ("k29", 8)] {
        let (mut terminal, mut keyboard) = world.terminal(&revert);
        terminal.await_output("[y/N]");
        node.put(key, "concurrent");
        keyboard.write_all(b"y\r").unwrap();
        assert_eq!(terminal.await_exit(), exit);
        terminal.await_output("several transactions");
        assert_eq!(terminal.output().contains("to undo"), exit == 8);
        assert_eq!(node.get(key), "concurrent");
    }
    node.cli(revert).ok();
    assert_eq!(
        node.cli(format!("diff k --prefix --from {revision}")).ok(),
        ""
    );
}

#[test]
fn sync_writes_only_differences_and_nothing_from_a_doubtful_source() {
    let world = World::new();
    let node = world.start("n1", "");
    script(&node, "set app/old 1; set apple 1");
    fs::create_dir_all(world.path("repo/.git")).unwrap();
    fs::create_dir_all(world.path("repo/db")).unwrap();
    world.file("repo/.git/config", b"secret");
    let sync = |source: &str| node.cli(format!("import {source} --prefix app/ --sync --json"));
    sync("repo").failed(2, "no pairs");
    for n in 0..200 {
        world.file(&format!("repo/db/{n}"), b"\xff\r\n");
    }
    for prefix in ["", "app"] {
        node.cli(format!("import repo --sync --prefix={prefix}"))
            .failed(2, "separator");
    }
    let bad = world.file("bad.jsonl", b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":");
    sync("bad.jsonl").failed(2, "line 2");
    for target in [bad, ".git/config".into()] {
        std::os::unix::fs::symlink(target, world.path("repo/link")).unwrap();
        sync("repo").failed(2, "link is neither");
        fs::remove_file(world.path("repo/link")).unwrap();
    }
    let large = world.file("repo/z", &vec![b'x'; 2 << 20]);
    sync("repo").stderr_has("request_too_large");
    assert_eq!(node.scan(b"app/").len(), 1);
    fs::remove_file(large).unwrap();
    let first = sync("repo").json();
    assert!(first["created"] == 200 && first["deleted"] == 1 && first["atomic"] == false);
    assert_eq!(node.get("app/db/7"), &b"\xff\r\n"[..]);
    assert_eq!(sync("repo").json()["revision"], first["revision"]);
    world.file("app.yaml", b"z: 1\ndb/7: 2\n");
    assert_contains(
        &node
            .cli("import app.yaml --prefix app/ --sync --dry-run --diff")
            .ok(),
        "+++ app/z\tplanned\n",
    );
    sync("app.yaml").ok();
    assert_eq!(
        node.cli("read -o raw").ok(),
        "app/db/7\t2\napp/z\t1\napple\t1\n"
    );
}

#[test]
fn diff_and_history_show_the_changes_under_a_prefix() {
    let world = World::new();
    let node = world.start("n1", "");
    script(
        &node,
        r#"set a/1 "x\ny\n"; set a/2 "\xff"; set a/1 "x\nz\n"; del a/2; set b 1"#,
    );
    assert_eq!(
        node.cli("diff a/ --prefix --from 3").ok(),
        "--- a/1\trev 3\n+++ a/1\trev 6\n@@ -1,2 +1,2 @@\n x\n-y\n+z\n\
         --- a/2\trev 3\n+++ /dev/null\nBinary values differ\n"
    );
    // The changes are now in an earlier range of the search than the newest one.
    node.cli("bench --ops 1100 --keys 1 --reads 0").ok();
    let newest = node.put("a/3", "\x1b[2J");
    assert!(!node.cli("diff a/3 --from 1").ok().contains('\x1b'));
    let revisions = |options: &str| -> Vec<i64> {
        let output = node
            .cli(format!("history a/ --prefix --json {options}"))
            .ok();
        output
            .lines()
            .map(|it| parse_json(it)["mod_revision"].as_i64().unwrap())
            .collect()
    };
    assert_eq!(revisions("--limit 3"), [newest, 5, 4]);
    assert_eq!(revisions("--before 4"), [3, 2]);
    node.cli("compact 4").ok();
    assert_eq!(revisions(""), [newest, 5, 4]);
}

#[test]
fn edit_keeps_the_lease_and_the_text_of_a_conflict() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("set k old --ttl 1h").ok();
    let edit = |editor: &str| {
        let mut command = node.cli_command("edit k");
        world.run(command.env("VISUAL", editor).env("TMPDIR", world.dir()))
    };
    assert_eq!(
        edit("stat -c %a").stderr_has("600").stdout,
        "OK  no changes\n"
    );
    edit("echo new >").ok();
    assert!(node.get("k") == "new" && has_ttl(&node, "k"));
    let other = format!("{} set k theirs", cli_binary().display());
    let conflict = edit(&format!("{other}; echo mine >"));
    let (_, path) = conflict
        .failed(4, "conflict")
        .stderr
        .split_once("text is in ")
        .unwrap();
    assert_eq!(fs::read_to_string(path.trim()).unwrap(), "mine\n");
    edit("false >").failed(1, "nothing was stored");
    assert_eq!(node.get("k"), "theirs");
    node.put("k", "a\r\nb");
    edit(r"printf 'a\r\nc\r\n' >").ok();
    assert_eq!(node.get("k"), "a\r\nc");
}

#[test]
fn no_write_removes_a_ttl_silently() {
    let world = World::new();
    let node = world.start("n1", "");
    world.file("k.env", b"k=v\nother=v\n");
    node.cli("set k v --if-absent --ttl 1h").ok();
    node.cli("set k w --if-absent --ttl 1h")
        .failed(4, "already exists");
    assert_eq!(node.cli("lease list").ok().lines().count(), 1);
    assert_contains(&node.cli("export").ok(), "\"hstore_ttl\":");
    assert_eq!(node.cli("export --skip-leased").ok(), "");
    for write in [
        "set k v",
        "update k v",
        "cas k --if-value v v",
        "import k.env",
    ] {
        assert_eq!(script(&node, &format!("{write} --keep-ttl")).stderr, "");
        assert!(has_ttl(&node, "k"));
        script(&node, write).stderr_has("had a TTL");
        assert!(!has_ttl(&node, "k"));
        assert_eq!(script(&node, &format!("{write}; expire k 1h")).stderr, "");
    }
    node.cli("cas k --if-value w x --keep-ttl")
        .failed(4, "different value");
    node.cli("update none x --keep-ttl").failed(3, "not found");
    script(&node, "txn 'then set k v'").stderr_has("had a TTL");
}

/// Runs the undo command that a change has printed.
pub(crate) fn undo(world: &World, change: &CommandOutput) -> CommandOutput {
    let (_, arguments) = change.stderr.split_once("to undo: hstore-cli ").unwrap();
    world.cli(arguments.lines().next().unwrap())
}

#[test]
fn undo_of_a_delete_follows_its_table() {
    let cases = parse_json(include_str!("undo-cases.json"));
    let world = World::new();
    let node = world.start("n1", "");
    for id in [1, 2] {
        assert_eq!(
            http(
                &node.address(),
                "POST /v3/lease/grant",
                &format!(r#"{{"ID":{id},"TTL":600}}"#)
            )
            .0,
            200
        );
    }
    // Returns the key, the text and the lease of each case that has the column.
    let column = |name: &'static str| {
        cases.as_array().unwrap().iter().filter_map(move |case| {
            let key = format!("undo/{}", case["key"].as_str()?.replace("LEASE", "1"));
            let lease = case["lease"].as_str().map(|it| {
                if it == "alive" {
                    "--lease 1"
                } else {
                    "--lease 2"
                }
            });
            Some((key, case[name].as_str()?, lease.unwrap_or_default()))
        })
    };
    for (key, value, lease) in column("before") {
        node.cli(format!("set {key} {value} {lease}")).ok();
    }
    let deletion = node.cli("delete undo/ --prefix");
    node.cli("lease revoke 2").ok();
    for (key, value, _) in column("later") {
        node.put(key, value.to_owned());
    }
    let output = undo(&world, &deletion);
    output.failed(8, "3 keys could not be changed");
    for (key, reason, _) in column("skip") {
        output.stderr_has(&format!("skipping {key}: {reason}"));
    }
    for (key, value, lease) in column("after") {
        assert!(
            node.get(&key) == value && has_ttl(&node, &key) != lease.is_empty(),
            "{key}"
        );
    }
    assert_eq!(node.scan(b"undo/").len(), column("after").count());
}

#[test]
fn edit_asks_before_it_makes_json_invalid() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", "[1]");
    let line = format!(
        "TMPDIR=. 'VISUAL=sed -i s/]//' {} edit k",
        cli_binary().display()
    );
    for (answer, stored) in [("n\r", "[1]"), ("y\r", "[1")] {
        let (mut terminal, mut keyboard) = world.terminal_of("env".as_ref(), &line);
        terminal.await_output("[y/N]");
        keyboard.write_all(answer.as_bytes()).unwrap();
        terminal.await_exit();
        assert_eq!(node.get("k"), stored);
    }
}

#[test]
fn output_of_a_killed_export_deletes_nothing() {
    let world = World::new();
    let node = world.start("n1", "");
    for n in 0..30 {
        node.kv()
            .txn(txn((0..100)
                .map(|m| put_op(format!("a/k{n}_{m}"), [b'v'; 100]))
                .collect()))
            .unwrap();
    }
    for format in ["jsonl", "json", "yaml", "csv", "env"] {
        let mut command = node.cli_command(format!("export a/ --strip-prefix --format {format}"));
        let mut export = command
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut pipe = std::io::BufReader::new(export.stdout.take().unwrap());
        std::io::BufRead::fill_buf(&mut pipe).unwrap();
        export.kill().unwrap();
        export.wait().unwrap();
        let import = node.cli_with_input(
            "import - --prefix a/ --sync",
            &std::io::read_to_string(pipe).unwrap(),
        );
        assert_eq!(
            (import.code, node.kv().count().unwrap()),
            (2, 3000),
            "{format}"
        );
    }
    let pipeline = format!(
        "echo a=1 | {} import - --prefix a/ --sync",
        cli_binary().display()
    );
    world
        .run(&mut world.command("sh", &["-c", &pipeline]))
        .failed(2, "--accept pipe");
}

#[test]
fn escapes_in_a_pipe_are_announced() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", "a\x1b");
    for listing in ["scan k", "mget k"] {
        node.cli(listing).stderr_has("--output raw");
    }
    node.put("k", "ab");
    assert_eq!(node.cli("scan k").stderr, "");
}

#[test]
fn shell_lines_work_as_arguments() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli_with_input("shell", "set k v\n").ok();
    assert_eq!(node.cli("GET k").ok(), "v\n");
    assert_contains(&node.cli("list nodes").ok(), "leader");
}

#[test]
fn counter_expires_only_from_its_creation() {
    let world = World::new();
    let node = world.start("n1", "");
    let increments: Vec<_> = (0..8)
        .map(|n| {
            world.spawn(
                &format!("incr{n}"),
                &mut node.cli_command("incr hits --ttl 1h"),
            )
        })
        .collect();
    for mut increment in increments {
        assert_eq!(increment.await_exit(), 0);
    }
    assert_eq!(node.cli("incr hits --ttl 2h").ok(), "9\n");
    node.cli("incr hits --ttl 2h --max 9")
        .failed(4, "out_of_bounds");
    let ttl: u32 = node.cli("ttl hits").ok().trim().parse().unwrap();
    assert!(ttl <= 3600 && node.cli("lease list").ok().lines().count() == 1);
    script(&node, "set total 5; decr total --ttl 1h");
    assert!(node.get("total") == "4" && !has_ttl(&node, "total"));
}

#[test]
fn changes_under_a_prefix_are_listed_in_pages() {
    let world = World::new();
    let node = world.start("n1", "");
    script(
        &node,
        "set a/1 x; set a/2 x; set a/3 x; delete a/ --prefix; set b x",
    );
    node.cli("bench --ops 1100 --keys 1 --reads 0").ok();
    let newest = node.put("a/1", "y");
    let list = |query: &str| {
        let page = parse_json(
            &http(
                &node.address(),
                &format!("GET /changes?prefix=a/&{query}"),
                "",
            )
            .1,
        );
        let changes = page["changes"].as_array().unwrap().iter();
        let revisions: Vec<_> = changes.map(|it| it["revision"].as_i64().unwrap()).collect();
        (revisions, page["before"].as_i64(), page["partial"] == true)
    };
    assert_eq!(list(""), (vec![newest, 5, 5, 5, 4, 3, 2], None, false));
    assert_eq!(list("deleted=true"), (vec![5, 5, 5], None, false));
    assert_eq!(list("limit=2"), (vec![newest], Some(6), false));
    assert_eq!(list("limit=2&before=6"), (vec![5, 5], Some(5), true));
    // The deletions of one revision exceed a chunk.
    for n in 0..20 {
        let puts = (0..100).map(|m| put_op(format!("a/{n}/{m:01000}"), ""));
        node.kv().txn(txn(puts.collect())).unwrap();
    }
    let deletion = node.cli("delete a/ --prefix --json").json()["revision"]
        .as_i64()
        .unwrap();
    assert_eq!(list("limit=1"), (vec![deletion], Some(deletion), true));
    assert_eq!(list("limit=9&deleted=true").0, [deletion; 9]);
    node.enable_auth();
    assert_eq!(http(&node.address(), "GET /changes?prefix=a/", "").0, 401);
}

#[test]
fn bench_prefills_large_values_within_the_request_limit() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("bench --ops 10 --keys 100 --value-size 20000")
        .ok();
}
