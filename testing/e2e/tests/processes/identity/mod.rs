//! Addresses and names are labels: they are shared, reused and changed.

mod directories;
mod targets;
mod urls;

use hstore_harness::world::*;

use crate::etcd_mode::{client, etcd};

/// Starts a member of a new cluster of `members`. `flags` take precedence.
fn launch(world: &World, name: &str, members: &[&str], flags: &str) -> Process {
    let entry = |name: &&str| format!("{name}=http://{}", world.addresses(name).peer);
    let list: Vec<_> = members.iter().map(entry).collect();
    let peer = world.addresses(name).peer;
    let own = format!(
        "--name {name} --initial-advertise-peer-urls http://{peer} --initial-cluster {}",
        list.join(",")
    );
    world.spawn(
        name,
        etcd(world, name, "http", &own).args(flags.split_whitespace()),
    )
}

fn kv(world: &World, name: &str) -> Kv {
    Kv::connect(&client(world, name))
}

fn put(world: &World, name: &str, value: &'static str) {
    until("a write", || kv(world, name).put("k", value).ok());
}

fn get(world: &World, name: &str) -> String {
    let value = until("a read", || kv(world, name).get("k").ok());
    String::from_utf8(value.unwrap_or_default().into()).unwrap()
}

/// Waits until `a` lists exactly these voters, in any order.
fn await_voters(world: &World, names: &[&str]) {
    wait_for("the members vote", || {
        let list = kv(world, "a").members().unwrap_or_default();
        list.len() == names.len()
            && names
                .iter()
                .all(|name| list.iter().any(|it| it.name == *name && !it.is_learner))
    });
}
