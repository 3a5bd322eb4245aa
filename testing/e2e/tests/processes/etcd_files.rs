//! Moves snapshot files between real etcd servers and hstore, in both directions.

use std::fs;
use std::path::PathBuf;

use hstore_harness::tools;
use hstore_harness::world::{
    CommandOutput, ETCD, ETCDCTL, Etcd, Kv, Node, World, assert_contains, authenticate, noise,
    probe, put_op, require, server_binary, txn,
};
use serde_json::Value;

const ROOT: &str = "--user root:secret";

/// The programs of one etcd release.
struct Release {
    server: PathBuf,
    ctl: PathBuf,
    /// `etcdutl`, or `etcdctl` before 3.5.
    utl: PathBuf,
}

impl Release {
    fn on_path() -> anyhow::Result<Release> {
        let version = probe(ETCD).and(probe(ETCDCTL))?;
        let utl = if version.contains("version: 3.4.") {
            "etcdctl"
        } else {
            probe("etcdutl version").map(|_| "etcdutl")?
        };
        let [server, ctl, utl] = ["etcd", "etcdctl", utl].map(PathBuf::from);
        Ok(Release { server, ctl, utl })
    }

    fn v3_5() -> anyhow::Result<Release> {
        let [server, ctl, utl] = ["etcd", "etcdctl", "etcdutl"].map(|p| tools::find("etcd", p));
        let server = server?;
        let ctl = ctl?;
        let utl = utl?;
        Ok(Release { server, ctl, utl })
    }

    fn ctl(&self, world: &World, address: &str, args: &str) -> CommandOutput {
        let args = format!("--endpoints {address} --dial-timeout 30s --command-timeout 30s {args}");
        world.run(&mut world.command(&self.ctl, args))
    }

    fn start(&self, world: &World, name: &str) -> Etcd {
        Etcd::start_program(world, &self.server, name)
    }

    /// Checks and restores `file` with etcd's tools, and starts etcd on the result.
    fn restore(&self, world: &World, file: &str, name: &str) -> Etcd {
        let peer = format!("http://{}", world.addresses(name).peer);
        let restore = format!(
            "snapshot restore {file} --data-dir data-{name} --name n1 --initial-cluster n1={peer} \
             --initial-advertise-peer-urls {peer}"
        );
        for args in [format!("snapshot status {file}"), restore] {
            world.run(&mut world.command(&self.utl, args)).ok();
        }
        self.start(world, name)
    }

    /// Returns the store's revision and its pairs at each of `revisions`.
    fn dump(&self, world: &World, address: &str, revisions: &[i64]) -> Vec<Value> {
        let responses = revisions.iter().flat_map(|revision| {
            let get = format!("{ROOT} get k --prefix --rev {revision} -w json");
            let response = self.ctl(world, address, &get).json();
            [
                response["header"]["revision"].clone(),
                response["kvs"].clone(),
            ]
        });
        responses.collect()
    }
}

/// Writes history with transactions, deletions, a large value and a compaction at revision 20.
fn populate(release: &Release, world: &World, address: &str) {
    let mut kv = Kv::connect(address);
    for n in 0..40 {
        let puts = (0..10).map(|i| put_op(format!("k/{}", (n * 7 + i) % 150), "v".repeat(n * 20)));
        kv.txn(txn(puts.collect())).unwrap();
    }
    kv.put("k/large", noise(1, 300_000)).unwrap();
    kv.compact(20).unwrap();
    let granted = release.ctl(world, address, "lease grant 3000").ok();
    let lease = granted.split_whitespace().nth(1).unwrap();
    for step in [
        &format!("put k/leased x --lease {lease}"),
        "del k/1 --prefix",
        "put k/10 again",
        "user add root:secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app read k/2 --prefix",
        "user add worker:work",
        "user grant-role worker app",
        "auth enable",
    ] {
        release.ctl(world, address, step).ok();
    }
}

/// Checks the compaction, the lease and the permissions that `populate` created.
fn assert_populated(release: &Release, world: &World, address: &str) {
    let ctl = |args: &str| release.ctl(world, address, args);
    ctl(&format!("{ROOT} get k --rev 19")).failed(1, "has been compacted");
    let leases = ctl(&format!("{ROOT} lease list")).ok();
    let lease = leases.lines().nth(1).unwrap();
    let lease = ctl(&format!("{ROOT} lease timetolive {lease} --keys")).ok();
    assert_contains(&lease, "granted with TTL(3000s)");
    assert_contains(&lease, "[k/leased]");
    let mut kv = Kv::connect(address);
    assert_contains(kv.get("k/20").unwrap_err().message(), "user name is empty");
    assert!(authenticate(address, "worker", "secret").is_err());
    let token = authenticate(address, "worker", "work").unwrap();
    assert!(kv.get_as(&token, "k/20").unwrap().is_some());
    assert_contains(
        kv.get_as(&token, "k/30").unwrap_err().message(),
        "permission denied",
    );
}

fn restore_and_start(world: &World, file: &str, name: &str) -> Node {
    world
        .server(format!(
            "restore {file} --data data-{name} --name {name} --bump-revision 0"
        ))
        .ok();
    world.start(name, "")
}

