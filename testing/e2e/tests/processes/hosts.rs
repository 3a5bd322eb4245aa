//! Deployments on separate machines, which share a network and nothing else.

use std::fs;

use hstore_harness::world::{Host, Network, assert_contains, require, server_binary, until};

use crate::bootstrap::await_voters;

pub(crate) const START: &str = "start --listen 0.0.0.0";
const KEY: &str = "confidential-key";
const VALUE: &str = "private-value";

/// Text that only an unencrypted connection shows: data, and the client and peer prefaces.
const PLAINTEXT: [&str; 4] = [KEY, VALUE, "PRI * HTTP/2.0", "hstpeer"];

/// Creates a join token on the only node of a host.
pub(crate) fn token_of(host: &Host) -> String {
    let created = host.server("token create --json").json();
    created["token"].as_str().unwrap().to_owned()
}

#[track_caller]
fn await_cluster(host: &Host, voters: usize) {
    await_voters(voters, || host.server("--output json list"));
}

/// Returns the files in the host's home directory that contain `text`.
fn files_with(host: &Host, text: &str) -> String {
    let mut grep = host.command("grep", &["-rlF", "--", text, "."]);
    host.world.run(&mut grep).stdout
}

#[test]
fn three_commands_give_an_encrypted_cluster_that_survives_any_kill() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let capture = network.capture();
    let founder = hosts[0].start(START);
    let token = token_of(&hosts[0]);
    let join = format!("join --token {token}");
    let mut nodes = [founder, hosts[1].start(&*join), hosts[2].start(&*join)];

    for (index, command) in [START, &join, &join].into_iter().enumerate() {
        await_cluster(&hosts[index], 3);
        nodes[index].kill();
        let writer = &hosts[(index + 1) % 3];
        let reader = &hosts[(index + 2) % 3];
        let value = format!("{VALUE}-{index}");
        // A write that is in flight to a killed leader has an unknown outcome.
        until("the survivors accept a write", || {
            (writer.cli(&["set", KEY, &value]).code == 0).then_some(())
        });
        assert_contains(&reader.cli(&["get", KEY]).ok(), &value);
        nodes[index] = hosts[index].start(command);
        assert_contains(&nodes[index].output(), "(resumed)");
    }
    await_cluster(&hosts[0], 3);

    let packets = capture.finish();
    for text in PLAINTEXT.into_iter().chain([&*token]) {
        assert!(!packets.contains(text), "{text} crossed the network");
    }
    let files = hosts.each_ref().map(|host| files_with(host, &token));
    assert_eq!(files, ["", "", ""]);
}

/// This is also the control for the capture in the previous test.
#[test]
fn insecure_cluster_is_found_by_multicast_and_readable_on_the_wire() {
    let (network, [a, b]) = require!(Network::with_hosts());
    let capture = network.capture();
    let _nodes = [
        a.start(format!("{START} --insecure")),
        b.start("join --insecure"),
    ];
    await_cluster(&a, 2);
    b.cli(&["set", KEY, VALUE]).ok();
    let packets = capture.finish();
    for text in PLAINTEXT.into_iter().chain(["cluster="]) {
        assert!(packets.contains(text), "{text} was not captured");
    }
}

#[test]
fn bare_join_trusts_no_cluster_but_prints_commands_that_work() {
    let (_network, [a, b, c]) = require!(Network::with_hosts());
    let _founders = [a.start(START), b.start(format!("{START} --insecure"))];
    let hint = until("both clusters are found", || {
        let output = c.server("join --wait=0");
        output.failed(3, "local network");
        Some(output.stderr).filter(|text| text.contains("2 clusters"))
    });
    assert!(!c.world.path("hstore-data").exists());
    let commands = hint
        .lines()
        .filter_map(|line| Some(line.split_once("hstore-server ")?.1));
    let [create, secure, insecure] = commands.collect::<Vec<_>>()[..] else {
        panic!("{hint}");
    };
    let created = a.server(format!("{create} --json")).json();
    assert_contains(&hint, &format!("HSTORE_TOKEN=TOKEN hstore-server {secure}"));
    let mut join = c.command(server_binary(), secure);
    join.env("HSTORE_TOKEN", created["token"].as_str().unwrap());
    let mut joined = c.world.spawn("node", &mut join);
    joined.await_ready();
    let _joined = c.start(insecure);
    await_cluster(&a, 2);
    await_cluster(&b, 2);
}

