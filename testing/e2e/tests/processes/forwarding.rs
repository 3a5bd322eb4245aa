//! The guards and the identity of a member that forwards to etcd, and the guards of one in standby.

use std::fs;

use hstore_harness::tools;
use hstore_harness::world::*;

use crate::etcd_mode::{as_user, certificates, client, etcd, peer_flags};
use crate::import_tls::Authority;

/// Waits for a line with all `parts` in an audit file of node a.
fn await_audit(world: &World, file: &str, parts: &[&str]) {
    wait_for(&format!("{file} has {parts:?}"), || {
        let log = fs::read_to_string(world.data("a").join("audit").join(file)).unwrap_or_default();
        log.lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

#[test]
fn forwarding_member_reloads_revokes_audits_and_names_itself() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let ca = certificates(&world);
    Authority::new(&world, "old").sign(&world, "leaked", &[], false);
    let [new, old] = ["ca.pem", "old.pem"].map(|file| fs::read(world.path(file)).unwrap());
    world.file("trusted.pem", &[&new[..], &old].concat());
    world.file("crl.pem", ca.revocation_list(&[]).as_bytes());
    let names = ["a", "b", "c"];
    let peers = names
        .map(|name| format!("{name}=https://{}", world.addresses(name).peer))
        .join(",");
    let command = |name: &str, more: &str| {
        let flags = format!(
            "--name {name} --initial-cluster {peers} --initial-advertise-peer-urls https://{} {} {more}",
            world.addresses(name).peer,
            peer_flags("peer")
        );
        etcd(&world, name, "https", &flags)
    };
    let [a, _b, _c] = names.map(|name| {
        let mut etcd = world.command(&program, "");
        world.spawn(
            &format!("etcd-{name}"),
            etcd.args(command(name, "").get_args()),
        )
    });
    let url = |name: &str| format!("https://{}", client(&world, name));
    let ctl =
        |name: &str, line: &str| world.etcdctl(&url(name), format!("{} {line}", as_user("root")));
    let member_id = || {
        let fields = ctl("a", "endpoint status -w fields").ok();
        fields
            .lines()
            .find(|line| line.contains("MemberID"))
            .unwrap()
            .to_owned()
    };
    for name in ["b", "c", "a"] {
        wait_for("etcd serves", || ctl(name, "put k v").code == 0);
    }
    let own_id = member_id();
    drop(a);
    let metrics = closed_address();
    let more = format!(
        "--trusted-ca-file trusted.pem --client-crl-file crl.pem --listen-metrics-urls http://{metrics}"
    );
    let _a = world.spawn("a", &mut command("a", &more));
    wait_for("a forwards", || {
        ctl("a", "--command-timeout 1s put k first").code == 0
    });
    assert_eq!(member_id(), own_id);
    ctl("a", "role add app").ok();
    await_audit(&world, "changes.log", &["Auth/RoleAdd", r#""ok""#, "root"]);
    ctl("a", "role add app").stderr_has("already exists");
    await_audit(&world, "access.log", &["Auth/RoleAdd", "role_exists"]);

    // The watcher makes another handshake only if its open connection is closed.
    let watch = format!("-h {} {} watch k", url("a"), as_user("leaked"));
    let watcher = world.spawn("watcher", &mut world.command(cli_binary(), watch));
    wait_for("it watches", || {
        ctl("a", "put k seen").code == 0 && watcher.output().contains("seen")
    });
    world.file("trusted.pem", &new);
    world.file("crl.pem", b"not a list");
    await_audit(&world, "access.log", &["TLS handshake", "leaked"]);
    wait_for("a is not ready", || {
        http(&metrics, "GET /health", "").0 == 503
    });
    ctl("a", "put k v").stderr_has("revocation list");
}

#[test]
fn standby_audits_refused_certificates() {
    let world = World::new();
    certificates(&world);
    Authority::new(&world, "other").sign(&world, "foreign", &[], false);
    let node = world.start(
        "a",
        "--cert-file server.pem --key-file server.key --trusted-ca-file ca.pem",
    );
    let target = format!("-h {} {}", node.address(), as_user("root"));
    world
        .server(format!("stop --standby --force {target}"))
        .ok();
    wait_for("a is in standby", || {
        world
            .server(format!("status {target}"))
            .stdout
            .contains("standby")
    });
    assert_ne!(node.cli(format!("{} get k", as_user("foreign"))).code, 0);
    await_audit(&world, "access.log", &["TLS handshake", "foreign"]);
}
