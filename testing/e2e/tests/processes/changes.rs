//! Change functions on real nodes: exact counts across failovers, isolation of user functions, and
//! their interaction with leases, watches, permissions, quota and backups.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use futures::future::join_all;
use hstore_client::change::{Function, Query};
use hstore_client::{Client, Error};
use hstore_harness::world::{
    ETCDCTL, Node, TIMEOUT, World, await_leader, http_with, noise, parse_json, probe, require,
    runtime, until, wait_for,
};
use serde_json::json;

const COUNTER: &str = include_str!("../../../../examples/functions/counter.wat");
const LOOP: &str = include_str!("../../../../examples/functions/loop.wat");

const CLIENTS: usize = 64;
const LEADER_KILLS: usize = 2;

fn add_function(world: &World, node: &Node, name: &str, source: &str) {
    world.file("module.wasm", &wat::parse_str(source).unwrap());
    node.cli(format!("--timeout 40s function add {name} module.wasm"))
        .ok();
}

fn user_function(name: &str) -> Function {
    let name = name.to_owned();
    let argument = "".into();
    Function::User { name, argument }
}

/// Clients that apply one function to one key in a closed loop, each in its own session.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    results: Mutex<Vec<Result<usize, Error>>>,
}

impl Load {
    /// Runs `clients` clients until `during` returns, and returns the results of all their calls.
    fn run(
        addresses: &[String],
        clients: usize,
        function: &Function,
        during: impl FnOnce(&Load),
    ) -> Vec<Result<usize, Error>> {
        /// Stops the clients even if `during` panics.
        struct Stop<'a>(&'a Load);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.stop.store(true, Ordering::SeqCst);
            }
        }
        let load = Load::default();
        thread::scope(|scope| {
            let loops = (0..clients).map(|number| load.client(addresses, number, function));
            scope.spawn(|| runtime().block_on(join_all(loops)));
            let stop = Stop(&load);
            during(stop.0);
        });
        load.results.into_inner().unwrap()
    }

    async fn client(&self, addresses: &[String], number: usize, function: &Function) {
        let client = Client::connect(addresses).unwrap();
        let client = client.with_timeout(TIMEOUT).wait_for_ready();
        client.start_at(number);
        while !self.stop.load(Ordering::SeqCst) {
            let outcome = client.change("n", function.clone(), Query::NewValue).await;
            let counter = outcome.map(|outcome| {
                let result = outcome.result.unwrap();
                std::str::from_utf8(&result).unwrap().parse().unwrap()
            });
            self.results.lock().unwrap().push(counter);
        }
    }

    fn completed(&self) -> usize {
        self.results.lock().unwrap().len()
    }

    fn await_more(&self, calls: usize) {
        let target = self.completed() + calls;
        wait_for("the clients make progress", || self.completed() >= target);
    }
}

fn assert_exact_count_across_leader_kills(function: &Function) {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    add_function(&world, &nodes[0], "count", COUNTER);
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    let results = Load::run(&addresses, CLIENTS, function, |load| {
        for _ in 0..LEADER_KILLS {
            load.await_more(2 * CLIENTS);
            let leader = await_leader(&nodes);
            nodes[leader].kill();
            load.await_more(2 * CLIENTS);
            nodes[leader].restart();
            nodes[leader].await_voters(3);
        }
    });
    // A repeated change would leave a gap, and a lost update would return a count twice.
    let mut counts: Vec<usize> = results.into_iter().map(Result::unwrap).collect();
    counts.sort_unstable();
    let wrong = (1..).zip(&counts).find(|(index, count)| index != *count);
    assert_eq!(wrong, None);
    for node in &nodes {
        let stored = node.cli("--timeout 40s --json get n").json();
        assert_eq!(stored["value"], counts.len().to_string(), "{}", node.name);
        assert_eq!(stored["version"], counts.len(), "{}", node.name);
    }
}

#[test]
fn built_in_increments_are_exact_across_leader_kills() {
    let delta = 1;
    let min = None;
    let max = None;
    assert_exact_count_across_leader_kills(&Function::Increment { delta, min, max });
}

#[test]
fn webassembly_increments_are_exact_across_leader_kills() {
    assert_exact_count_across_leader_kills(&user_function("count"));
}