#[test]
fn node_is_not_advertised_on_other_interfaces_or_with_no_mdns() {
    let (network, [a, b, c]) = require!(Network::with_hosts());
    a.shell(
        "ip link add name eth1 up type veth peer name eth2; ip link set eth2 up
         ip address add 10.78.0.1/24 dev eth1",
    );
    let capture = network.capture();
    let _nodes = [
        a.start("start --listen 10.78.0.1 --insecure"),
        b.start(format!("{START} --insecure --no-mdns")),
    ];
    c.server("join --insecure --wait=0").failed(3, "--seeds");
    let packets = capture.finish();
    assert!(packets.contains("_hstore"), "the query was not captured");
    assert!(!packets.contains("cluster="), "a node was advertised");
}

#[test]
fn wrong_expired_and_missing_tokens_are_explained() {
    let (_network, [a, b]) = require!(Network::with_hosts());
    // Of two earlier clusters, only the second had the address of the current one.
    let [absent, foreign] = ["7000 --data first", "2379 --data second"].map(|flags| {
        let _founder = a.start(format!("{START}:{flags}"));
        token_of(&a)
    });
    let _founder = a.start(format!("{START}:2379 --data current"));
    let valid = token_of(&a);
    let create = |ttl: &str| {
        let created = a.server(format!("--output json token create --ttl {ttl}"));
        let created = created.json();
        ["token", "id"].map(|field| created[field].as_str().unwrap().to_owned())
    };
    let [expired, expired_id] = create("1s");
    let [revoked, revoked_id] = create("1h");
    let cut = &revoked[..revoked.len() - 5];
    a.server(format!("token revoke {cut}"))
        .failed(2, "neither an ID");
    assert_contains(
        &a.server(format!("token revoke {revoked}")).ok(),
        &revoked_id,
    );
    until("the revocation is audited", || {
        (!files_with(&a, "RevokeToken").is_empty()).then_some(())
    });
    assert_eq!(files_with(&a, cut), "");
    until("the token expires", || {
        (!a.server("token list").ok().contains(&expired_id)).then_some(())
    });

    for (token, exit, message) in [
        (&expired[..], 6, "has expired"),
        (&revoked, 6, "revoked"),
        (&foreign, 6, "does not have the CA of this token"),
        (&absent, 5, "local network"),
        (&valid[..valid.len() - 5], 2, "incomplete"),
    ] {
        let output = b.server(&["join", "--token", token]);
        output.failed(exit, message);
        assert!(!output.stderr.contains(token), "{output:?}");
    }
    b.server(format!("join {}", a.ip)).failed(6, "--token");
    b.server("join --wait=0").failed(3, "HSTORE_TOKEN=");

    // The failures left nothing behind on either machine.
    let list = || a.server(format!("--output json list --host {}", a.ip));
    await_voters(1, list);
    b.world.file("token", format!("{valid}\n").as_bytes());
    let _joined = b.start("join --token-file token");
    await_voters(2, list);
}

#[test]
fn wrong_expired_and_missing_certificates_are_explained() {
    let (_network, [a, b]) = require!(Network::with_hosts());
    let _founder = a.start(START);
    let issue = |flags: &str, name: &str| {
        let dir = b.world.path(name);
        a.server(format!("credentials {flags} --dir {}", dir.display()))
            .ok();
    };
    issue("ops --role root --ttl 1s", "expired");
    issue("ops", "valid");
    let other = rcgen::generate_simple_self_signed(["root".to_owned()]).unwrap();
    fs::create_dir(b.world.path("other")).unwrap();
    b.world.file("other/cert.pem", other.cert.pem().as_bytes());
    let key = other.signing_key.serialize_pem();
    b.world.file("other/key.pem", key.as_bytes());

    let write = |flags: &str| b.cli(format!("-h {} {flags} set key value", a.ip));
    let trusting = "--cacert valid/ca.pem";
    let identity = |dir: &str| format!("{trusting} --cert {dir}/cert.pem --key {dir}/key.pem");
    write(&identity("valid")).ok();
    write(&identity("other")).failed(6, "certificate");
    write(trusting).failed(6, "--cert");
    write("--cacert other/cert.pem").failed(6, "--cacert");
    let plaintext = write("");
    assert_ne!(plaintext.stderr_has("TLS").code, 0);
    let expired = until("the certificate expires", || {
        Some(write(&identity("expired"))).filter(|output| output.code != 0)
    });
    expired.failed(6, "expired");
}