fn assert_round_trip(release: &Release) {
    let world = World::new();
    let etcd = release.start(&world, "source");
    let address = etcd.address.clone();
    populate(release, &world, &address);
    let revisions = [20, 43, 0];
    let expected = release.dump(&world, &address, &revisions);
    release
        .ctl(&world, &address, &format!("{ROOT} snapshot save etcd.db"))
        .ok();
    drop(etcd);

    let restore = "restore data-source/member/snap/db --data data-copy";
    world.server(restore).failed(2, "--skip-hash-check");
    let copied = world.server(format!("{restore} --skip-hash-check"));
    copied
        .stderr_has("no checksum")
        .stderr_has("authentication is enabled");
    assert_contains(&copied.ok(), "at revision 45");

    let node = restore_and_start(&world, "etcd.db", "n1");
    assert!(release.dump(&world, &node.address(), &revisions) == expected);
    assert_populated(release, &world, &node.address());
    for step in ["put k/new x", "del k/9 --prefix", "user add added:argon"] {
        release
            .ctl(&world, &node.address(), &format!("{ROOT} {step}"))
            .ok();
    }
    node.cli(format!("{ROOT} config set log-level warn")).ok();
    let expected = release.dump(&world, &node.address(), &revisions);
    let saved = node.cli(format!("{ROOT} snapshot save back.db --format etcd"));
    saved
        .stderr_has("passwd): added\n")
        .stderr_has("not saved: log-level");
    saved.ok();

    let etcd = release.restore(&world, "back.db", "back");
    let address = etcd.address.clone();
    assert!(release.dump(&world, &address, &revisions) == expected);
    assert_populated(release, &world, &address);
    // The last two steps make bbolt rebalance and free the tree that hstore wrote.
    for step in [
        "user passwd added --interactive=false",
        "del k --prefix",
        "compact 48 --physical",
    ] {
        let args = format!("--endpoints {address} {ROOT} {step}");
        world
            .run_with_input(&mut world.command(&release.ctl, args), "bcrypt\n")
            .ok();
    }
    authenticate(&address, "added", "bcrypt").unwrap();
}

#[test]
fn data_moves_from_the_etcd_on_path_and_back() {
    assert_round_trip(&require!(Release::on_path()));
}

#[test]
fn data_moves_from_etcd_3_5_and_back() {
    assert_round_trip(&require!(Release::v3_5()));
}

#[test]
fn etcd_refuses_the_revisions_that_a_restore_has_skipped() {
    let release = require!(Release::v3_5());
    let world = World::new();
    let source = world.start("n1", "");
    source.put("k", "v");
    source.cli("snapshot save first.db --format etcd").ok();
    world
        .server("restore first.db --data data-n2 --name n2")
        .ok();
    let node = world.start("n2", "");
    assert_eq!(node.cli("get k --rev 2 -o raw").ok(), "v");
    node.cli("snapshot save second.db --format etcd").ok();
    let etcd = release.restore(&world, "second.db", "back");
    assert_contains(&release.ctl(&world, &etcd.address, "get k").ok(), "v");
    let skipped = release.ctl(&world, &etcd.address, "get k --rev 3");
    skipped.stderr_has("compacted");
}

#[test]
fn export_that_would_lock_out_root_needs_a_decision() {
    let release = require!(Release::v3_5());
    let world = World::new();
    let source = world.start("n1", "");
    source.put("k", "v");
    source.cli_with_input("user add root", "secret\n").ok();
    source.cli("user grant root root").ok();
    source.cli("auth enable").ok();
    // The restored node has a revision that no record has.
    source.cli(format!("{ROOT} snapshot save native")).ok();
    world
        .server("restore native --data data-n2 --name n2 --bump-revision 100 --mark-compacted")
        .ok();
    let node = world.start("n2", "");
    let save = format!("{ROOT} snapshot save etcd.db --format etcd");
    node.cli(save.clone()).failed(2, "--set-root-password");
    let names = fs::read_dir(world.dir())
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    assert_eq!(
        names
            .filter(|name| name.as_encoded_bytes().starts_with(b"etcd.db"))
            .count(),
        0
    );

    let open = node.cli(format!("{save} --disable-auth"));
    open.stderr_has("every client full access");
    assert_eq!(
        world.cli("snapshot status etcd.db -o json").json()["auth_enabled"],
        false
    );

    node.cli_with_input(format!("{save} --force --set-root-password"), "other\n")
        .ok();
    let etcd = release.restore(&world, "etcd.db", "etcd");
    assert!(etcd.kv().get("k").is_err());
    let all = release
        .ctl(
            &world,
            &etcd.address,
            "--user root:other get  --from-key \u{1} -w json",
        )
        .json();
    assert_eq!(
        (&all["header"]["revision"], &all["count"]),
        (&102.into(), &1.into())
    );
    authenticate(&node.address(), "root", "secret").unwrap();
}

#[test]
fn backup_job_for_etcd_works_in_etcd_mode() {
    let release = require!(Release::v3_5());
    let world = World::new();
    let node = Etcd::start_program(&world, server_binary(), "n1");
    let address = node.address.clone();
    populate(&release, &world, &address);
    let expected = release.dump(&world, &address, &[20, 0]);
    release
        .ctl(&world, &address, &format!("{ROOT} snapshot save job.db"))
        .ok();
    let restored = release.restore(&world, "job.db", "etcd");
    assert!(release.dump(&world, &restored.address, &[20, 0]) == expected);
    assert_populated(&release, &world, &restored.address);

    world
        .cli(format!("--host {address} {ROOT} snapshot save native"))
        .ok();
    assert!(
        fs::read(world.path("native"))
            .unwrap()
            .starts_with(b"hstsnap")
    );

    let mut damaged = fs::read(world.path("job.db")).unwrap();
    damaged[20_000] ^= 1;
    world.file("damaged.db", &damaged);
    for output in [
        world.cli("snapshot status damaged.db"),
        world.server("restore damaged.db --data data-r1"),
    ] {
        output
            .failed(1, "data_corrupt")
            .stderr_has("damaged.db is damaged");
    }
    assert!(!world.data("r1").exists());
}
