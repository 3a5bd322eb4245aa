//! Locks, elections and transactions through `hstore-cli`, and interoperation with `etcdctl`.

use hstore_harness::world::{ETCDCTL, Node, Signal, World, http, probe, require, wait_for};

#[track_caller]
fn await_two_queued(node: &Node, prefix: &str) {
    wait_for("a second client is queued", || {
        node.cli(&["scan", prefix]).ok().lines().count() == 2
    });
}

#[test]
fn lock_runs_a_command_and_returns_its_exit_code() {
    let world = World::new();
    let node = world.start("n1", "");
    let script = "echo \"$HSTORE_LOCK_KEY $HSTORE_LOCK_REVISION\"; exit 7";
    let output = node.cli(&["lock", "l", "--", "sh", "-c", script]);
    assert_eq!((output.code, output.stderr.as_str()), (7, ""), "{output:?}");
    let (key, token) = output.stdout.trim().split_once(' ').unwrap();
    assert!(key.starts_with("l/") && token.parse::<i64>().unwrap() > 1);
    assert_eq!(node.cli("scan l/").ok(), "");
    assert_eq!(node.cli("lease list").ok(), "");

    let script = "kill -9 $$";
    let output = node.cli(&["lock", "l", "--", "sh", "-c", script]);
    assert_eq!(output.code, 137, "{output:?}");
    node.cli("lock l -- /no/such/program")
        .failed(127, "file_unusable");
    // In a script, the command's exit code is reported but not propagated.
    node.cli_with_input("", "lock l -- sh -c 'exit 7'\n")
        .failed(8, "exited with code 7");
}

#[test]
fn election_observer_sees_leader_change() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut observer = node.spawn_cli("observer", "elect e --observe -n 2");
    let mut first = node.spawn_cli("first", "elect e host-a");
    observer.await_output("host-a");
    let late = "--timeout 300ms elect e host-c";
    node.cli(late).failed(7, "timeout");
    let mut second = node.spawn_cli("second", "elect e host-b");
    first.signal(Signal::INT).unwrap();
    assert_eq!(first.await_exit(), 0);
    second.await_output("e/");
    assert_eq!(observer.await_exit(), 0);
    observer.await_output("host-b");
}

#[test]
fn holder_that_cannot_renew_exits_without_waiting_for_the_cluster() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut leader = node.spawn_cli("leader", "--timeout 10m elect e v --ttl 3");
    leader.await_output("e/");
    node.pause(true);
    assert_eq!(leader.await_exit(), 4);
    leader.await_output("not renewed in time");
}

#[test]
fn txn_accepts_arguments_stdin_and_etcdctl_syntax() {
    let world = World::new();
    let node = world.start("n1", "");
    let args = [
        "txn",
        "if missing foo",
        "then set foo 'b r'",
        "then get foo",
        "else get foo",
    ];
    let output = node.cli(&args).ok();
    assert_eq!(output, "OK  then  rev 2\nset\nfoo  b r\n");
    let mut raw = vec!["-o", "raw"];
    raw.extend(args);
    assert_eq!(node.cli(&raw[..]).ok(), "else\nfoo\tb r\n");
    let mut json = vec!["-o", "json"];
    json.extend(args);
    let response = node.cli(&json[..]).json();
    assert_eq!(response["succeeded"], false, "{response}");
    assert_eq!(
        response["steps"][0]["pairs"][0]["value"], "b r",
        "{response}"
    );

    let failing = ["txn", "if value foo = other", "then delete foo"];
    node.cli(&failing).failed(4, "conflict");
    node.cli(&["txn", "when missing foo"])
        .failed(2, "when missing foo");
    let from_stdin = |text: &str| node.cli_with_input("-o raw txn", text);
    let output = from_stdin("# native syntax\nif exists foo\nthen delete foo\n");
    assert_eq!(output.ok(), "then\n1\n");
    let output = from_stdin("create(\"foo\") = \"0\"\n\nput foo etcd\nget foo\n\nget foo\n\n");
    assert_eq!(output.ok(), "then\nfoo\tetcd\n");
    from_stdin("").failed(2, "clause");
    // In the shell, stdin supplies commands, so `txn` cannot read clauses from it.
    let output = node.cli_with_input("-o raw", "txn 'if exists foo' 'then get foo'\ntxn\n");
    assert_eq!(output.stdout, "then\nfoo\tetcd\n");
    output.failed(2, "line 2");
}

#[test]
fn etcdctl_shares_lock_and_election_queues() {
    require!(probe(ETCDCTL));
    let world = World::new();
    // etcdctl's observer exits if its node briefly has no Raft leader. Long timeouts prevent
    // spurious elections on a busy host.
    let timeouts = "--heartbeat 200ms --election 3s";
    let nodes = world.cluster(3, timeouts);
    let etcdctl = |name: &str, line: &str| {
        world.spawn(name, &mut world.etcdctl_command(&nodes[1].address(), line))
    };
    let mut alone = etcdctl("alone", "lock l echo held");
    assert_eq!(alone.await_exit(), 0);
    alone.await_output("held");

    let mut first = etcdctl("first", "lock l");
    first.await_output("l/");
    let mut second = nodes[2].spawn_cli("second", "lock l");
    await_two_queued(&nodes[0], "l/");
    assert_eq!(second.output(), "");
    let mut third = etcdctl("third", "lock l");
    first.signal(Signal::INT).unwrap();
    first.await_exit();
    second.await_output("l/");
    assert_eq!(third.output(), "");
    second.signal(Signal::INT).unwrap();
    assert_eq!(second.await_exit(), 0);
    third.await_output("l/");

    let mut observer = etcdctl("observer", "elect -l e");
    let mut ours = nodes[0].spawn_cli("ours", "elect e host-a");
    observer.await_output("host-a");
    let mut theirs = etcdctl("theirs", "elect e host-b");
    await_two_queued(&nodes[0], "e/");
    assert_eq!(theirs.output(), "");
    ours.signal(Signal::TERM).unwrap();
    assert_eq!(ours.await_exit(), 0);
    theirs.await_output("host-b");
    observer.await_output("host-b");
}

#[test]
fn wait_for_a_lock_does_not_count_as_a_slow_request() {
    let world = World::new();
    let node = world.start("n1", "");
    assert_eq!(
        http(&node.address(), "POST /v3/lock/lock", r#"{"name":"bA=="}"#).0,
        200
    );
    let (_, metrics) = http(&node.address(), "GET /metrics", "");
    let has_lock = |name| {
        metrics
            .lines()
            .any(|it| it.starts_with(name) && it.contains("\"Lock\"") && it.ends_with(" 1"))
    };
    assert!(has_lock("hstore_lock_wait_seconds") && !has_lock("grpc_server_handling_seconds"));
}