#[test]
fn idempotency_key_holds_on_every_node_and_after_a_failover_and_a_restore() {
    let world = World::with_default_failover();
    let mut nodes = world.cluster(3, "");
    add_function(&world, &nodes[0], "count", COUNTER);
    let assert_results = |node: &Node| {
        for (function, result) in [("increment", "1"), ("count", "2")] {
            let body = json!({ "function": function }).to_string();
            let header = format!("Idempotency-Key: once-{function}");
            let response = until("the change succeeds", || {
                let (status, body) =
                    http_with(&node.address(), "POST /change/n", &[&header], &body);
                (status == 200).then_some(body)
            });
            assert_eq!(parse_json(&response)["result"], result, "{}", node.name);
        }
    };
    nodes.iter().for_each(assert_results);
    nodes.remove(await_leader(&nodes)).kill();
    nodes.iter().for_each(assert_results);
    assert_eq!(nodes[0].cli("--timeout 40s get n").ok(), "2\n");
    nodes[0].cli("--timeout 40s snapshot save saved").ok();
    drop(nodes);
    world.server("restore saved --data data-r1 --name r1").ok();
    assert_results(&world.start("r1", ""));
}

#[test]
fn ttl_of_a_function_call_ends_although_the_call_is_repeated() {
    let world = World::new();
    let node = world.start("n1", "");
    add_function(&world, &node, "count", COUNTER);
    let headers = ["Idempotency-Key: once"];
    let body = r#"{"function":"count","ttl":2}"#;
    wait_for("the key expires", || {
        let (status, response) = http_with(&node.address(), "POST /change/n", &headers, body);
        status == 200
            && parse_json(&response)["result"] == "1"
            && node.kv().get("n").unwrap().is_none()
    });
}

#[test]
fn looping_function_neither_blocks_other_clients_nor_causes_an_election() {
    let world = World::new();
    // With the default timeout, a stall of the host would cause an election too.
    let nodes = world.cluster(3, "--heartbeat 200ms --election 3s");
    add_function(&world, &nodes[0], "count", COUNTER);
    add_function(&world, &nodes[0], "loop", LOOP);
    let terms = || nodes.iter().map(|node| node.etcd_status().raft_term).max();
    let term = terms();
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    let results = Load::run(&addresses, 3, &user_function("loop"), |load| {
        load.await_more(1);
        for (count, node) in (1..).zip(&nodes) {
            node.put("other", "value");
            let output = node.cli("--timeout 40s change counter count").ok();
            assert_eq!(output, format!("{count}\n"));
        }
    });
    // On a slow host, later calls may time out while they wait behind the first.
    let is_out_of_fuel =
        matches!(&results[0], Err(Error::ChangeFailed { reason, .. }) if reason == "out_of_fuel");
    assert!(is_out_of_fuel, "{results:?}");
    assert_eq!(terms(), term);
    assert_eq!(nodes[0].kv().get("n").unwrap(), None);
}

#[test]
fn changes_keep_the_lease_and_reach_etcd_watchers_as_puts() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let node = world.start("n1", "");
    add_function(&world, &node, "count", COUNTER);
    node.cli("lease grant 1h --id abc").ok();
    node.cli("set n 5 --lease abc").ok();
    let mut command = world.etcdctl_command(&node.address(), "watch --rev=3 n");
    let watcher = world.spawn("watch", &mut command);
    node.cli("incr n 2").ok();
    node.cli("change n max 1").ok();
    node.cli("decr n --min 7").failed(4, "out_of_bounds");
    node.cli("change n count").ok();
    node.cli("lease revoke abc").ok();
    let events = until("the watcher sees the deletion", || {
        Some(watcher.output()).filter(|events| events.contains("DELETE\nn\n"))
    });
    let expected = "PUT\nn\n7\nPUT\nn\n8\nDELETE\nn\n";
    assert!(events.contains(expected), "{events}");
}

