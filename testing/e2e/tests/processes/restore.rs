//! The history and the users of a cluster that was restored with the shortest command.

use std::fs;

use hstore_harness::world::{
    Node, World, assert_contains, await_archived, enable_backup, files_under, http, http_with,
    until, wait_for,
};

use crate::auth::enable_auth;
use crate::point_in_time::now_us;

/// Restores `app/a`, which was written at revisions 2 to 4. Returns the new cluster's revision too.
fn restore_three_writes(world: &World) -> (Node, i64) {
    let node = world.start("n1", "");
    for value in ["one", "two", "three"] {
        node.put("app/a", value);
    }
    node.cli("snapshot save saved").ok();
    let restored = world.server("restore saved --name r1 --data data-r1 --json");
    let restored = restored.json();
    assert_eq!(restored["source_revision"], 4);
    let least = restored["revision"].as_i64().unwrap();
    let node = world.start("r1", "");
    let first = current_revision(&node);
    assert!(
        1 << 40 < least && least < first && first < 1 << 52,
        "{first}"
    );
    (node, first)
}

fn current_revision(node: &Node) -> i64 {
    until("the node serves", || node.kv().get("app/a").ok());
    let status = node.cli("snapshot save current --force --json").json();
    status["revision"].as_i64().unwrap()
}

#[test]
fn only_the_first_start_skips_revisions() {
    let world = World::new();
    let (mut r1, first) = restore_three_writes(&world);
    r1.kill();
    // The revision is then known only from the initial snapshot.
    fs::remove_dir_all(r1.data.join("store")).unwrap();
    r1.restart();
    assert_eq!(current_revision(&r1), first);
    assert_eq!(r1.get("app/a"), "three");
}

#[test]
fn history_stays_readable_and_skipped_revisions_are_compacted() {
    let world = World::new();
    let (r1, first) = restore_three_writes(&world);
    assert_eq!(r1.put("app/a", "four"), first + 1);
    let r2 = world.join("r2", &r1, "");
    for node in [&r1, &r2] {
        for (revision, value) in [(2, "one"), (4, "three"), (first, "three")] {
            let read = node.cli(format!("get app/a --rev {revision} -o raw"));
            assert_eq!(read.ok(), value);
        }
        for skipped in [5, first - 1] {
            for command in ["get app/a", "get app/ --prefix", "watch app/a"] {
                let output = node.cli(format!("{command} --rev {skipped}"));
                output.failed(1, "compacted");
            }
            let read = node.cli(format!("get app/a --rev {skipped}"));
            read.stderr_has("a restore has skipped the revisions between 4 and");
            for route in ["read", "watch"] {
                let request = format!("GET /{route}/app/a?rev={skipped}");
                assert_eq!(http(&node.address(), &request, "").0, 410);
            }
        }
    }
    for command in ["history app/a", "history app/ --prefix"] {
        let history = r2.cli(command).ok();
        for value in ["one", "two", "three", "four"] {
            assert_contains(&history, value);
        }
    }
    let mut watch = world.spawn("watch", &mut r2.cli_command("watch app/a --rev 3"));
    watch.await_output("four");
    assert_contains(&watch.output(), "two");
    r1.cli("revert app/a --to 2 --yes").ok();
    assert_eq!(r1.get("app/a"), "one");
}

#[test]
fn times_and_dates_of_lost_writes_match_nothing() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("a", "restored");
    node.cli("snapshot save saved").ok();
    node.put("a", "lost");
    let last_modified = |node: &Node| {
        until("the key has a date", || {
            let url = format!("http://{}/read/a", node.address());
            let head = world.run(&mut world.command("curl", &["-si", &url])).ok();
            let mut lines = head.lines();
            lines.find_map(|it| Some(it.strip_prefix("last-modified: ")?.to_owned()))
        })
    };
    let lost_date = last_modified(&node);
    let lost_time = now_us() / 1_000_000;
    world.server("restore saved --name r1 --data data-r1").ok();
    let r1 = world.start("r1", "");
    let status = |request, condition, date: &str| {
        let header = format!("{condition}: {date}");
        http_with(&r1.address(), request, &[&header], "").0
    };
    let date = last_modified(&r1);
    assert_eq!(status("GET /read/a", "if-modified-since", &date), 304);
    assert_eq!(status("GET /read/a", "if-modified-since", &lost_date), 200);
    assert_eq!(
        status("PUT /write/a", "if-unmodified-since", &lost_date),
        412
    );

    let lost = r1.cli(format!("get a --rev @{lost_time}"));
    lost.failed(1, "compacted")
        .stderr_has("restored revision 2");
    let since = r1.cli(format!("get a --rev @{} -o raw", now_us() / 1_000_000));
    assert_eq!(since.ok(), "restored");
}

#[test]
fn prefix_is_exported_from_a_snapshot_of_etcd() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/a", "old");
    node.put("app/a", "new");
    node.cli("snapshot save etcd.db --format etcd").ok();
    let exported = world.server("backup export etcd.db app/ --to-revision 2");
    assert_eq!(exported.json()["value"], "old");
}

