//! Replaces etcd's binary with hstore's, member by member.

mod comparison;
mod conversion;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hstore_harness::tools;
use hstore_harness::world::*;

use crate::etcd_mode::{as_user, await_value, certificates, client, enable_auth, peer_flags};
use crate::formation::{Members, NAMES, assert_one_cluster_with, put};

/// Waits until the log of etcd's member `a` has all client URLs, which forwarding needs. A member
/// serves a write only after it has published its own.
fn await_published(write: impl Fn(&str)) {
    ["b", "c", "a"].into_iter().for_each(write);
}

/// Returns the length and modification time of each file.
fn listing(dir: &Path) -> Vec<(u64, std::time::SystemTime)> {
    let files = files_under(dir)
        .into_iter()
        .map(|file| file.metadata().unwrap());
    files
        .map(|file| (file.len(), file.modified().unwrap()))
        .collect()
}

#[test]
fn single_etcd_is_taken_over_only_by_a_valid_command_line() {
    require!(probe(ETCD));
    for program in [PathBuf::from("etcd"), require!(tools::find("etcd", "etcd"))] {
        let world = World::new();
        let flags = "--wal-dir data-a/wal --backend-batch-interval 1h".to_owned();
        let cluster = Members {
            flags,
            ..Members::of_kubeadm(&world)
        };
        let check = || world.server("migrate --check data-a --wal-dir data-a/wal");
        let source = cluster.start_etcd(&program, "a");
        put(&world, "a", "k");
        check().failed(4, "data_in_use").stderr_has("stop etcd");
        drop(source);
        let before = listing(&world.data("a").join("member"));
        assert_contains(&check().ok(), "revision 2");
        let assert_fails_early = || {
            let _taken = std::net::TcpListener::bind(client(&world, "a")).unwrap();
            assert_ne!(
                world
                    .run(cluster.command("a").arg("--force-new-cluster"))
                    .code,
                0
            );
        };
        assert_fails_early();
        assert_eq!(listing(&world.data("a").join("member")), before);

        for _start in ["takeover", "resume"] {
            let node = cluster.start("a");
            await_value(&world, "a", "k");
            // A recovery would have raised the revision.
            assert!(Kv::connect(&client(&world, "a")).put("k", "v").unwrap() < 10);
            drop(node);
            assert_fails_early();
        }
        assert_eq!(
            listing(&world.data("a").join("before-hstore/member")),
            before
        );
        world
            .run(&mut cluster.etcd_command(&program, "a"))
            .stderr_has("invalid datadir");

        // In the directory of an earlier release, a new `member` is refused instead of adopted.
        fs::remove_dir_all(world.data("a").join("member")).unwrap();
        fs::remove_file(world.data("a").join("member-written")).unwrap();
        fs::create_dir_all(world.data("a").join("member/snap")).unwrap();
        world
            .run(&mut cluster.command("a"))
            .stderr_has("a new member/ of etcd");
    }
}

#[test]
fn rolling_takeover_keeps_writes_and_watches_and_can_be_undone_early() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let cluster = Members::new(&world);
    let [a, b, c] = NAMES.map(|name| cluster.start_etcd(&program, name));
    await_published(|name| put(&world, name, "ready"));
    put(&world, "a", "w/direct");
    drop(a);
    let a = cluster.start("a");
    put(&world, "a", "w/forwarded");
    assert_eq!(http(&client(&world, "a"), "GET /health", "").0, 200);
    assert_contains(
        &http(
            &client(&world, "a"),
            "POST /v3/kv/range",
            r#"{"key":"dy9kaXJlY3Q="}"#,
        )
        .1,
        "kvs",
    );
    drop(a);
    let a = cluster.start_etcd(&program, "a");
    await_value(&world, "a", "w/forwarded");
    drop(a);

    let _a = cluster.start("a");
    put(&world, "a", "w/missed-by-a");
    let cli = format!("-h {} watch w/ --prefix", client(&world, "a"));
    let mut watchers = [
        world.spawn(
            "etcdctl",
            &mut world.etcdctl_command(&cluster.url("a"), "watch w/ --prefix"),
        ),
        world.spawn("cli", &mut world.command(cli_binary(), cli)),
    ];
    wait_for("both watch", || {
        put(&world, "a", "w/before");
        watchers
            .iter()
            .all(|watcher| watcher.output().contains("w/before"))
    });
    drop(b);
    let _b = cluster.start("b");
    put(&world, "a", "w/after");
    for watcher in &mut watchers {
        watcher.await_output("w/after");
    }
    drop(c);
    let _c = cluster.start("c");
    assert_one_cluster_with(&world, "w/missed-by-a");
}

