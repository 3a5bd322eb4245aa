//! Runs an unmodified `etcdctl` against a cluster.

use hstore_harness::world::{
    ETCDCTL, World, assert_contains, closed_address, host_list, probe, require, wait_for,
};

#[test]
fn etcdctl_puts_gets_deletes_and_runs_transactions() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let nodes = world.cluster(3, "");
    let all = &host_list(&nodes);
    let one = &nodes[2].address();
    let run = |endpoints, line: &str| world.etcdctl(endpoints, line);
    assert_eq!(run(all, "put foo bar").ok(), "OK\n");
    assert_eq!(run(one, "get foo").ok(), "foo\nbar\n");
    assert_eq!(run(one, "put foo baz --prev-kv").ok(), "OK\nfoo\nbar\n");
    assert_eq!(run(one, "get foo --rev=2 --print-value-only").ok(), "bar\n");
    for (key, value) in [("p/1", "a"), ("p/2", "b"), ("p/3", "c")] {
        run(all, &format!("put {key} {value}")).ok();
    }
    let listed = run(one, "get p/ --prefix --keys-only").ok();
    assert_eq!(
        listed.split_whitespace().collect::<Vec<_>>(),
        ["p/1", "p/2", "p/3"]
    );
    let sorted = run(
        one,
        "get p/ --prefix --order=DESCEND --sort-by=KEY --limit=1",
    );
    assert_eq!(sorted.ok(), "p/3\nc\n");
    let txn = "value(\"foo\") = \"baz\"\n\nput foo won\nget foo\n\nput foo lost\n\n";
    let output = world
        .run_with_input(&mut world.etcdctl_command(one, "txn"), txn)
        .ok();
    assert!(output.starts_with("SUCCESS"), "{output}");
    assert_contains(&output, "won");
    let output = world
        .run_with_input(&mut world.etcdctl_command(one, "txn"), txn)
        .ok();
    assert!(output.starts_with("FAILURE"), "{output}");
    assert_eq!(run(one, "get foo --print-value-only").ok(), "lost\n");
    assert_eq!(run(one, "del p/ --prefix").ok(), "3\n");
    assert_eq!(run(one, "del p/ --prefix").ok(), "0\n");
    let output = run(one, "compaction 4").ok();
    assert_contains(&output, "compacted revision 4");
    let rejected = run(one, "get foo --rev=2");
    assert_ne!(rejected.code, 0);
    rejected.stderr_has("etcdserver: mvcc: required revision has been compacted");
    check_leases(&world, all, one);
    let members = run(one, "member list").ok();
    assert_eq!(members.lines().count(), 3, "{members}");
    check_maintenance(&world, all, one);
    let statuses = run(all, "endpoint status").ok();
    assert_eq!(
        statuses
            .lines()
            .filter(|line| line.contains("true"))
            .count(),
        1,
        "{statuses}"
    );
}

/// Checks the health, maintenance and membership commands.
fn check_maintenance(world: &World, all: &str, one: &str) {
    let run = |endpoints, line: &str| world.etcdctl(endpoints, line);
    let health = run(all, "endpoint health");
    // etcdctl 3.4 prints this report to stderr, and 3.5 to stdout.
    let report = format!("{}{}", health.stdout, health.stderr);
    assert_eq!(report.matches("is healthy").count(), 3, "{health:?}");
    health.ok();
    let hashes = run(all, "endpoint hashkv").ok();
    let hashes: Vec<_> = hashes
        .lines()
        .filter_map(|line| line.split(", ").nth(1))
        .collect();
    assert!(
        hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]),
        "{hashes:?}"
    );
    run(all, "defrag").ok();
    // etcdctl 3.4 sends the entire URL as the authority of its requests.
    let urls = format!("http://{}", all.replace(',', ",http://"));
    for line in [
        "endpoint status",
        "endpoint hashkv",
        "endpoint status --cluster",
        "endpoint hashkv --cluster",
        "defrag --cluster",
    ] {
        let output = world.etcdctl(&urls, line).ok();
        assert_eq!(output.lines().count(), 3, "{line:?}: {output}");
    }
    run(one, "compaction --physical 6").ok();

    let [old, new] = [(); 2].map(|()| format!("--peer-urls=http://{}", closed_address()));
    let add = run(one, &format!("member add late {old}")).ok();
    assert_contains(&add, "added to cluster");
    let id = add.split_whitespace().nth(1).unwrap().to_owned();
    let listed = run(all, "member list").ok();
    let row = listed.lines().find(|line| line.starts_with(&id)).unwrap();
    assert_contains(row, "unstarted");
    run(one, &format!("member update {id} {new}")).ok();
    let rejected = run(one, &format!("member promote {id}"));
    assert_ne!(rejected.code, 0);
    rejected.stderr_has("can only promote a learner member which is in sync with leader");
    let removed = run(one, &format!("member remove {id}")).ok();
    assert_contains(&removed, "removed from cluster");

    assert_eq!(run(one, "alarm list").ok(), "");
    run(one, "alarm disarm").ok();
    let members = run(all, "member list").ok();
    let ids: Vec<_> = members
        .lines()
        .filter_map(|line| line.split(',').next())
        .collect();
    let statuses = run(all, "endpoint status").ok();
    let leader_row = statuses.lines().find(|line| line.contains("true")).unwrap();
    let leader = leader_row.split(", ").nth(1).unwrap();
    let other = ids.iter().find(|id| **id != leader).unwrap();
    let moved = run(all, &format!("move-leader {other}")).ok();
    assert_contains(&moved, "Leadership transferred");
}

