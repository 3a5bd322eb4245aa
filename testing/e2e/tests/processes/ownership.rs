//! Commands that root runs for a service leave files that belong to the service's user.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};

use hstore_harness::world::{World, probe, require, server_binary};

const SERVICE: u32 = 4321;

/// Creates the directory `service`, and the snapshots `saved` and `etcd.db`.
fn prepare(world: &World) -> std::io::Result<()> {
    fs::create_dir(world.path("service"))?;
    chown(world.path("service"), Some(SERVICE), Some(SERVICE))?;
    let node = world.start("n1", "");
    node.put("key", "value");
    node.cli("snapshot save saved").ok();
    node.cli("snapshot save etcd.db --format etcd").ok();
    Ok(())
}

fn owned_by_root(world: &World, dir: &str) -> String {
    let args = format!("{dir} ! -type l ( -uid 0 -o -gid 0 )");
    world.run(&mut world.command("find", args.as_str())).ok()
}

#[test]
fn restore_adopts_the_owner_of_the_nearest_directory() {
    let world = World::new();
    require!(prepare(&world));
    world.server("restore saved --data service").ok();
    world.server("restore saved --data service/a/b").ok();
    world.server("restore etcd.db --data service/c").ok();
    assert_eq!(owned_by_root(&world, "service"), "");
}

#[test]
fn recover_keeps_the_owner_and_follows_no_link() {
    let world = World::new();
    require!(prepare(&world));
    let data = world.path("service/data");
    fs::rename(world.data("n1"), &data).unwrap();
    let mut chown = world.command("chown", "-R --reference=service service");
    world.run(&mut chown).ok();
    fs::remove_file(data.join("LOCK")).unwrap();
    symlink(world.path("saved"), data.join("store/link")).unwrap();
    let parent = world.server("recover --data service --yes");
    parent.stderr_has(&format!("such as {}", data.display()));
    for flag in ["--dry-run", "--yes"] {
        let args = format!("recover --data service/data {flag}");
        world.server(args.as_str()).ok();
        assert_eq!(owned_by_root(&world, "service"), "", "{flag}");
    }
    assert_eq!(fs::metadata(world.path("saved")).unwrap().uid(), 0);
}

#[test]
fn recover_returns_a_removed_members_keys_to_the_owner() {
    let world = World::new();
    require!(chown(
        world.file("owner", b""),
        Some(SERVICE),
        Some(SERVICE)
    ));
    let mut nodes = world.secure_cluster();
    world.server("remove n3 --yes").ok();
    nodes[2].wait_exit();
    drop(nodes);
    let mut chown = world.command("chown", "-R --reference=owner data-n3");
    world.run(&mut chown).ok();
    assert!(world.path("data-n3/tls/REMOVED").exists());
    let records = || {
        world
            .run(&mut world.command("find", "data-n3 -name removed-*"))
            .stdout
    };
    assert_ne!(records(), "");
    world.server("recover --data data-n3 --yes").ok();
    assert_eq!(records(), "");
    assert_eq!(owned_by_root(&world, "data-n3"), "");
}

#[test]
fn start_in_another_users_directory_names_the_remedy() {
    require!(probe("setpriv --bounding-set=-all true"));
    let world = World::new();
    require!(prepare(&world));
    world.server("restore saved --data service/data").ok();
    // Without capabilities, root is like any other user.
    let mut command = world.command("setpriv", "--bounding-set=-all --inh-caps=-all");
    command.arg(server_binary()).arg("start");
    command.args(["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0"]);
    let output = world.run(command.args(["--data", "service/data"]));
    output.failed(6, "data_unusable").stderr_has("chown -R 0 ");
}
