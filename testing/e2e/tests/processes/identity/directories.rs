//! What a data directory and the flags allow a node to become.

use std::fs;

use super::*;

fn set_aside(world: &World) -> usize {
    let files = files_under(&world.data("a")).into_iter();
    files
        .filter(|it| it.to_str().unwrap().contains("before-reset-") && it.ends_with("wal/identity"))
        .count()
}

fn run_once(world: &World, expected: &str, value: &'static str) {
    let mut node = launch(world, "a", &["a"], "");
    node.await_output("cluster id");
    assert_eq!(get(world, "a"), expected);
    put(world, "a", value);
    node.await_stop();
}

#[test]
fn deleting_member_resets_only_a_node_that_wrote_it() {
    let world = World::new();
    let path = |name| world.data("a").join(name);
    run_once(&world, "", "first");
    // The directory of an earlier release has neither.
    fs::remove_dir_all(path("member")).unwrap();
    fs::remove_file(path("member-written")).unwrap();
    run_once(&world, "first", "second");
    fs::rename(path("member"), path("member.bak")).unwrap();
    world
        .server("start --data data-a")
        .stderr_has("was deleted or replaced");
    run_once(&world, "", "third");
    // A reset was interrupted.
    fs::remove_file(path("member/wal")).unwrap();
    fs::create_dir(path("reset.tmp")).unwrap();
    fs::rename(path("identity"), path("reset.tmp/identity")).unwrap();
    run_once(&world, "", "fourth");
    assert_eq!(set_aside(&world), 2);

    fs::create_dir(world.data("b")).unwrap();
    fs::rename(path("member"), world.data("b").join("member")).unwrap();
    launch(&world, "b", &["b"], "").await_output("has none of hstore's data");

    fs::rename(path("member.bak"), path("member")).unwrap();
    let mut refused = launch(&world, "a", &["a"], "");
    assert_ne!(refused.await_exit(), 0);
    let log = refused.output();
    let kept = log
        .split_once("its data is in ")
        .unwrap()
        .1
        .split(';')
        .next()
        .unwrap();
    fs::rename(kept, world.path("kept")).unwrap();
    fs::remove_dir_all(world.data("a")).unwrap();
    fs::rename(world.path("kept"), world.data("a")).unwrap();
    run_once(&world, "second", "fifth");
}

#[test]
fn etcd_is_kept_out_and_its_restore_is_adopted() {
    require!(probe(ETCD));
    require!(probe(ETCDCTL));
    let world = World::new();
    let source = Etcd::start(&world, "source");
    source.kv().put("k", "restored").unwrap();
    world
        .etcdctl(&client(&world, "source"), "snapshot save saved.db")
        .ok();
    run_once(&world, "", "current");
    world.server("restore saved.db --data-dir data-b").ok();
    for name in ["a", "b"] {
        let mut real = world.command("etcd", "");
        real.args(etcd(&world, name, "http", "").get_args());
        let mut refused = world.spawn("etcd", &mut real);
        assert_ne!(refused.await_exit(), 0);
        assert_contains(&refused.output(), "invalid datadir");
    }
    run_once(&world, "current", "current");

    let tool = if probe("etcdutl version").is_ok() {
        "etcdutl"
    } else {
        "etcdctl"
    };
    for round in 1..=2 {
        let restore = format!("snapshot restore saved.db --data-dir r{round}");
        world.run(&mut world.command(tool, restore)).ok();
        let member = world.data("a").join("member");
        fs::remove_dir_all(&member).unwrap();
        fs::rename(world.path(&format!("r{round}/member")), member).unwrap();
        run_once(&world, "restored", "later");
        assert_eq!(set_aside(&world), round);
    }
    run_once(&world, "later", "later");
}

#[test]
fn another_token_joins_only_after_member_add() {
    let world = World::new();
    let all = ["a", "b", "c"];
    let [_a, _b, c] =
        all.map(|name| launch(&world, name, &all, "--initial-cluster-token production"));
    await_voters(&world, &all);
    put(&world, "a", "production");
    drop(c);
    let start_empty = |members: &[&str], flags: &str| {
        fs::remove_dir_all(world.data("c")).unwrap();
        launch(
            &world,
            "c",
            members,
            &format!("--initial-cluster-token {flags}"),
        )
    };
    let scratch = start_empty(&["c"], "scratch");
    put(&world, "c", "scratch");
    assert_eq!(get(&world, "a"), "production");
    drop(scratch);
    start_empty(&all, "scratch --initial-cluster-state existing")
        .await_output("correct --initial-cluster or");
    let renamed = format!(
        "production --name d --initial-cluster a=http://{},d=http://{}",
        world.addresses("a").peer,
        world.addresses("c").peer
    );
    start_empty(&all, &renamed).await_output("member c has this node's peer URL");
    let _c = start_empty(&all, "production --initial-cluster-state existing");
    assert_eq!(get(&world, "c"), "production");

    let all = ["a", "b", "c", "d"];
    let request = format!(
        r#"{{"peerURLs":["http://{}"],"isLearner":true}}"#,
        world.addresses("d").peer
    );
    let client = crate::etcd_mode::client(&world, "a");
    wait_for("d is added", || {
        hstore_harness::world::http(&client, "POST /v3/cluster/member/add", &request).0 == 200
    });
    launch(&world, "d", &all, "--initial-cluster-token scratch")
        .await_output("correct --initial-cluster or");
    launch(
        &world,
        "d",
        &all,
        "--initial-cluster-token scratch --initial-cluster-state existing",
    )
    .await_output("cluster id");
}

#[test]
fn every_member_of_a_recovered_cluster_removes_the_old_site_for_good() {
    let world = World::new();
    let mut old = world.start("old", "");
    let [mut first, mut second] =
        ["first", "second"].map(|name| world.join(name, &old, "--replica"));
    first.put("k", "old");
    old.kill();
    first.stop();
    second.stop();
    world.server("recover --data data-first --yes").ok();
    let mut first = world.start("first", "");
    fs::remove_dir_all(&second.data).unwrap();
    let mut second = world.join("second", &first, "");
    wait_for("the predecessor is in the log", || {
        first.output().contains("recorded the predecessors")
    });
    second.put("k", "new");
    // Only the member that joined later is left to tell.
    first.kill();
    assert_contains(
        &world.launch("old", "start").wait_exit().1,
        "was removed from the cluster",
    );
    second.kill();
    let (code, output) = world.launch("old", "start").wait_exit();
    assert!(code != 0 && output.contains("node_removed"), "{output}");
}
