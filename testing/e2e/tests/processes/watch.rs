//! Watches on real nodes through an unmodified `etcdctl` and through `hstore-cli`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hstore_harness::world::{
    ETCDCTL, Node, Process, Signal, World, assert_contains, host_list, probe, require, until,
};
use tonic::Code;

/// A client process that runs a watch. It is killed on drop.
struct Watcher {
    /// Its output is the client's stderr.
    process: Process,
    stdout: PathBuf,
}

impl Watcher {
    fn start(world: &World, name: &str, command: &mut Command) -> Watcher {
        let stdout = world.file(&format!("{name}.out"), b"");
        command.stdout(fs::File::create(&stdout).unwrap());
        let process =
            Process::start_logging_stderr(command, &stdout.with_extension("err")).unwrap();
        Watcher { process, stdout }
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.stdout).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until the watcher has printed at least `count` lines, and returns all of them.
    fn wait_for(&self, count: usize) -> Vec<String> {
        let received = || Some(self.lines()).filter(|received| received.len() >= count);
        until("the watcher prints the events", received)
    }
}

/// Writes exactly once, even during a failover, and returns the revision.
fn put(node: &Node, key: &str, value: &str) -> i64 {
    let written = node
        .cli(format!("--timeout 40s -o raw set {key} {value}"))
        .ok();
    written.trim().parse().unwrap()
}

#[test]
fn etcdctl_receives_all_events_in_order_across_node_failures() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let mut expected: Vec<String> = Vec::new();
    let mut write = |node: &Node, n: u32| {
        put(node, "p/key", &n.to_string());
        expected.extend(["PUT".to_owned(), "p/key".to_owned(), n.to_string()]);
        expected.clone()
    };
    for n in 0..10 {
        write(&nodes[0], n);
    }
    let mut command = world.etcdctl_command(&host_list(&nodes), "watch --prefix --rev=1 p/");
    let watcher = Watcher::start(&world, "etcdctl", &mut command);
    let mut all = write(&nodes[1], 10);
    assert_eq!(watcher.wait_for(all.len()), all);
    // The watcher may be connected to any node. Kill and restart each in turn.
    for round in 0..3 {
        let mut killed = nodes.remove(0);
        let name = killed.record().name.clone();
        killed.kill();
        for n in 0..10 {
            all = write(&nodes[0], 100 * (round + 1) + n);
        }
        assert_eq!(watcher.wait_for(all.len()), all);
        nodes.push(world.start(&name, ""));
        nodes[0].await_voters(3);
    }
    assert_eq!(watcher.lines(), all);
}

#[test]
fn etcdctl_sees_deletions_compaction_and_quorum_loss() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    for value in ["one", "two"] {
        put(&nodes[0], "foo", value);
    }
    let deleted = world.etcdctl(&host_list(&nodes), "del foo");
    assert_eq!(deleted.ok(), "1\n");
    let mut command = world.etcdctl_command(&host_list(&nodes), "watch --rev=3 --prev-kv foo");
    let watcher = Watcher::start(&world, "past", &mut command);
    let received = watcher.wait_for(10);
    assert_eq!(
        received,
        [
            "PUT", "foo", "one", "foo", "two", "DELETE", "foo", "two", "foo", ""
        ]
    );
    world.etcdctl(&host_list(&nodes), "compaction 4").ok();
    let rejected = world.etcdctl(&host_list(&nodes), "watch --rev=2 foo");
    assert_ne!(rejected.code, 0);
    rejected.stderr_has("etcdserver: mvcc: required revision has been compacted");
    // After two of three nodes die, a watch that requires a leader fails.
    let last = nodes.pop().unwrap();
    let mut command = world.etcdctl_command(&last.address(), "watch --rev=4 foo");
    let mut isolated = Watcher::start(&world, "orphan", &mut command);
    isolated.wait_for(3);
    nodes.iter_mut().for_each(Node::kill);
    isolated.process.await_exit();
    assert_contains(&isolated.process.output(), "etcdserver: no leader");
    // So does a unary request that requires one.
    let rejected = last.kv().get_with("hasleader", "true", "foo").unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: no leader");
    assert_eq!(rejected.code(), Code::Unavailable);
}

#[test]
fn cli_watch_supports_filters_count_and_interrupt() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("set foo bar").ok();
    node.cli("set foo baz").ok();
    node.cli("delete foo").ok();
    let table = node.cli("watch foo --rev 2 --prev -n 3").ok();
    assert_eq!(
        table,
        "       2  put     foo  bar\n       3  put     foo  baz  (was bar)\n       4  delete  foo  (was baz)\n"
    );
    let deletions = node.cli("watch foo --rev 2 --filter delete -n 1 -o raw");
    assert_eq!(deletions.ok(), "delete\tfoo\t\n");
    let puts = node.cli("watch f --prefix --rev 2 --filter put -n 2 -o raw");
    assert_eq!(puts.ok(), "put\tfoo\tbar\nput\tfoo\tbaz\n");
    for (count, code) in [(None, 0), (Some("5"), 130)] {
        let mut command = node.cli_command("watch foo --rev 2");
        command.args(count.iter().flat_map(|count| ["-n", *count]));
        let mut watcher = Watcher::start(&world, "interrupted", &mut command);
        watcher.wait_for(3);
        watcher.process.signal(Signal::INT).unwrap();
        assert_eq!(watcher.process.await_exit(), code);
        assert_eq!(watcher.lines().len(), 3);
    }
    node.kv().compact(4).unwrap();
    let rejected = node.cli("watch foo --rev 2 -o json");
    rejected
        .failed(1, "compacted")
        .stderr_has("oldest available is 4");
}

#[test]
fn cli_watch_fails_instead_of_resuming_on_a_restored_cluster() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.cli("snapshot save backup").ok();
    let mut watcher = Watcher::start(&world, "cli", &mut node.cli_command("watch k --rev 1"));
    put(&node, "k", "lost");
    watcher.wait_for(1);
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
    world.server("restore backup --data data-n1 --name n1").ok();
    node.restart();
    // This write has the revision that the watch has already seen.
    put(&node, "k", "missed");
    assert_ne!(watcher.process.await_exit(), 0);
    assert_contains(&watcher.process.output(), "cluster_mismatch");
}

#[test]
fn idle_watch_survives_a_compaction_and_a_restart() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.put("k", "first");
    let mut watch = world.spawn("watch", &mut node.cli_command("watch k --rev 1"));
    watch.await_output("first");
    let revision = (0..5).map(|_| node.put("other", "")).max().unwrap();
    node.kv().compact(revision).unwrap();
    node.stop();
    node.restart();
    node.put("k", "second");
    watch.await_output("second");
}