#[test]
fn renewals_by_a_leader_of_etcd_without_a_quorum_are_honored() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let cluster = Members {
        flags: "--election-timeout 2000".to_owned(),
        ..Members::new(&world)
    };
    let mut members = NAMES.map(|name| (name, cluster.start_etcd(&program, name)));
    await_published(|name| put(&world, name, "ready"));
    members.sort_by_cached_key(|(name, _)| {
        let status = Kv::connect(&client(&world, name)).status().unwrap();
        status.leader != status.header.unwrap().member_id
    });
    let [(leader, _), (first, one), (second, other)] = &mut members;
    one.kill();
    *one = cluster.start(first);
    put(&world, first, "forwarded");
    let lease = |name: &str, action: &str| {
        http(
            &client(&world, name),
            &format!("POST /v3/lease/{action}"),
            r#"{"ID":7,"TTL":4}"#,
        )
        .1
    };
    assert_contains(&lease(leader, "grant"), r#""TTL":"4""#);
    let mut renewed_at = Instant::now();
    other.kill();
    *other = cluster.start(second);
    wait_for("etcd's leader steps down", || {
        let sent_at = Instant::now();
        let headers = ["grpc-timeout: 1S"];
        let (_, text) = http_with(
            &client(&world, leader),
            "POST /v3/lease/keepalive",
            &headers,
            r#"{"ID":7}"#,
        );
        renewed_at = if text.contains("TTL") {
            sent_at
        } else {
            renewed_at
        };
        renewed_at != sent_at
    });
    wait_for("the lease expires", || {
        lease(second, "timetolive").contains(r#""TTL":"-1""#)
    });
    assert!(
        renewed_at.elapsed() >= Duration::from_secs(4),
        "it lasted {:?}",
        renewed_at.elapsed()
    );
}

#[test]
fn takeover_succeeds_while_forwarded_clients_hold_every_connection() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let cluster = Members::new(&world);
    let [a, b, _c] = NAMES.map(|name| cluster.start_etcd(&program, name));
    await_published(|name| put(&world, name, "ready"));
    put(&world, "a", "k");
    drop(a);
    let mut limited = world.command("prlimit", "--nofile=256");
    let plain = cluster.command("a");
    let mut a = world.spawn("a", limited.arg(plain.get_program()).args(plain.get_args()));
    a.await_output("by forwarding them");
    let address = client(&world, "a");
    let mut watches = Vec::new();
    wait_for("the limit is reached", || {
        watches.extend(hstore_harness::flood::watch_until_refused(&address).unwrap());
        a.output().contains("client connections")
    });
    assert!(watches.len() < 80, "{}", watches.len());
    wait_for("/health passes", || {
        http(&address, "GET /health", "").0 == 200
    });
    drop(b);
    let _b = cluster.start("b");
    put(&world, "a", "after");
}

#[test]
fn forwarding_member_never_lends_its_certificate() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    certificates(&world).sign(&world, "alice", &[], false);
    let cluster = Members {
        scheme: "https",
        flags: peer_flags("peer"),
        ..Members::new(&world)
    };
    let [a, b, _c] = NAMES.map(|name| cluster.start_etcd(&program, name));
    let root = as_user("root");
    let alice = as_user("alice");
    await_published(|name| drop(cluster.etcdctl(name, &format!("{root} put ready v"))));
    cluster.etcdctl("a", &format!("{root} put k secret"));
    drop(a);
    let _a = cluster.start("a");
    assert_eq!(
        cluster.etcdctl("a", &format!("{alice} get k")),
        "k\nsecret\n"
    );

    // The forwarding member's own certificate gets full access, after it has read its directory.
    enable_auth(&world, &cluster.url("b"));
    for line in [
        "user add server --no-password",
        "user grant-role server root",
    ] {
        cluster.etcdctl("b", &format!("{root} {line}"));
    }
    cluster.etcdctl("c", &format!("{root} get k"));
    let refused = world.etcdctl(&cluster.url("a"), format!("{alice} put k stolen"));
    refused.stderr_has("no leader");
    let with_password = format!("{alice} --user root:secret get k");
    assert_eq!(cluster.etcdctl("a", &with_password), "k\nsecret\n");

    drop(b);
    let _b = cluster.start("b");
    assert_eq!(
        cluster.etcdctl("a", &format!("{root} get k")),
        "k\nsecret\n"
    );
    assert_eq!(cluster.etcdctl("a", &with_password), "k\nsecret\n");
    world
        .etcdctl(&cluster.url("a"), format!("{alice} get k"))
        .stderr_has("permission denied");
}

/// Starts three members of etcd whose databases have the key `marker`.
fn start_with_marker<'a>(world: &'a World, program: &Path) -> (Members<'a>, [Process; 3]) {
    let flags = "--backend-batch-limit 1 --heartbeat-interval 30 --election-timeout 300".to_owned();
    let cluster = Members {
        flags,
        ..Members::new(world)
    };
    let members = NAMES.map(|name| cluster.start_etcd(program, name));
    await_published(|name| put(world, name, "marker"));
    await_published(|name| put(world, name, "ready"));
    (cluster, members)
}

