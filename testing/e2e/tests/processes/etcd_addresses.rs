//! The Unix sockets, origins, SRV records and peer URLs in etcd's flags.

use std::io::{Write as _, copy, sink};
use std::net::TcpListener;

use hstore_harness::world::{
    ETCD, ETCDCTL, Host, Network, Signal, World, assert_contains, probe, require, wait_for,
};

use crate::bootstrap::await_voters;
use crate::etcd_mode::{client, etcd, launch_member_with};
use crate::import_tls::Authority;

const READY: &str = "ready to serve client requests";
const CURL: &str = "curl --version";
const PUT: &str = r#"-d {"key":"aw=="} http://localhost/v3/kv/put"#;

/// Returns the head and the body of a response from a Unix socket.
fn curl(world: &World, socket: &str, request: &str) -> String {
    let line = format!("-si --unix-socket {socket} {request}");
    world.run(&mut world.command("curl", line)).stdout
}

#[test]
fn member_with_only_unix_sockets_replaces_only_unused_ones() {
    require!(probe(ETCDCTL));
    require!(probe(CURL));
    let world = World::new();
    let command = |name, urls| {
        let mut command = etcd(
            &world,
            name,
            "http",
            "--auto-tls --cors * --listen-metrics-urls unix://m",
        );
        command.args(["--listen-client-urls", urls, "--advertise-client-urls="]);
        command
    };
    let urls = "unix://localhost:1,unixs://localhost:1,unixs://tls";
    world
        .spawn("killed", &mut command("a", urls))
        .await_output(READY);
    let mut node = world.spawn("a", &mut command("a", urls));
    node.await_output(READY);
    world.file("file", b"kept");
    for taken in ["unix://localhost:1", "unix://file"] {
        world
            .run(&mut command("b", taken))
            .stderr_has(&format!("{} is in use", &taken[7..]));
    }
    assert_contains(
        &world.etcdctl("unix://localhost:1", "member list").ok(),
        ", unix://localhost:1,",
    );
    world
        .etcdctl(
            "unixs://localhost:1",
            "--cacert data-a/fixtures/client/cert.pem put k v",
        )
        .ok();
    assert_contains(&curl(&world, "tls", PUT), "HTTP/1.1 400");
    assert_contains(&curl(&world, "m", PUT), "metrics port");
    let response = curl(&world, "localhost:1", &format!("-H origin:http://a {PUT}"));
    assert_contains(&response, "allow-origin: *");
    assert_contains(&response, "revision");
    node.signal(Signal::TERM).unwrap();
    node.await_exit();
    assert!(!world.path("tls").exists());
}

#[test]
fn unix_socket_and_cors_work_before_and_after_a_takeover() {
    require!(probe(ETCD));
    require!(probe(CURL));
    let world = World::new();
    let names = ["a", "b", "c"];
    let peer = |name| format!("http://{}", world.addresses(name).peer);
    let cluster = names.map(|name| format!("{name}={}", peer(name))).join(",");
    let command = |name, bootstrap: &str| {
        let flags = format!(
            "--name {name} --initial-advertise-peer-urls {} {bootstrap} --cors http://app:1 \
             --heartbeat-interval 30 --election-timeout 300",
            peer(name)
        );
        let mut command = etcd(&world, name, "http", &flags);
        command.arg(format!(
            "--listen-client-urls=unix://{name}:0,http://{}",
            client(&world, name)
        ));
        command
    };
    let mut nodes = names.map(|name| {
        let flags = command(name, &format!("--initial-cluster {cluster}"));
        world.spawn(name, world.command("etcd", "").args(flags.get_args()))
    });
    for name in names {
        wait_for("etcd accepts a write", || {
            world.etcdctl(&client(&world, name), "put k v").code == 0
        });
    }
    let from = |origin, request: &str| {
        curl(
            &world,
            "a:0",
            &format!("-H origin:http://{origin} {request}"),
        )
    };
    for (node, name) in nodes.iter_mut().zip(["a", "b"]) {
        node.signal(Signal::TERM).unwrap();
        node.await_exit();
        *node = world.spawn(
            &format!("new-{name}"),
            &mut command(name, "--discovery-token old"),
        );
        node.await_output(READY);
        wait_for("a write succeeds", || {
            from("app:1", PUT).contains("revision")
        });
        for request in [PUT, "-X OPTIONS http://localhost/v3/kv/put"] {
            assert_contains(&from("app:1", request), "allow-origin: http://app:1");
            assert!(!from("app:2", request).contains("allow-origin"));
        }
    }
    wait_for("hstore refuses the origin", || {
        from("app:2", PUT).contains("cross-origin requests")
    });
    assert_contains(
        &from("app:1", "-X PUT http://localhost/write/k -d v"),
        "cross_origin",
    );
}