#[test]
fn node_joins_after_the_founder_is_lost() {
    let (_network, [a, b, c, d]) = require!(Network::with_hosts());
    let mut founder = a.start(START);
    let join = format!("join --token {}", token_of(&a));
    let _nodes = [b.start(&*join), c.start(&*join)];
    await_cluster(&a, 3);
    a.cli(&["set", KEY, VALUE]).ok();
    founder.kill();

    // This token names only the founder, so the other members are found by multicast.
    let _joined = d.start(&*join);
    assert_contains(&d.cli(&["get", KEY]).ok(), VALUE);
    assert_contains(&d.server("token create").ok(), "HSTORE_TOKEN=");
}

#[test]
fn nodes_wait_for_a_founder_that_dns_names() {
    let (network, [a, b, c]) = require!(Network::with_hosts());
    // Each name also has an address without a node, and the SRV record has its own port.
    let _dns = network.serve_dns(&format!(
        "--host-record=a.test,{0} --host-record=db.test,{0} --host-record=db.test,{1}
         --srv-host=_hstore._tcp.test,a.test,7000 --srv-host=_hstore._tcp.test,gone.test,7000",
        a.ip, c.ip
    ));
    let join = "join --insecure --no-mdns --seeds";
    for seed in ["srv:_other._tcp.test", "other.test"] {
        let output = b.server(format!("{join} {seed}"));
        let name = seed.trim_start_matches("srv:");
        assert_ne!(output.stderr_has(name).code, 0);
    }

    let mut nodes = [
        b.launch(format!("{join} db.test:7000 --wait")),
        c.launch(format!("{join} srv:_hstore._tcp.test --wait")),
    ];
    for node in &mut nodes {
        node.await_output("waiting");
    }
    let _founder = a.start(format!("{START}:7000 --insecure --no-mdns"));
    await_cluster(&a, 3);
}

#[test]
fn srv_target_is_found_in_dns_or_the_hosts_file_but_not_in_a_search_domain() {
    let (network, [a, b, c]) = require!(Network::with_hosts());
    let _dns = network.serve_dns(&format!(
        "--host-record=a.test,{} --address=/corp.test/127.0.0.9
         --srv-host=_dns._tcp.test,a.test,7000 --srv-host=_file._tcp.test,file.test,7000",
        a.ip
    ));
    let _founder = a.start(format!("{START}:7000 --insecure --no-mdns"));
    c.shell(&format!("echo {} file.test >>/etc/hosts", a.ip));
    let _nodes = [(&b, "dns"), (&c, "file")].map(|(host, name)| {
        host.shell("(echo search corp.test; echo options ndots:5) >>/etc/resolv.conf");
        host.start(format!(
            "join --insecure --no-mdns --seeds srv:_{name}._tcp.test."
        ))
    });
    await_cluster(&a, 3);
}

#[test]
fn timeout_names_a_silent_name_server() {
    let (network, [host]) = require!(Network::with_hosts());
    let dns = network.serve_dns("");
    dns.signal(hstore_harness::world::Signal::STOP).unwrap();
    for scheme in ["http", "https"] {
        host.cli(format!("-h {scheme}://db.test:1 --timeout 500ms get k"))
            .stderr_has("DNS lookup of db.test");
    }
}

#[test]
fn one_dns_name_and_a_secret_bootstrap_a_cluster() {
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let record = |host: &Host| format!("--host-record=db.test,{}", host.ip);
    let _dns = network.serve_dns(&hosts.each_ref().map(record).join(" "));
    let mut nodes = hosts.each_ref().map(|host| {
        host.world.file("secret", &[b's'; 32]);
        host.launch(format!(
            "{START} --bootstrap-expect 3 --seeds db.test --secret-file secret"
        ))
    });
    // The local CLI finds a node's credentials only once that node is ready.
    for node in &mut nodes {
        node.await_output("cluster id");
    }
    await_cluster(&hosts[0], 3);
    hosts[1].cli(&["set", KEY, VALUE]).ok();
    assert_contains(&hosts[2].cli(&["get", KEY]).ok(), VALUE);
}

#[test]
fn hosts_whose_own_names_resolve_to_loopback_bootstrap_a_cluster() {
    let (_network, hosts) = require!(Network::with_hosts::<3>());
    let _nodes = hosts.each_ref().map(|host| {
        let address = |other: &Host| {
            if other.ip == host.ip {
                "127.0.1.1".to_owned()
            } else {
                other.ip.to_string()
            }
        };
        let seeds = hosts.each_ref().map(address).join(",");
        host.launch(format!(
            "start --bootstrap-expect 3 --seeds {seeds} --insecure"
        ))
    });
    await_cluster(&hosts[0], 3);
}