fn is_fenced(world: &World, name: &str) -> bool {
    world.data(name).join("proxy").exists()
}

#[test]
fn removed_member_is_refused_although_its_log_lacks_the_removal() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    for is_removed_by_etcd in [true, false] {
        let world = World::new();
        let (mut cluster, [a, b, c]) = start_with_marker(&world, &program);
        let remove = |cluster: &Members| {
            let list = cluster.etcdctl("a", "member list");
            let line = list
                .lines()
                .find(|it| it.contains(&world.addresses("c").peer.to_string()))
                .unwrap();
            cluster.etcdctl(
                "a",
                &format!("member remove {}", line.split(',').next().unwrap()),
            );
            for name in ["a", "b"] {
                put(&world, name, "k");
            }
        };
        drop(c);
        if is_removed_by_etcd {
            remove(&cluster);
        }
        drop((a, b));
        cluster.flags.clear();
        let mut nodes = ["a", "b"].map(|name| cluster.start(name));
        put(&world, "a", "k");
        if is_removed_by_etcd {
            world
                .run(&mut cluster.command("c"))
                .stderr_has("was removed from");
        } else {
            for node in &mut nodes {
                node.await_output(r#""phase":"joining""#);
            }
            remove(&cluster);
            for node in &mut nodes {
                node.await_output(r#""phase":"complete""#);
            }
            cluster
                .start("c")
                .await_output("no longer expects this member");
        }
        assert!(!is_fenced(&world, "c"));
    }
}

#[test]
fn abort_returns_a_fenced_member_unless_a_cluster_may_depend_on_it() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, c]) = start_with_marker(&world, &program);
    let abort = |name| world.server(format!("migrate --abort data-{name}"));
    drop(a);
    let a = cluster.start("a");
    put(&world, "a", "k");
    abort("a").failed(4, "data_in_use");
    drop(b);
    // The member is elected, but cannot write its node.
    let obstacle = world.data("b").join("convert.tmp");
    fs::write(&obstacle, "").unwrap();
    world
        .run(&mut cluster.command("b"))
        .stderr_has("convert.tmp");
    fs::remove_file(obstacle).unwrap();
    drop(a);
    abort("a").stderr_has("has voted for b");
    assert_contains(&abort("b").ok(), "removed the fence");
    let b = cluster.start_etcd(&program, "b");
    put(&world, "b", "after-abort");
    cluster.start("a").await_output("withdrew the vote");
    abort("a").ok();
    let a = cluster.start_etcd(&program, "a");
    await_value(&world, "a", "after-abort");
    drop((a, b, c));
    let nodes = NAMES.map(|name| cluster.start(name));
    assert_one_cluster_with(&world, "after-abort");
    drop(nodes);
    abort("c").stderr_has("belongs to an hstore cluster");
    assert!(NAMES.iter().all(|name| is_fenced(&world, name)));
}

#[test]
fn forwarding_member_is_down_for_users_of_certificates() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    certificates(&world);
    let cluster = Members {
        scheme: "https",
        flags: peer_flags("peer"),
        ..Members::new(&world)
    };
    let [a, _b, _c] = NAMES.map(|name| cluster.start_etcd(&program, name));
    let root = as_user("root");
    enable_auth(&world, &cluster.url("a"));
    await_published(|name| drop(cluster.etcdctl(name, &format!("{root} put ready v"))));
    drop(a);
    let mut a = cluster.start("a");
    a.await_output("by forwarding them");
    cluster.etcdctl("b", &format!("{root} put k v"));
    assert_contains(&a.output(), "established TCP streaming connection");
    world
        .etcdctl(
            &cluster.url("a"),
            format!("{root} --command-timeout 2s put k v"),
        )
        .stderr_has("deadline exceeded");
    for _ in 0..10 {
        world
            .etcdctl(
                &format!("{},{}", cluster.url("a"), cluster.url("b")),
                format!("{root} put k v"),
            )
            .ok();
    }
    assert_contains(
        &world
            .cli(format!("-h {} {root} status", cluster.url("a")))
            .stdout,
        "forwarding",
    );
}

#[test]
fn log_has_the_lines_that_entrypoints_wait_for() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let cluster = Members::new(&world);
    let [_a, _b, mut c] = NAMES.map(|name| cluster.start(name));
    c.await_output("established TCP streaming connection with remote peer");
    wait_for("c is removed", || {
        world
            .server(format!("remove c --yes -h {}", cluster.url("a")))
            .code
            == 0
    });
    c.await_exit();
    let removals = |it: &Process| {
        it.output()
            .matches("the member has been permanently removed from the cluster")
            .count()
    };
    assert_eq!(removals(&c), 1);
    drop(c);
    let mut c = cluster.start("c");
    c.await_exit();
    assert!(removals(&c) > 0);
}
