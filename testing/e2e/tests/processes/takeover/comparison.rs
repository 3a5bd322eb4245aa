//! A takeover compares the data of etcd's members.

use super::*;

/// Renames a key in the database of a stopped member, which has no checksums.
fn rename_key(world: &World, name: &str, from: &[u8], to: &[u8]) {
    let path = world.data(name).join("member/snap/db");
    let mut bytes = fs::read(&path).unwrap();
    assert!(bytes.windows(6).any(|it| it == from));
    while let Some(at) = bytes.windows(6).position(|it| it == from) {
        bytes[at..at + 6].copy_from_slice(to);
    }
    fs::write(path, bytes).unwrap();
}

#[test]
fn diverged_member_is_left_out_and_reported_until_its_files_are_moved() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, c]) = start_with_marker(&world, &program);
    drop(a);
    let mut a = cluster.start("a");
    put(&world, "a", "k");
    drop(b);
    rename_key(&world, "b", b"marker", b"broken");
    let mut b = cluster.start("b");
    a.await_output("b and a majority of the voters disagree");
    assert!(!is_fenced(&world, "a") && !is_fenced(&world, "b"));
    drop(c);
    let _c = cluster.start("c");
    assert_one_cluster_with(&world, "marker");
    b.await_output("differed from the cluster's");
    let is_reported = || {
        world
            .cli(format!("-h {} doctor", client(&world, "a")))
            .stdout
            .contains("data on b differed")
    };
    wait_for("doctor reports it", is_reported);
    fs::remove_dir_all(world.data("b").join("before-hstore")).unwrap();
    wait_for("the finding ends", || !is_reported());
}

#[test]
fn recent_writes_are_compared_without_a_hash() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, _c]) = start_with_marker(&world, &program);
    drop(a);
    let mut a = cluster.start("a");
    for key in ["recent", "x1", "x2"] {
        put(&world, "a", key);
    }
    cluster.etcdctl("b", "del x --prefix");
    cluster.etcdctl("b", "compact 2 --physical");
    for name in ["b", "c"] {
        put(&world, name, "k");
    }
    drop(b);
    rename_key(&world, "b", b"recent", b"broken");
    let b = cluster.start("b");
    a.await_output("disagree about etcd's data");
    assert!(!is_fenced(&world, "a") && !is_fenced(&world, "b"));
    drop(b);
    rename_key(&world, "b", b"broken", b"recent");
    let mut b = cluster.start("b");
    b.await_output("etcd confirmed the recent writes");
    await_value(&world, "a", "recent");
}

#[test]
fn running_etcd_and_late_member_are_compared_after_a_compaction() {
    require!(probe(ETCDCTL));
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, c]) = start_with_marker(&world, &program);
    drop(a);
    let mut a = cluster.start("a");
    put(&world, "a", "k");
    let mut kv = Kv::connect(&client(&world, "b"));
    let revision = until("a write succeeds", || kv.put("k", "v").ok());
    cluster.etcdctl("b", &format!("compact {revision} --physical"));
    for name in ["b", "c"] {
        put(&world, name, "k");
    }
    drop(b);
    rename_key(&world, "b", b"marker", b"broken");
    let b = cluster.start("b");
    a.await_output("disagree about etcd's data; if replacing");
    assert!(!is_fenced(&world, "a") && !is_fenced(&world, "b"));
    drop(b);
    drop(c);
    rename_key(&world, "b", b"broken", b"marker");
    let _b = cluster.start("b");
    a.await_output("recent enough to confirm the data of b");
    let c = cluster.start_etcd(&program, "c");
    put(&world, "a", "k");
    drop(c);
    rename_key(&world, "c", b"marker", b"broken");
    let _c = cluster.start("c");
    a.await_output("data on c differed");
    await_value(&world, "c", "marker");
}

#[test]
fn erasure_is_partial_while_a_member_runs_etcd() {
    let program = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let (cluster, [a, b, c]) = start_with_marker(&world, &program);
    drop(a);
    let _a = cluster.start("a");
    put(&world, "a", "k");
    drop(b);
    let _b = cluster.start("b");
    let host = client(&world, "a");
    wait_for("a and b have taken over", || {
        let status = world.cli(format!("-h {host} status")).stdout;
        status.contains("joining; 3 voters; still on etcd: c")
    });
    let erase = |names: &[&str]| {
        for name in names {
            let _not_yet = fs::remove_dir_all(world.data(name).join("before-hstore"));
        }
        world.cli(format!("-h {host} compact --erase"))
    };
    let output = erase(&["a", "b"]);
    output.failed(8, "partial");
    assert!(output.stdout.contains("still runs etcd"), "{output:?}");

    drop(c);
    let _c = cluster.start("c");
    assert_one_cluster_with(&world, "marker");
    wait_for("the erasure succeeds", || erase(&["a", "b", "c"]).code == 0);
}