#[test]
fn change_needs_read_and_write_permission() {
    let world = World::new();
    let node = world.start("n1", "");
    add_function(&world, &node, "count", COUNTER);
    for user in ["root", "app"] {
        node.cli_with_input(format!("user add {user}"), "pw\n").ok();
    }
    let setup = "user grant root root\nrole add app\nuser grant app app\nrole grant app read r\n\
                 role grant app write w\nrole grant app both rw\nauth enable\n";
    node.cli_with_input("", setup).ok();
    let script = "incr r\nincr w\nchange r count\nchange w count\nfunction remove count\n\
                  function add other module.wasm\nincr rw\nchange rw count\n";
    let output = node.cli_with_input("--user app:pw --keep-going", script);
    let denials = output.stderr.matches("error[permission_denied]").count();
    assert_eq!((denials, &*output.stdout), (6, "1\n2\n"), "{output:?}");
    assert_eq!(node.cli("--user root:pw keys").ok(), "rw\n");
}

#[test]
fn changes_obey_the_size_limit_and_the_quota() {
    let world = World::new();
    let node = world.start("n1", "--quota-bytes 4MiB");
    add_function(&world, &node, "count", COUNTER);
    world.file("part", &noise(0, 1 << 20));
    let append = |key: &str| node.cli(format!("append {key} --file part --query nothing"));
    append("log").ok();
    append("log").stderr_has("result_too_large");
    assert_eq!(node.get("log").len(), 1 << 20);
    // Only changes fill the store, so they must count toward the quota.
    for number in 1..6 {
        world.file("part", &noise(number, 1 << 20));
        append(&format!("log{number}"));
    }
    wait_for("the quota is exceeded", || node.kv().put("k", "v").is_err());
    node.cli("incr n").failed(1, "no_space");
    node.cli("change n count").failed(1, "no_space");
    assert_eq!(node.kv().get("n").unwrap(), None);
}

#[test]
fn functions_survive_backup_and_restore() {
    let world = World::new();
    let node = world.start("n1", "");
    add_function(&world, &node, "count", COUNTER);
    add_function(&world, &node, "removed", LOOP);
    node.cli("function remove removed").ok();
    node.cli("change n count").ok();
    let functions = node.cli("--json function list").json();
    assert_eq!(functions["functions"].as_array().unwrap().len(), 1);
    node.cli("snapshot save saved").ok();
    drop(node);
    world.server("restore saved --data data-r1 --name r1").ok();
    let restored = world.start("r1", "");
    assert_eq!(restored.cli("--json function list").json(), functions);
    assert_eq!(restored.cli("change n count").ok(), "2\n");
    let removed = restored.cli("change n removed");
    removed.failed(2, "function_not_found");
}

#[test]
fn commands_print_results_and_exit_codes() {
    let world = World::new();
    let node = world.start("n1", "");
    add_function(&world, &node, "count", COUNTER);
    let script = [
        ("incr n", "1"),
        ("DECRBY n 5", "-4"),
        ("incr n -1 --query old", "-4"),
        ("change n min -9", "-9"),
        (
            "change n set-if-absent 0 --query nothing",
            "OK  unchanged  rev 5",
        ),
        ("append s 'a b'", "a b"),
        (r#"patch d {"a": [1]}"#, r#"{"a":[1]}"#),
        (
            r#"patch d [{"op":"add","path":"/a/-","value":2}] --pointer /a"#,
            "[1,2]",
        ),
        ("change c count --query-arg ''", "1"),
    ];
    let (commands, expected): (Vec<_>, Vec<_>) = script.into_iter().unzip();
    let output = node.cli_with_input("", &commands.join("\n")).ok();
    assert_eq!(output.lines().collect::<Vec<_>>(), expected);
    let expected = json!({"revision": 10, "changed": true, "result": "-8"});
    assert_eq!(node.cli("--json incr n").json(), expected);
    world.file("text", b"not a module");
    for (command, exit, text) in [
        ("--json incr s", 4, r#""reason":"wrong_type""#),
        ("change s count", 4, "(rejected)"),
        ("change n append", 2, "requires an argument"),
        ("patch d {", 2, "JSON"),
        ("function add bad text", 2, "WebAssembly"),
        ("function add max module.wasm", 2, "built-in"),
        ("function remove missing", 2, "function_not_found"),
    ] {
        node.cli(command).failed(exit, text);
    }
}
