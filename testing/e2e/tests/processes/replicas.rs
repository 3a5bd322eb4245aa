//! Replicas join in one command, serve every kind of request, and send clients away when cut off.

use hstore_harness::world::{Node, World, cli_binary, code_of, host_list, http, require, wait_for};
use hstore_links::{Addresses, LinkFault, Proxy, between};
use tokio::runtime::Runtime;

fn readiness(node: &Node, check: &str) -> u16 {
    http(&node.address(), &format!("GET /readyz{check}"), "").0
}

#[test]
fn replica_joins_with_a_token_and_stays_one_without_the_flag() {
    let world = World::new();
    let _voter = world.start("n1", "--tls");
    let created = world.server("token create --output json").json();
    world.file("token", created["token"].as_str().unwrap().as_bytes());
    let mut replica = world
        .launch("n2", "join --replica --token-file token")
        .ready();
    replica.cli("set a 1").ok();
    replica.stop();
    let replica = world.start("n2", "");
    assert_eq!(replica.cli("get a").ok().trim(), "1");
    let members = replica.cli("member list").ok();
    assert_eq!(members.matches("learner").count(), 1, "{members}");
    let record = std::fs::read_to_string(world.data("n2").join("settings.toml")).unwrap();
    assert!(record.contains("replica = "), "{record}");
}

#[test]
fn member_that_lost_its_directory_keeps_its_role_whatever_its_flags() {
    let world = World::new();
    let voters = world.cluster(2, "");
    let rejoin = |mut node: Node, flags: &str| {
        node.kill();
        std::fs::remove_dir_all(world.data("n3")).unwrap();
        let node = world.join("n3", &voters[0], flags);
        wait_for("the old ID is removed", || {
            node.members().is_some_and(|it| it.len() == 3)
        });
        node
    };
    let replica = rejoin(world.join("n3", &voters[0], "--replica"), "");
    assert_eq!(readiness(&replica, "/non_learner"), 503);
    replica.cli("member promote n3").ok();
    rejoin(replica, "--replica").await_voters(3);
}

#[test]
fn etcd_clients_use_a_replica_and_leave_it_when_it_is_cut_off() {
    // The client of etcd 3.4 does not retry a refused write.
    let program = require!(hstore_harness::tools::find("etcd", "etcdctl"));
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let mut nodes: Vec<Node> = Vec::new();
    for number in 1..=2 {
        let name = format!("n{number}");
        let addresses = world.reserve(&name, || Addresses::take(number, true).unwrap());
        let added = runtime.block_on(async { proxy.add_node(number, &addresses) });
        added.unwrap();
        let flags = nodes
            .first()
            .map(|it| format!("--replica --seeds {}", it.address()));
        let node = world.launch(&name, format!("start {}", flags.unwrap_or_default()));
        proxy.origins().register_process(number, node.process.id());
        nodes.push(node.ready());
    }
    let replica = &nodes[1];
    let both = host_list(&nodes);
    let etcdctl = |hosts: &str, line: &str| {
        let mut command = world.command(&program, format!("--endpoints {hosts} {line}"));
        world.run(&mut command).ok()
    };
    let run = |line: &str| etcdctl(&replica.address(), line);
    assert_eq!(run("lock job echo held"), "held\n");
    let granted = run("lease grant 600");
    let lease = granted.split_whitespace().nth(1).unwrap();
    run(&format!("lease keep-alive --once {lease}"));
    run(&format!("put a first --lease {lease}"));
    assert_eq!(replica.get("a"), "first");
    assert_eq!(
        ["", "/non_learner"].map(|it| readiness(replica, it)),
        [200, 503]
    );
    let args = format!("-h {},{} watch a", replica.address(), nodes[0].address());
    let mut watch = world.spawn("watch", &mut world.command(cli_binary(), args));
    wait_for("the watch runs", || {
        replica.put("a", "second");
        watch.output().contains("second")
    });

    proxy.links().add_rule(between(&[2], &[1]), LinkFault::Cut);
    wait_for("the replica notices", || {
        replica.output().contains("refusing clients")
    });
    let refusal = replica.kv().get("a").unwrap_err();
    assert_eq!(code_of(&refusal).1, "not_for_learners");
    assert_eq!(readiness(replica, ""), 503);
    assert_eq!(
        replica.kv().get_serializable("a").unwrap().unwrap(),
        "second"
    );
    let txn = |script: &str| {
        world.file("script", script.as_bytes());
        let address = replica.address();
        let line = format!("{} --endpoints {address} txn <script", program.display());
        world.run(&mut world.command("sh", &["-c", &line]))
    };
    let values = txn("\nget a --consistency=s\n\n\n").ok();
    assert!(values.contains("second"), "{values}");
    for script in [
        "\nget a --consistency=s\nput a lost\n\n\n",
        "\nget a --consistency=s\n\nget a\n\n",
        "mod(\"a\") > \"0\"\n\n\n\n",
    ] {
        txn(script).stderr_has("not supported for learner");
    }
    for _ in 0..10 {
        etcdctl(&both, "put a third");
    }
    watch.await_output("third");

    proxy.links().clear_rules();
    wait_for("the replica is ready", || readiness(replica, "") == 200);
    assert_eq!(replica.get("a"), "third");
}