/// Grants a lease through one node and uses it through another.
fn check_leases(world: &World, all: &str, one: &str) {
    let run = |endpoints, line: &str| world.etcdctl(endpoints, line);
    let granted = run(all, "lease grant 60").ok();
    let id = granted.split_whitespace().nth(1).unwrap().to_owned();
    assert_contains(&granted, "granted with TTL(60s)");
    let lease = format!("--lease={id}");
    run(one, &format!("put leased x {lease}")).ok();
    let renewed = run(one, &format!("lease keep-alive --once {id}")).ok();
    assert_contains(&renewed, "keepalived with TTL(60)");
    let remaining = run(all, &format!("lease timetolive --keys {id}")).ok();
    assert_contains(&remaining, "granted with TTL(60s)");
    assert_contains(&remaining, "leased");
    let listed = run(one, "lease list").ok();
    assert!(listed.contains(&id), "{listed}");
    run(one, &format!("lease revoke {id}")).ok();
    assert_eq!(run(all, "get leased").ok(), "");
    let rejected = run(one, &format!("put leased x {lease}"));
    assert_ne!(rejected.code, 0);
    rejected.stderr_has("etcdserver: requested lease not found");

    // A lease that is not renewed expires.
    let granted = run(all, "lease grant 2").ok();
    let id = granted.split_whitespace().nth(1).unwrap().to_owned();
    run(one, &format!("put short x --lease={id}")).ok();
    wait_for("the key expires", || run(one, "get short").ok().is_empty());
}

#[test]
fn learner_added_by_etcdctl_joins_and_is_promoted() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let first = world.start("n1", "");
    let run = |line: &str| world.etcdctl(&first.address(), line);
    run("put foo bar").ok();
    let urls = format!("--peer-urls=http://{}", world.addresses("n2").peer);
    let added = run(&format!("member add n2 --learner {urls}")).ok();
    let id = added.split_whitespace().nth(1).unwrap().to_owned();
    assert_contains(&added, "added to cluster");
    let line = || {
        let listed = run("member list").ok();
        let mut lines = listed.lines().map(str::to_owned);
        lines.find(|line| line.starts_with(&id)).unwrap()
    };
    assert_contains(&line(), "unstarted");
    let early = run(&format!("member promote {id}"));
    early.stderr_has("can only promote a learner member which is in sync with leader");

    let second = world.join("n2", &first, "--serve-as-learner false");
    let started = format!("{id}, started, n2, ");
    wait_for("the learner has started", || {
        let line = line();
        line.starts_with(&started) && line.ends_with(", true")
    });
    // A learner serves the same requests as in etcd.
    let at_second = |line: &str| world.etcdctl(&second.address(), line);
    at_second("put foo baz").stderr_has("etcdserver: rpc not supported for learner");
    wait_for("the learner has caught up", || {
        let read = at_second("get foo --consistency=s --print-value-only");
        read.stdout == "bar\n"
    });
    wait_for("the learner is promoted", || {
        run(&format!("member promote {id}")).code == 0
    });
    assert!(line().ends_with(", false"), "{}", line());
    first.await_voters(2);
    assert_eq!(at_second("put foo baz").ok(), "OK\n");
}
