//! The two layouts of `docs/guide/sites.md`, with TLS and a round trip of 40 ms between sites,
//! and a host whose link has a wrong MTU.
//!
//! A site is lost by dropping its packets. Its nodes keep running, and no connection is reset.
#![expect(clippy::many_single_char_names, reason = "the hosts have these names")]

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};

use hstore_harness::parallel;
use hstore_harness::world::{
    Host, Network, Process, assert_contains, concurrently, parse_json, require, server_binary,
    until, wait_for,
};
use serde_json::Value;

use crate::hosts::{START, token_of};

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// The printed pauses include starting `hstore-cli` and its TLS handshake.
#[test]
fn losing_any_of_three_sites_loses_no_acknowledged_write() {
    let (mut network, hosts) = require!(Network::with_hosts());
    let [a, b, c, d, e] = &hosts;
    let sites: [&[&Host]; 3] = [&[a, b], &[c, d], &[e]];
    let _founder = start(a, START);
    let join = format!("join --token {}", token_of(a));
    let _nodes = [b, c, d, e].map(|host| start(host, &join));
    require!(network.split_into_sites(&sites, ROUND_TRIP));
    a.server("config set leader-priority a=10,e=0").ok();

    let mut acknowledged = BTreeSet::new();
    for (lost, survivor) in [(2, d), (1, b), (0, d)] {
        await_roles(a, "a:leader b:follower c:follower d:follower e:follower");
        let (keys, pause) =
            write_during([survivor, sites[lost][0]], lost, || network.cut_site(lost));
        eprintln!("site {lost} lost: writes paused for {pause:.2?}");
        acknowledged.extend(keys);
        assert_has_keys(survivor, &acknowledged);
        network.restore_site(lost);
    }
    for host in &hosts {
        wait_for("the node serves", || host.cli("set back yes").code == 0);
        assert_has_keys(host, &acknowledged);
    }
}

#[test]
fn leader_behind_a_wrong_mtu_gives_way_and_doctor_names_its_links() {
    let (network, hosts) = require!(Network::with_hosts());
    let [a, b, c] = &hosts;
    let _founder = start(a, START);
    let join = format!("join --token {}", token_of(a));
    let _nodes = [b, c].map(|host| start(host, &join));
    a.server("config set leader-priority a=10").ok();
    await_roles(a, "a:leader b:follower c:follower");

    network.set_mtu(&hosts, a, 1200);
    let write = format!("--timeout 3s set large {}", "v".repeat(3000));
    for host in [b, c] {
        wait_for("a large write succeeds", || {
            host.cli(write.clone()).code == 0
        });
    }
    wait_for("doctor names the link", || {
        b.cli("doctor")
            .stdout
            .contains("the link from b to a carries heartbeats")
    });

    network.set_mtu(&hosts, a, 1500);
    await_roles(a, "a:leader b:follower c:follower");
    wait_for("the report ends", || {
        !b.cli("doctor").stdout.contains("link_faulty")
    });
}

