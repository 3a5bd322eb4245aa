//! An export replaces no file with one that it cannot render, or that its check rejects.

use std::fs;

use hstore_harness::world::{Signal, World, assert_contains, files_under, wait_for};

use crate::key_files::read;

#[test]
fn last_good_file_stays_until_the_next_good_change() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/pool", "10");
    world.file(
        "t.j2",
        b"pool={{ get('app/pool') }} hosts={{ scan('web/') | length }}\n",
    );
    let mut command =
        node.cli_command("export app/ web/ --template t.j2 --file out.conf --watch --check");
    command.args([
        "! grep bad \"$HSTORE_STAGED\"",
        "--",
        "sh",
        "-c",
        "cat out.conf >> loaded",
    ]);
    let mut export = world.spawn("export", &mut command);
    wait_for("the first reload", || {
        read(&world, "loaded") == "pool=10 hosts=0\n"
    });
    node.put("app/pool", "bad");
    export.await_output("the check failed");
    node.cli("delete app/pool").ok();
    export.await_output("app/pool does not exist");
    assert_eq!(read(&world, "out.conf"), "pool=10 hosts=0\n");
    node.put("web/a", "up");
    node.put("app/pool", "20");
    wait_for("the second reload", || {
        read(&world, "loaded") == "pool=10 hosts=0\npool=20 hosts=1\n"
    });
    fs::remove_file(world.path("out.conf")).unwrap();
    wait_for("the file is restored", || world.path("out.conf").exists());
    export.signal(Signal::HUP).unwrap();
    assert_eq!(export.await_exit(), 130);
}

#[test]
fn check_sees_the_whole_next_directory() {
    let world = World::new();
    let node = world.start("n1", "");
    for key in ["app/kept", "app/old", "app/sub/new"] {
        node.put(key, "1");
    }
    node.cli("export app/ --dir out").ok();
    node.cli("delete app/old").ok();
    node.put("app/sub/new", "2");
    let export = |script: &str| {
        world.run(
            node.cli_command("export app/ --dir out --check")
                .arg(script),
        )
    };
    let rejected = export("cd \"$HSTORE_STAGED\" && grep -r . | sort; false");
    rejected
        .failed(2, "the check failed")
        .stderr_has("kept:1\nsub/new:2\n");
    assert_eq!(
        [read(&world, "out/old"), read(&world, "out/sub/new")],
        ["1", "1"]
    );
    export("true").failed(2, "HSTORE_STAGED");
    export("test ! -e \"$HSTORE_STAGED/old\"").ok();
    assert_eq!(
        [read(&world, "out/old"), read(&world, "out/sub/new")],
        ["", "2"]
    );
    let files = files_under(&world.path("out"));
    assert_eq!(files.iter().filter(|it| it.ends_with("kept")).count(), 1);
}

#[test]
fn stripped_prefixes_overlay_each_other() {
    let world = World::new();
    let node = world.start("n1", "");
    for (key, value) in [("base/a", "1"), ("base/b", "1"), ("prod/b", "2")] {
        node.put(key, value);
    }
    let export = |template: &str, args: &str| {
        world.file("t", template.as_bytes());
        node.cli(format!(
            "export base/ prod/ --strip-prefix --template t {args}"
        ))
    };
    assert_eq!(export("{{ get('a') }}{{ get('b') }}", "").ok(), "12");
    export("{{ get('base/a', 0) }}", "").failed(2, "still has its prefix");
    export("", "--file ./t").failed(2, "replace the template");
}

#[test]
fn hung_reload_is_reported() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut export = node.spawn_cli("export", "export app/ --dir out --watch -- sleep 600");
    export.await_output("no file is updated until it ends");
}

#[test]
fn environment_file_maps_names() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/db/host", "db1");
    node.cli("export app/ --strip-prefix --file app.env").ok();
    node.cli("export typo/ --file app.env")
        .failed(2, "--allow-empty");
    node.put("app/db-host", "db2");
    node.cli("export app/ --strip-prefix --file app.env")
        .failed(2, "same variable");
    assert_contains(&read(&world, "app.env"), "\nDB_HOST='db1'\n");
}

#[test]
fn diff_compares_two_prefixes() {
    let world = World::new();
    let node = world.start("n1", "");
    for (key, value) in [
        ("a/same", "1"),
        ("a/x", "1\n"),
        ("bb/new", "3\n"),
        ("bb/same", "1"),
        ("bb/x", "2\n"),
    ] {
        node.put(key, value);
    }
    node.cli("diff a bb").failed(3, "--prefix");
    assert_eq!(
        node.cli("diff a/ bb/").ok(),
        "--- /dev/null\n+++ bb/new\trev 6\n@@ -0,0 +1 @@\n+3\n\
         --- a/x\trev 6\n+++ bb/x\trev 6\n@@ -1 +1 @@\n-1\n+2\n"
    );
}
