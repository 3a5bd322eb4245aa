//! The client works with a real etcd, which responds `Unimplemented` to hstore's own services.

use hstore_harness::world::{ETCD, Etcd, World, probe, require};

#[test]
fn commands_do_without_the_services_that_etcd_lacks() {
    require!(probe(ETCD));
    let world = World::new();
    let etcd = Etcd::start(&world, "etcd");
    let cli = |args: &str| world.cli(format!("-h {} {args}", etcd.address));

    // A write has no session.
    cli("set app/a one").ok();
    assert_eq!(cli("get app/a").ok(), "one\n");
    // A plan identifies the cluster by its member list, and finds no ancestors.
    world.file("wanted.json", br#"{"a": "three"}"#);
    cli("import wanted.json --prefix app/ --sync --yes").ok();
    assert_eq!(cli("get app/a").ok(), "three\n");
    cli("get app/a --rev @1").stderr_has("records no times");
}

#[test]
fn management_command_with_a_login_says_that_etcd_is_not_a_node() {
    require!(probe(ETCD));
    let world = World::new();
    let etcd = Etcd::start(&world, "etcd");
    world.file("password", b"secret");
    let login = "--user root --password-file password";
    let status = world.server(format!("upgrade status -h {} {login}", etcd.address));
    status.stderr_has("is not an hstore node");
}
