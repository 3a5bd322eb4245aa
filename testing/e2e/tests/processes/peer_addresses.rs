//! The check that a peer's certificate names the address from which it connects, beside etcd's.

use std::path::Path;

use hstore_harness::tools;
use hstore_harness::world::{
    Host, Network, Process, assert_contains, parse_json, require, server_binary, until, wait_for,
};

use crate::bootstrap::await_voters;
use crate::etcd_addresses::with_peer_tls;
use crate::import_tls::Authority;

/// A peer that connects from an address of its own.
struct Case {
    /// The names in its certificate. `IP` is its address, here and below.
    names: &'static str,
    /// dnsmasq's options. `PTR=` starts a reverse record of the address.
    dns: &'static str,
    /// The lines of `/etc/hosts` on the receiving host.
    hosts: &'static str,
    etcd: bool,
    hstore: bool,
}

const fn case(names: &'static str, dns: &'static str, hosts: &'static str, admits: bool) -> Case {
    Case {
        names,
        dns,
        hosts,
        etcd: admits,
        hstore: admits,
    }
}

/// The deliberate difference: as elsewhere in DNS, case and a final dot do not matter.
const fn only_hstore(names: &'static str, dns: &'static str) -> Case {
    Case {
        hstore: true,
        ..case(names, dns, "", false)
    }
}

#[rustfmt::skip]
const CASES: &[Case] = &[
    case("", "", "", true),
    case("10.77.0.250 IP", "", "", true),
    case("::ffff:IP", "", "", true),
    case("10.77.0.250", "PTR=a.db.test", "", false),
    // Forward lookups.
    case("10.77.0.250 f1.test", "--host-record=f1.test,IP", "", true),
    case("F2.Test", "--host-record=f2.test,IP", "", true),
    case("f3.test", "--host-record=f3.test,10.77.0.250 --host-record=f3.test,IP", "", true),
    case("f4.test", "--address=/f4.test/::ffff:IP", "", true),
    case("f5.test", "--host-record=f5.test,10.77.0.250", "", false),
    case("NUMBER", "", "", false),
    // `--address` adds no reverse record.
    case("MANY f6.test", "--address=/f6.test/IP", "", true),
    case("MANY", "", "", false),
    // Reverse lookups, with the matching record in each position.
    case("*.db.test", "PTR=a.db.test PTR=x.test PTR=y.test", "", true),
    case("*.db.test", "PTR=x.test PTR=a.db.test PTR=y.test", "", true),
    case("*.db.test", "PTR=x.test PTR=y.test PTR=a.db.test", "", true),
    case("*.db.test", "CROWD PTR=a.db.test CROWD", "", true),
    case("*.x.test *.db.test", "PTR=a.b.db.test", "", true),
    case("*.db.test", "PTR=db.test PTR=xdb.test PTR=a.db.test.test", "", false),
    case("*.db.test", "PTR=-a.db.test", "", false),
    case("*.db.test", "--address=/z.db.test/IP", "", false),
    // A name that resolves to a virtual address, or to none.
    case("v1.test", "--host-record=v1.test,10.77.0.250 PTR=v1.test PTR=x.test", "", true),
    case("MANY v2.test", "PTR=x.test PTR=v2.test", "", true),
    case("v3.test", "PTR=a.v3.test", "", false),
    only_hstore("*.DB.test", "PTR=a.db.test"),
    only_hstore("V4.test", "PTR=v4.test"),
    only_hstore("v5.test.", "PTR=v5.test"),
    // The hosts file, which hides the reverse records.
    case("*.db.test", "", "IP h1 h1.db.test", true),
    case("*.db.test", "", "IP h2\nIP h2.db.test.", true),
    case("h3.test.", "", "IP h3.test", true),
    case("h4.test", "", "10.77.0.250 h4.test\nIP h4.test", true),
    case("*.db.test", "PTR=a.db.test", "IP h5", false),
];

/// Replaces the placeholders of a [`Case`] whose address ends in `last`.
fn expand(text: &str, last: usize) -> String {
    let many: Vec<String> = (0..100).map(|it| format!("alias{it}.test")).collect();
    // So many reverse records need TCP.
    let crowd: Vec<String> = many.iter().map(|it| format!("PTR={it}")).collect();
    text.replace("CROWD", &crowd.join(" "))
        .replace("IP", &format!("10.77.0.{last}"))
        .replace(
            "PTR=",
            &format!("--ptr-record={last}.0.77.10.in-addr.arpa,"),
        )
        .replace("MANY", &many.join(" "))
        .replace("NUMBER", &format!("{:#x}", 0x0a4d_0000 + last))
}