#[test]
fn retention_by_count_ignores_skipped_revisions() {
    let world = World::new();
    let (r1, _first) = restore_three_writes(&world);
    r1.put("app/a", "four");
    let retention = ["config", "set", "auto-compaction", "2 revisions"];
    r1.cli(&retention).ok();
    wait_for("the oldest write is compacted", || {
        r1.cli("get app/a --rev 2").code != 0
    });
    assert_eq!(r1.cli("get app/a --rev 3 -o raw").ok(), "two");
}

#[test]
fn bump_of_zero_keeps_the_revisions() {
    let world = World::new();
    drop(restore_three_writes(&world));
    let restore = "restore saved --name r2 --data data-r2 --bump-revision 0";
    world.server(restore).ok();
    assert_eq!(world.start("r2", "").put("app/a", "four"), 5);
}

/// Returns the revision after which `worker` was deleted and `intruder` was added.
fn change_users_after_a_write(world: &World) -> i64 {
    let mut node = world.start("n1", "");
    enable_backup(world, &node);
    enable_auth(&node);
    let run = |args: &str, input| node.cli_with_input(format!("--user root:toor {args}"), input);
    let write = |key| run(&format!("set {key} v --json"), "").json()["revision"].as_i64();
    let good = write("app/a").unwrap();
    write("app/mistake");
    run("user delete worker", "").ok();
    run("user add intruder", "pw\n").ok();
    run("user grant intruder root", "").ok();
    run("role grant app read secrets/ --prefix", "").ok();
    await_archived(world, write("app/b").unwrap());
    node.kill();
    good
}

#[test]
fn changed_users_need_a_choice() {
    let world = World::new();
    let good = change_users_after_a_write(&world);
    let restore = |name: &str, flags: &str| {
        let target = format!("--name {name} --data data-{name}");
        world.server(format!("restore archive {target} {flags}"))
    };
    restore("r1", &format!("--to-revision {good}"))
        .failed(2, "invalid_argument")
        .stderr_has("user worker was deleted")
        .stderr_has("user intruder gained the role root")
        .stderr_has("role app gained read access to the prefix secrets/")
        .stderr_has("--users latest");
    assert!(!world.data("r1").exists());

    for (choice, admitted, refused) in [
        ("then", "worker:secret", "intruder:pw"),
        ("latest", "intruder:pw", "worker:secret"),
    ] {
        restore(choice, &format!("--to-revision {good} --users {choice}")).ok();
        let node = world.start(choice, "");
        let get = |user, key| node.cli(format!("--user {user} get {key}"));
        get(admitted, "app/a").ok();
        get(admitted, "app/mistake").failed(3, "key_not_found");
        get(refused, "app/a").failed(6, "auth_failed");
    }
    // Writes alone followed this point.
    restore("r2", &format!("--to-revision {}", good + 1)).ok();
}

#[test]
fn unreadable_later_log_still_offers_the_users_of_then() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    let good = node.put("a", "1");
    // A restore to a revision reads on until the next write.
    await_archived(&world, node.put("a", "2"));
    await_archived(&world, node.put("a", "3"));
    node.kill();
    let mut log = files_under(&world.path("archive"));
    log.retain(|it| it.parent().unwrap().ends_with("log"));
    fs::write(log.iter().max().unwrap(), "damaged").unwrap();

    let restore = format!("restore archive --name r1 --data data-r1 --to-revision {good}");
    for flags in ["", "--users latest"] {
        let output = world.server(format!("{restore} {flags}"));
        assert_ne!(output.code, 0);
        output
            .stderr_has("cannot tell whether users or roles changed")
            .stderr_has("--users then");
    }
    world.server(format!("{restore} --users then")).ok();
    assert_eq!(world.start("r1", "").get("a"), "1");
}

#[test]
fn deletion_in_a_successor_needs_a_choice_too() {
    let world = World::new();
    let good = change_users_after_a_write(&world);
    let restore = format!("restore archive --to-revision {good}");
    let first = format!("{restore} --users latest --name r1 --data data-r1");
    world.server(first).ok();
    let mut r1 = world.start("r1", "");
    let run = |args: &str| r1.cli(format!("--user root:toor {args}")).ok();
    run("user delete intruder");
    run(&format!(
        "config set backup {}",
        world.path("archive").display()
    ));
    wait_for("the successor has a backup", || {
        let listed = world.server("backup list archive --json").json();
        let clusters = listed["clusters"].as_array().unwrap().iter();
        clusters.filter(|it| it["ranges"][0].is_object()).count() == 2
    });
    r1.kill();
    let second = format!("{restore} --users latest --name r2 --data data-r2");
    world.server(second).ok();
    let r2 = world.start("r2", "");
    r2.cli("--user intruder:pw get app/a")
        .failed(6, "auth_failed");
}

#[test]
fn protection_from_after_the_point_is_kept() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_backup(&world, &node);
    let good = node.put("a", "1");
    node.put("a", "2");
    node.cli("config set audit-read-prefixes secrets/").ok();
    await_archived(&world, node.put("a", "3"));
    node.kill();
    let restore = format!("restore archive --name r1 --data data-r1 --to-revision {good}");
    world
        .server(restore)
        .stderr_has("kept    audit-read-prefixes");
    let setting = world.start("r1", "").cli("config get audit-read-prefixes");
    assert_contains(&setting.ok(), "secrets/");
}