#[test]
fn peer_behind_an_http1_proxy_is_explained() {
    let world = World::new();
    let proxy = TcpListener::bind(world.addresses("b").peer).unwrap();
    let other = TcpListener::bind(world.addresses("c").peer).unwrap();
    for listener in [proxy, other] {
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let written = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
                let _closed = written.and_then(|()| copy(&mut stream, &mut sink()));
            }
        });
    }
    launch_member_with(&world, "a", "").await_output("must forward TCP");
}

/// Returns the flags of a member whose peer certificate names only `hosts`.
pub(crate) fn with_peer_tls(world: &World, hosts: &[&str]) -> String {
    Authority::new(world, "ca").sign(world, "peer", hosts, false);
    format!(
        "--peer-cert-file {0}/peer.pem --peer-key-file {0}/peer.key --peer-trusted-ca-file {0}/ca.pem \
         --listen-peer-urls https://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379",
        world.dir().display()
    )
}

#[test]
fn srv_records_form_a_cluster_whose_members_keep_their_names() {
    let (network, hosts) = require!(Network::with_hosts::<2>());
    let records = ["a", "b", "late"]
        .map(|name| format!("--srv-host=_etcd-server-ssl-x._tcp.db.test,{name}.test,2380"));
    let dns = network.serve_dns(&records.join(" "));
    let tls = with_peer_tls(&hosts[0].world, &["a.test", "b.test"]);
    let [a, b] = &hosts;
    let flags = |host: &Host| {
        format!(
            "{tls} --name n{0} --initial-advertise-peer-urls https://{0}:2380 --discovery-srv db.test \
         --advertise-client-urls http://{0}:2379 --discovery-srv-name x",
            host.ip
        )
    };
    a.server(flags(a)).stderr_has("but not this member");
    a.server(flags(a) + "y")
        .stderr_has("_etcd-server-ssl-xy._tcp.db.test has no DNS records");
    let mut nodes = hosts.each_ref().map(|host| {
        host.shell(&format!(
            "(echo {} a.test; echo {} b.test) >>/etc/hosts",
            a.ip, b.ip
        ));
        host.launch(flags(host))
    });
    let has_names = || {
        let list = a.server("--output json list").stdout;
        ["https://a.test", "https://b.test"]
            .iter()
            .all(|host| list.contains(host))
    };
    await_voters(2, || a.server("--output json list"));
    wait_for("the members have their listed URLs", has_names);
    let mut list = a.command(
        "curl",
        "-s -d {} http://127.0.0.1:2379/v3/cluster/member/list",
    );
    assert_contains(&a.world.run(&mut list).ok(), "late.test");
    drop(dns);
    let _empty = network.serve_dns("");
    nodes[0].kill();
    nodes[0] = a.launch(flags(a));
    nodes[0].await_output("--discovery-srv is ignored");
    wait_for("a write succeeds", || a.cli("set k v").code == 0);
    assert!(has_names());
}

#[test]
fn peer_urls_may_have_an_ipv6_zone() {
    let (_network, [a, b]) = require!(Network::with_hosts());
    let tls = with_peer_tls(&a.world, &["fe80::a", "fe80::b"]);
    let _nodes = [(&a, "a"), (&b, "b")].map(|(host, name)| {
        host.shell(&format!(
            "ip -6 address flush dev eth0; ip address add fe80::{name}/64 dev eth0 nodad"
        ));
        host.launch(format!(
            "{tls} --name {name} --advertise-client-urls http://{}:2379 --initial-cluster \
             a=https://[fe80::a%25eth0]:2380,b=https://[fe80::b%25eth0]:2380",
            host.ip
        ))
    });
    await_voters(2, || a.server("--output json list"));
}