#[test]
fn peer_is_admitted_as_by_etcd() {
    let etcd = require!(tools::find("etcd", "etcd"));
    let (network, [server, peer]) = require!(Network::with_hosts());
    let cases = || (10_usize..).zip(CASES);
    let records: Vec<String> = cases().map(|(last, it)| expand(it.dns, last)).collect();
    let _dns = network.serve_dns(&format!("--local=/in-addr.arpa/ {}", records.join(" ")));
    let authority = Authority::new(&server.world, "ca");
    authority.sign(&server.world, "own", &["10.77.0.1"], false);
    for (last, case) in cases() {
        let names = expand(case.names, last);
        let names: Vec<&str> = names.split_whitespace().collect();
        authority.sign(&peer.world, &last.to_string(), &names, false);
        peer.shell(&format!("ip address add 10.77.0.{last}/24 dev eth0"));
        server.shell(&format!("echo '{}' >>/etc/hosts", expand(case.hosts, last)));
    }
    // Nothing listens at the first name server.
    server.shell(r"sed '1i nameserver 127.0.0.1' /etc/resolv.conf >new; cat new >/etc/resolv.conf");
    // The listener has both address families, so it sees IPv4-mapped addresses.
    let flags = "--listen-peer-urls https://[::]:2380 --initial-advertise-peer-urls https://10.77.0.1:2380 \
                 --name a --initial-cluster a=https://10.77.0.1:2380 --peer-client-cert-auth \
                 --peer-cert-file own.pem --peer-key-file own.key --peer-trusted-ca-file ca.pem";
    let mut differences = Vec::new();
    let preface = r"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0";
    for (name, program, request) in [
        ("etcd", etcd, r"GET /version HTTP/1.0\r\n\r\n"),
        ("hstore", server_binary(), preface),
    ] {
        let mut command = server.command(program, format!("{flags} --data-dir {name}"));
        let mut process = server.world.spawn(name, &mut command);
        process.await_output("ready to serve client requests");
        for (last, case) in cases() {
            let expected = if name == "etcd" {
                case.etcd
            } else {
                case.hstore
            };
            if is_admitted(&peer, last, request) != expected {
                let Case {
                    names, dns, hosts, ..
                } = case;
                differences.push(format!(
                    "{name}, expected {expected}: {names} | {dns} | {hosts}"
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Returns whether the peer port responds to `request`, which has Python's escapes.
fn is_admitted(peer: &Host, last: usize, request: &str) -> bool {
    let script = format!(
        r#"
import socket, ssl
context = ssl._create_unverified_context(certfile="{last}.pem", keyfile="{last}.key")
plain = socket.create_connection(("10.77.0.1", 2380), 20, ("10.77.0.{last}", 0))
stream = context.wrap_socket(plain)
try:
    stream.sendall(b"{request}")
    print(len(stream.recv(1)))
except (ConnectionError, ssl.SSLError):
    print(0)
"#
    );
    let output = peer
        .world
        .run(&mut peer.command("python3", &["-c", &script]));
    output.ok().trim() == "1"
}

/// Serves `NAME.db.test` for each host, and a reverse record in each of `domains`.
fn serve_names(network: &Network, hosts: &[Host], domains: &[&str]) -> Process {
    let mut options = vec!["--local=/in-addr.arpa/".to_owned()];
    for Host { name, ip, .. } in hosts {
        options.push(format!("--address=/{name}.db.test/{ip}"));
        let last = usize::from(ip.octets()[3]);
        options.extend((domains.iter()).map(|it| expand(&format!("PTR={name}.{it}"), last)));
    }
    network.serve_dns(&options.join(" "))
}

/// Returns the flags of `host` as one of the members `hosts`.
fn flags(host: &Host, hosts: &[Host], tls: &str) -> String {
    let url = |host: &Host| format!("https://{}.db.test:2380", host.name);
    let members: Vec<String> =
        (hosts.iter().map(|it| format!("{}={}", it.name, url(it)))).collect();
    format!(
        "{tls} --name {} --data-dir data --initial-advertise-peer-urls {} \
         --advertise-client-urls http://{}:2379 --initial-cluster {}",
        host.name,
        url(host),
        host.ip,
        members.join(",")
    )
}

fn form(program: &Path, hosts: &[Host; 3], tls: &str) -> [Process; 3] {
    let mut nodes = hosts.each_ref().map(|host| {
        let mut command = host.command(program, flags(host, hosts, tls));
        host.world.spawn("node", &mut command)
    });
    for node in &mut nodes {
        node.await_output("ready to serve client requests");
    }
    nodes
}

#[test]
fn migrate_check_fails_if_the_members_would_refuse_new_connections() {
    let etcd = require!(tools::find("etcd", "etcd"));
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let dns = serve_names(&network, &hosts, &["x.test", "db.test", "y.test"]);
    let tls = with_peer_tls(&hosts[0].world, &["*.db.test"]);
    let mut members = form(&etcd, &hosts, &tls);
    let check = || {
        let own = flags(&hosts[0], &hosts, &tls);
        let output = hosts[0].server(format!("migrate --check --json -- {own}"));
        (output.code, parse_json(&output.stdout).to_string())
    };
    let (code, report) = check();
    assert!(code == 0 && !report.contains("does not name"), "{report}");

    // Only the hosts that receive a connection decide.
    hosts[0].shell("echo 10.77.0.1 other >>/etc/hosts");
    let (code, report) = check();
    assert!(code == 0 && report.contains("does not name"), "{report}");

    // A member that already runs hstore speaks another protocol.
    members[2].kill();
    members[2] = hosts[2].launch(flags(&hosts[2], &hosts, &tls));
    wait_for("the check reaches the replaced member", || {
        check().1.contains("https://c.db.test:2380 admits")
    });

    // etcd keeps working through the connections that it has.
    drop(dns);
    let _dns = serve_names(&network, &hosts, &["x.test"]);
    let (code, report) = check();
    assert_contains(&report, "https://b.db.test:2380 refuses");
    assert_contains(&report, "does not name 10.77.0.1");
    assert_eq!(code, 1);
}

#[test]
fn doctor_names_a_refused_certificate_until_it_is_admitted() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let _dns = serve_names(&network, &hosts, &["x.test", "db.test", "y.test"]);
    let tls = with_peer_tls(&hosts[0].world, &["*.db.test"]);
    let _members = form(&server_binary(), &hosts, &tls);
    await_voters(3, || hosts[0].server("--output json list"));
    let doctor = || hosts[0].cli("-h http://127.0.0.1:2379 doctor").stdout;

    hosts[1].shell("echo 10.77.0.1 other >>/etc/hosts");
    wait_for("a finds the link faulty", || {
        let status = hosts[0].cli("-h http://127.0.0.1:2379 status");
        status.stdout.contains("faulty link to b")
    });
    let report = until("doctor names the cause", || {
        Some(doctor()).filter(|it| it.contains("b refuses"))
    });
    assert_contains(&report, "does not name 10.77.0.1");
    assert!(!report.contains("MTU"), "{report}");

    hosts[1].shell("echo 10.77.0.1 a.db.test >>/etc/hosts");
    wait_for("the finding ends", || !doctor().contains("refuses"));
}

#[test]
fn member_restarts_during_an_outage_that_a_later_source_hides() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    for host in &hosts {
        // Like RHEL's `myhostname`, the last source knows none of the names.
        host.shell("echo hosts: files dns files >/etc/nsswitch.conf");
    }
    let dns = serve_names(&network, &hosts, &["x.test", "db.test", "y.test"]);
    let tls = with_peer_tls(&hosts[0].world, &["*.db.test"]);
    let mut members = form(&server_binary(), &hosts, &tls);
    await_voters(3, || hosts[0].server("--output json list"));
    wait_for("the records are saved", || {
        let saved = std::fs::read_to_string(hosts[0].world.path("data/store/addresses"));
        let lines = ["host b.db", "host c.db", "reverse b.db", "reverse c.db"];
        saved.is_ok_and(|saved| lines.iter().all(|line| saved.contains(line)))
    });
    let lookup = || hosts[0].cli("-h http://gone.test:1 --timeout 5s get k");
    assert_contains(&lookup().stderr, "not known");

    drop(dns);
    members[0].kill();
    members[0] = hosts[0].launch(flags(&hosts[0], &hosts, &tls));
    wait_for("the member takes a write", || {
        hosts[0].cli("-h http://127.0.0.1:2379 set k v").code == 0
    });
    // The lookup fails or hangs, depending on the kernel's rate limit for ICMP errors.
    assert_contains(&lookup().stderr, "name server");
}

#[test]
fn invalid_search_domain_does_not_break_an_srv_seed() {
    let (network, [a, b]) = require!(Network::with_hosts());
    let _dns = network.serve_dns(&format!(
        "--host-record=a.test,{} --srv-host=_db._tcp.corp.test,a.test,7000",
        a.ip
    ));
    let _founder = a.start("start --listen 0.0.0.0:7000 --insecure --no-mdns");
    b.shell("(echo search -bad.test corp.test; echo options ndots:5) >>/etc/resolv.conf");
    let _member = b.start("join --insecure --no-mdns --seeds srv:_db._tcp");
}
