//! Clusters and clients whose name servers fail, or whose names have addresses that do not respond.

use std::fs;
use std::time::Duration;

use hstore_harness::world::{Host, Network, Process, Signal, require, until, wait_for};

use crate::bootstrap::await_voters;
use crate::etcd_addresses::with_peer_tls;
use crate::hosts::START;

const NAMES: &[&str] = &["a.db.test", "b.db.test", "c.db.test"];
const WILDCARD: &[&str] = &["*.db.test"];

/// Serves `NAME.db.test` for each host, and the reverse records.
fn serve_names(network: &Network, hosts: &[Host]) -> Process {
    let record = |host: &Host| format!("--host-record={}.db.test,{}", host.name, host.ip);
    let records: Vec<String> = hosts.iter().map(record).collect();
    network.serve_dns(&records.join(" "))
}

/// Makes the packets from `host` to `ip` disappear.
fn silence(host: &Host, ip: &str) {
    host.shell(&format!(
        "ip neighbor replace {ip} lladdr 02:00:00:00:00:01 dev eth0"
    ));
}

/// Waits until `host` has saved a record of this kind for every other host.
fn await_records(host: &Host, hosts: &[Host], kind: &str) {
    wait_for("the records are saved", || {
        let saved = fs::read_to_string(host.world.path("data/store/addresses")).unwrap_or_default();
        let mut others = hosts.iter().filter(|other| other.ip != host.ip);
        others.all(|other| saved.contains(&format!("{kind} {}.db.test {}", other.name, other.ip)))
    });
}

/// Starts `host` as one of the members `hosts`, with a peer URL that has its name.
fn launch(host: &Host, hosts: &[Host], tls: &str) -> Process {
    let url = |host: &Host| format!("https://{}.db.test:2380", host.name);
    let members: Vec<String> =
        (hosts.iter().map(|it| format!("{}={}", it.name, url(it)))).collect();
    host.launch(format!(
        "{tls} --name {} --data-dir data --initial-advertise-peer-urls {} \
         --advertise-client-urls http://{}:2379 --initial-cluster {}",
        host.name,
        url(host),
        host.ip,
        members.join(",")
    ))
}

/// Starts the members, and waits until they have saved each other's records of this kind.
fn form(hosts: &[Host; 3], tls: &str, kind: &str) -> [Process; 3] {
    let mut nodes = hosts.each_ref().map(|host| launch(host, hosts, tls));
    // A member is listed as a voter before its join has ended, which still needs the founder.
    for node in &mut nodes {
        node.await_output("ready to serve client requests");
    }
    await_voters(3, || hosts[0].server("--output json list"));
    for host in hosts {
        await_records(host, hosts, "host");
        await_records(host, hosts, kind);
    }
    nodes
}

fn await_write(host: &Host) {
    wait_for("the member takes a write", || {
        host.cli("-h http://127.0.0.1:2379 set k v").code == 0
    });
}

/// Kills and restarts each member in turn while no name server responds.
fn restart_without_dns(names: &[&str], kind: &str) {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let dns = serve_names(&network, &hosts);
    let tls = with_peer_tls(&hosts[0].world, names);
    let mut nodes = form(&hosts, &tls, kind);
    dns.signal(Signal::STOP).unwrap();
    for (index, host) in hosts.iter().enumerate() {
        nodes[index].kill();
        await_write(&hosts[(index + 1) % hosts.len()]);
        nodes[index] = launch(host, &hosts, &tls);
        await_write(host);
    }
}

#[test]
fn members_fail_over_after_their_names_were_removed() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let dns = serve_names(&network, &hosts);
    let tls = with_peer_tls(&hosts[0].world, NAMES);
    let mut nodes = form(&hosts, &tls, "host");
    drop(dns);
    let _dns = network.serve_dns("");
    // The members reuse an earlier answer for 100 ms.
    std::thread::sleep(Duration::from_millis(500));
    let leads = |host: &Host| {
        let mut curl = host.command("curl", "-s http://127.0.0.1:2379/metrics");
        host.world
            .run(&mut curl)
            .stdout
            .contains("\netcd_server_is_leader 1")
    };
    let leader = until("a member leads", || hosts.iter().position(leads));
    nodes[leader].kill();
    await_write(&hosts[(leader + 1) % hosts.len()]);
}

#[test]
fn members_with_host_names_in_their_certificates_fail_over_and_restart_without_dns() {
    restart_without_dns(NAMES, "host");
}

#[test]
fn members_with_a_wildcard_certificate_fail_over_and_restart_without_dns() {
    restart_without_dns(WILDCARD, "reverse");
}

#[test]
fn replicas_learn_how_to_reach_and_verify_each_other_before_a_failover() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let _dns = serve_names(&network, &hosts);
    let flags = with_peer_tls(&hosts[0].world, WILDCARD);
    let (tls, _urls) = flags.split_once("--listen-peer-urls").unwrap();
    let start = |host: &Host, command: &str| {
        host.start(format!(
            "{command} --listen 0.0.0.0 --advertise {}.db.test --insecure --no-mdns --data data {tls}",
            host.name
        ))
    };
    let [a, b, c] = &hosts;
    let join = "join a.db.test --replica";
    let _nodes = [start(a, "start"), start(b, join), start(c, join)];
    for kind in ["host", "reverse"] {
        await_records(b, &hosts, kind);
        await_records(c, &hosts, kind);
    }
}

#[test]
fn tls_client_overtakes_a_silent_ipv6_address() {
    let (network, [host]) = require!(Network::with_hosts());
    let _dns = network.serve_dns(&format!("--host-record=db.test,{},2001:db8::2", host.ip));
    let _node = host.start(format!("{START} --no-mdns"));
    host.shell("ip address add 2001:db8::1/64 dev eth0 nodad");
    silence(&host, "2001:db8::2");
    host.shell("getent ahosts db.test | sed -n 1p | grep 2001:db8::2");
    host.cli("-h db.test set k v").ok();
}

#[test]
fn tls_client_waits_for_the_second_name_server() {
    let (network, [host]) = require!(Network::with_hosts());
    let _dns = network.serve_dns(&format!("--host-record=db.test,{}", host.ip));
    let _node = host.start(format!("{START} --no-mdns"));
    silence(&host, "10.77.0.253");
    host.shell(
        r#"working=$(cat /etc/resolv.conf)
           (echo nameserver 10.77.0.253; echo "$working") >/etc/resolv.conf"#,
    );
    host.cli("-h db.test set k v").ok();
}