#[test]
fn replica_site_takes_over_and_hands_back() {
    let (mut network, hosts) = require!(Network::with_hosts());
    let [a, b, c, d, e] = &hosts;
    let founder = start(a, START);
    let join = format!("join --token {}", token_of(a));
    let join_replica = format!("{join} --replica");
    let mut voters = [founder, start(b, &join), start(c, &join)];
    let [newer, older] = [d, e].map(|host| start(host, &join_replica));
    require!(network.split_into_sites(&[&[a, b, c], &[d, e]], ROUND_TRIP));
    a.server("config set leader-priority a=10").ok();
    let dir = e.world.path("ops");
    a.server(format!(
        "credentials ops --role root --dir {}",
        dir.display()
    ))
    .ok();
    let lease = d.cli("lease grant 600 --json").json();
    let lease = lease["lease"].as_str().unwrap();
    d.cli(format!("set leased yes --lease {lease}")).ok();

    drop(older);
    d.cli("set replicated yes").ok();
    let revision = d.cli("get replicated --json").json()["mod_revision"].clone();
    let report = a.cli("doctor").stdout;
    assert_contains(&report, "it is a learner, so the quorum is unaffected");
    assert_contains(&report, "learner, lag ");
    assert_contains(&report, "not running, lag ");
    assert!(!report.contains("quorum_risk"), "{report}");
    network.cut_site(0);
    a.cli("set unreplicated yes").ok();

    assert_contains(
        &e.server("recover --data data --dry-run").ok(),
        "d has acknowledged writes",
    );
    drop(newer);
    let recovered = d.server("recover --data data --yes");
    recovered
        .stderr_has(&format!("after revision {revision} may be lost"))
        .stderr_has("still accept writes");
    recovered.ok();
    let record = std::fs::read_to_string(d.world.path("data/settings.toml")).unwrap();
    assert!(!record.contains("replica"), "{record}");
    // A service may still have the old command line.
    let _recovered = start(d, &join_replica);
    let identity = "--cacert ops/ca.pem --cert ops/cert.pem --key ops/key.pem";
    let check_data = |host: &Host| {
        let cli = |command: &str| e.cli(format!("-h {} {identity} {command}", host.ip));
        cli("get replicated").ok();
        cli("get unreplicated").failed(3, "not_found");
        assert_contains(&cli(&format!("lease show {lease}")).ok(), "leased");
    };
    check_data(d);
    assert_contains(&d.cli("doctor").stdout, "leader-priority names a,");
    let rejoin = |host: &Host, command: &str| {
        host.shell("mv data data.old");
        start(host, &format!("{command} {}", d.ip))
    };
    let _rejoined = rejoin(e, &join);
    e.cli("set recovered yes").ok();

    network.restore_site(0);
    wait_for("a majority of the old voters has stopped", || {
        voters.iter_mut().filter_map(Process::exit_status).count() >= 2
    });
    drop(voters);
    let _voters = parallel::map(3, &[a, b, c], |host| rejoin(host, &join));
    for name in ["e", "d"] {
        a.cli(format!("member demote {name}")).ok();
    }
    await_roles(a, "a:leader b:follower c:follower d:learner e:learner");
    concurrently(&[a, e], |host| {
        check_data(host);
        host.cli("get recovered").ok();
    });
}

/// Starts a node with its host's name and the default timing, and waits until it is ready.
fn start(host: &Host, args: &str) -> Process {
    let args = format!("{args} --name {} --data data --no-mdns", host.name);
    let mut command = host.command(server_binary(), args);
    let mut node = host
        .world
        .spawn("node", command.env_remove("HSTORE_HEARTBEAT"));
    node.await_output("cluster id");
    node
}

/// Waits until the healthy members are `expected`, a sorted list of `NAME:ROLE`.
#[track_caller]
fn await_roles(host: &Host, expected: &str) {
    until(expected, || {
        let listing: Value = serde_json::from_str(&host.cli("nodes --json").stdout).ok()?;
        let rows = listing["nodes"]
            .as_array()?
            .iter()
            .filter(|row| row["health"] == "ok");
        let role = |row: &Value| {
            Some(format!(
                "{}:{}",
                row["name"].as_str()?,
                row["role"].as_str()?
            ))
        };
        let roles: BTreeSet<_> = rows.filter_map(role).collect();
        roles.iter().eq(expected.split(' ')).then_some(())
    });
}

/// Writes new keys on both hosts, from before `fault` until the first has made progress after it.
/// Returns the acknowledged keys, and the longest time between two writes on the first host.
fn write_during(hosts: [&Host; 2], round: usize, fault: impl FnOnce()) -> (Vec<String>, Duration) {
    let logs = [(); 2].map(|()| Mutex::new(Vec::new()));
    let count = |writer: usize| logs[writer].lock().unwrap().len();
    std::thread::scope(|scope| {
        // Dropping the senders stops the writers, also after a panic.
        let _running = [0, 1].map(|writer| {
            let (running, stopped) = channel::<()>();
            let host = hosts[writer];
            let log = &logs[writer];
            scope.spawn(move || {
                for number in (0..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)) {
                    let key = format!("w/{round}/{writer}/{number}");
                    if host.cli(format!("--timeout 2s set {key} yes")).code == 0 {
                        log.lock().unwrap().push((key, Instant::now()));
                    }
                }
            });
            running
        });
        wait_for("both hosts write", || count(0).min(count(1)) >= 3);
        fault();
        let before = count(0);
        wait_for("writes resume", || count(0) >= before + 5);
    });
    let logs = logs.map(|log| log.into_inner().unwrap());
    let pause = logs[0].windows(2).map(|pair| pair[1].1 - pair[0].1).max();
    let keys = logs.into_iter().flatten().map(|(key, _time)| key);
    (keys.collect(), pause.unwrap())
}

#[track_caller]
fn assert_has_keys(host: &Host, keys: &BTreeSet<String>) {
    let listing = host.cli("get w/ --prefix --json").ok();
    let key = |line| parse_json(line)["key"].as_str().unwrap().to_owned();
    let lost = keys - &listing.lines().map(key).collect();
    assert!(lost.is_empty(), "{} lacks {lost:?}", host.name);
}
