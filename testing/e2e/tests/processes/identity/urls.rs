//! Members with several URLs.

use super::*;

#[test]
fn every_member_lists_all_urls_as_given() {
    let world = World::new();
    let all = ["a", "b"];
    let urls = [
        "http://localhost:1".to_owned(),
        "https://b.example.test:2".to_owned(),
    ];
    let mut a = launch(&world, "a", &all, "");
    let _b = launch(
        &world,
        "b",
        &all,
        &format!("--advertise-client-urls {}", urls.join(",")),
    );
    let b = || {
        kv(&world, "a")
            .members()
            .ok()?
            .into_iter()
            .find(|it| it.name == "b")
    };
    await_voters(&world, &all);
    wait_for("a lists the URLs of b", || {
        b().is_some_and(|it| it.client_ur_ls == urls)
    });
    let cli = |args| world.cli(format!("-h {} member {args}", client(&world, "a")));
    let peers =
        [world.addresses("b").peer.to_string(), closed_address()].map(|it| format!("http://{it}"));
    cli(format!("update b --peer {}", peers.join(","))).ok();
    cli(format!("add {} --learner", peers[1])).stderr_has("peer_address_taken");
    a.await_stop();
    let _a = launch(&world, "a", &all, "");
    put(&world, "a", "restarted");
    assert_eq!(b().unwrap().peer_ur_ls, peers);
    cli(format!("update b --peer {}", peers[0])).ok();
    assert_eq!(b().unwrap().peer_ur_ls, peers[..1]);
}

#[test]
fn cluster_survives_the_loss_of_its_first_network() {
    let (_network, hosts) = require!(Network::with_hosts::<3>());
    let second = |host: &Host| format!("10.78.0.{}", host.ip.octets()[3]);
    let urls =
        |host: &Host, port| format!("http://{}:{port},http://{}:{port}", host.ip, second(host));
    let list = hosts
        .each_ref()
        .map(|it| urls(it, 2380).replace("http", &format!("{}=http", it.name)));
    let launch = |host: &Host| {
        host.launch(format!(
            "--name {} --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls {} \
             --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls {} \
             --initial-cluster {}",
            host.name,
            urls(host, 2379),
            urls(host, 2380),
            list.join(",")
        ))
    };
    for host in &hosts {
        host.shell(&format!("ip address add {}/24 dev eth0", second(host)));
    }
    let nodes = hosts.each_ref().map(launch);
    let await_writes = || {
        for host in &hosts {
            wait_for("a write", || host.cli("-h 127.0.0.1 set k v").code == 0);
        }
    };
    wait_for("all URLs are listed", || {
        let mut curl = hosts[0].command(
            "curl",
            "-s --noproxy * -d {} http://127.0.0.1:2379/v3/cluster/member/list",
        );
        hosts[0]
            .world
            .run(&mut curl)
            .stdout
            .matches("10.78.")
            .count()
            == 6
    });
    await_writes();
    // Packets on the first network now vanish.
    for (host, other) in hosts
        .iter()
        .flat_map(|host| hosts.iter().map(move |it| (host, it.ip)))
    {
        host.shell(&format!(
            "ip neigh replace {other} dev eth0 lladdr 02:00:00:00:00:01"
        ));
    }
    await_writes();
    hosts[0].server("status c").ok();
    hosts[0].cli("scrub").ok();
    drop(nodes);
    // A power loss discards the store.
    for host in &hosts {
        std::fs::remove_dir_all(host.world.path(&format!("{}.etcd/store", host.name))).unwrap();
    }
    let _nodes = hosts.each_ref().map(launch);
    await_writes();
}
