//! Authentication, locks, watches and `doctor` on three nodes.

use std::fs;

use hstore_harness::world::*;
use serde_json::Value;

#[test]
fn cli_requests_are_authenticated_and_authorized() {
    let world = World::new();
    let nodes = world.cluster(3, "");
    let script = "role add app\nrole grant app both app/ --prefix\nuser grant worker app\n\
                  user grant root root\nauth enable\n";
    nodes[0].cli_with_input("user add root", "toor\n").ok();
    nodes[0].cli_with_input("user add worker", "secret\n").ok();
    nodes[0].cli_with_input("", script).ok();
    let run = |user: &str, args: &str| {
        let mut command = nodes[1].cli_command(args);
        world.run(command.envs((!user.is_empty()).then_some(("HSTORE_USER", user))))
    };
    wait_for("n2 requires authentication", || {
        run("", "get app/a").code == 6
    });
    run("", "get app/a").failed(6, "user_empty");
    run("worker:wrong", "get app/a").failed(6, "auth_failed");
    run("worker:secret", "set app/a 1").ok();
    assert_eq!(run("worker:secret", "get app/a").ok(), "1\n");
    run("worker:secret", "set other 1").failed(6, "permission_denied");
    run("worker:secret", "auth disable").failed(6, "permission_denied");
    assert_eq!(run("root:toor", "user list").ok(), "root\nworker\n");
    assert_eq!(
        run("root:toor", "role show app").ok(),
        "role   app\nboth   app/... (prefix)\n"
    );
    assert_eq!(
        run("worker:secret", "user show worker -o json").ok(),
        "{\"roles\":[\"app\"],\"user\":\"worker\"}\n"
    );
    assert_eq!(
        run("", "auth status -o json").ok(),
        "{\"auth_revision\":7,\"enabled\":true}\n"
    );
    run("root:toor", "user show nobody").failed(3, "user_not_found");
    let changed = nodes[2].cli_with_input("--user root:toor user password worker", "new\n");
    assert_eq!(changed.ok(), "OK\n");
    run("worker:secret", "get app/a").failed(6, "auth_failed");
    assert_eq!(run("worker:new", "get app/a").ok(), "1\n");
}

#[test]
fn lock_queues_waiters_fences_writes_and_reports_loss() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let mut first = nodes[0].spawn_cli("first", "lock l");
    first.await_output("l/");
    let output = first.output();
    let (key, token) = output.trim().split_once('\t').unwrap();
    nodes[1]
        .cli("--timeout 300ms lock l -- true")
        .failed(7, "timeout");
    assert_eq!(nodes[1].cli("scan l/").ok().lines().count(), 1);

    let fence = format!("if created {key} = {token}");
    let write = ["txn", &fence, "then set data first"];
    nodes[1].cli(&write).ok();
    let mut second = nodes[2].spawn_cli("second", "lock l -- sleep 600");
    wait_for("a second client is queued", || {
        nodes[1].cli("scan l/").ok().lines().count() == 2
    });
    first.signal(Signal::TERM).unwrap();
    assert_eq!(first.await_exit(), 0);
    nodes[1].cli(&write).failed(4, "conflict");

    // The lock survives the failure of the node that its holder is connected to.
    nodes[2].kill();
    nodes[1].cli("scan l/").ok();
    let held = until("the second client holds the lock", || {
        let queue = nodes[1].cli("scan l/ --keys-only").ok();
        let keys: Vec<String> = queue.lines().map(str::to_owned).collect();
        (keys.len() == 1 && keys[0] != key).then(|| keys[0].clone())
    });
    assert!(!second.has_exited());
    // Deleting the lock key terminates the command.
    nodes[1].cli(format!("delete {held}")).ok();
    assert_eq!(second.await_exit(), 4);
    second.await_output("lock_lost");
}

#[test]
fn watch_receives_all_events_in_order_across_node_failure() {
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    // The CLI writes exactly once, even during a failover.
    let put = |node: &Node, key: &str, value: u32| {
        let written = node.cli(format!("--timeout 40s -o json set {key} {value}"));
        written.json()["revision"].as_i64().unwrap()
    };
    let first = put(&nodes[0], "k/0", 0);
    let hosts = host_list(&nodes);
    let line = format!("-h {hosts} watch k/ --prefix -o json -n 21 --rev {first}");
    let mut command = world.command(cli_binary(), line);
    let events = world.path("events");
    command.stdout(fs::File::create(&events).unwrap());
    let mut watcher =
        Process::start_logging_stderr(&mut command, &world.path("watch.log")).unwrap();
    let printed = || fs::read_to_string(&events).unwrap();
    wait_for("the first event arrives", || !printed().is_empty());
    let mut revisions = vec![first];
    for n in 1..=20 {
        if n == 10 {
            nodes[0].kill();
        }
        revisions.push(put(&nodes[1], "k/1", n));
    }
    assert_eq!(watcher.await_exit(), 0);
    let revision = |line: &str| parse_json(line)["mod_revision"].as_i64().unwrap();
    assert_eq!(
        printed().lines().map(revision).collect::<Vec<_>>(),
        revisions
    );
}

#[test]
fn healthy_cluster_has_no_problems() {
    let world = World::new();
    // With the default, `doctor` rightly reports a host whose hard limit is 4096 open files.
    let nodes = world.cluster(3, "--max-connections 512");
    let disk = world.path("").display().to_string();
    let output = nodes[0].cli(&["doctor", "--json", "--disk", &disk]);
    assert_eq!(output.stderr, "");
    let report = parse_json(&output.stdout);
    // Ignore findings that depend on the test host's disk.
    let all = report["findings"].as_array().unwrap();
    let rest = all
        .iter()
        .filter(|it| it["code"] != "sync_slow" && it["code"] != "disk_full");
    let rest: Vec<&Value> = rest.map(|it| &it["code"]).collect();
    assert_eq!(rest, ["one_machine"], "{report:?}");
    if rest.len() == all.len() {
        assert_eq!((output.code, &report["worst"]), (0, &Value::from("note")));
    }
    let rows = report["nodes"].as_array().unwrap();
    let names: Vec<&Value> = rows.iter().map(|row| &row["name"]).collect();
    assert_eq!(names, ["n1", "n2", "n3"]);
    for row in rows {
        let syncs = row["disk"]["sync_us"].as_array().unwrap();
        assert!(
            !syncs.is_empty() && row["round_trip_us"].as_u64().unwrap() > 0,
            "{row}"
        );
        assert!(
            row["open_files"].as_u64().unwrap() > 0 && row["clock_ahead_us"].is_i64(),
            "{row}"
        );
    }
    assert!(report["folder"]["disk"]["free_bytes"].as_u64().unwrap() > 0);
    let leftovers = nodes
        .iter()
        .filter(|node| node.data.join("examine.tmp").exists());
    assert_eq!(leftovers.count(), 0);

    let text = world.cli(&["doctor", "-h", &nodes[1].address()]);
    assert!(
        text.stdout.contains("n3") && text.stdout.contains("note[one_machine]"),
        "{text:?}"
    );
    let usage = nodes[0].cli("doctor --disk nowhere/at/all");
    usage.failed(1, "file_unusable");
}
