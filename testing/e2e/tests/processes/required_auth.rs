//! Nodes that require authentication, and restores that set root's password.

use hstore_harness::world::*;

const REQUIRED: &str = "--root-password-file root.txt";

fn anonymous_read(node: &Node) -> u16 {
    http(&node.address(), "GET /read/k", "").0
}

#[test]
fn existing_data_stays_closed_until_the_password_file_exists() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.put("k", "private");
    node.stop();
    let node = world.start("n1", REQUIRED);
    assert_contains(&node.output(), "cannot read root.txt");
    let address = node.address();
    for request in ["GET /read/k", "PUT /write/k", "GET /readyz", "GET /health"] {
        let (status, body) = http(&address, request, "");
        assert_eq!(status, 503, "{request}: {body}");
        assert_contains(&body, "requires authentication");
    }
    assert_eq!(http(&address, "GET /livez", "").0, 200);
    node.kv().get_serializable("k").unwrap_err();
    node.kv().put("k", "changed").unwrap_err();
    node.cli("--timeout 1s user add intruder --no-password")
        .stderr_has("requires authentication");

    world.file("root.txt", b"first\n");
    until("the node is ready", || {
        (http(&address, "GET /readyz", "").0 == 200).then_some(())
    });
    assert_eq!(anonymous_read(&node), 401);
    assert_eq!(node.cli("--user root:first get k").ok(), "private\n");
    assert_eq!(node.cli("--user root:first user list").ok(), "root\n");
    node.cli("--user root:first auth disable")
        .stderr_has("requires authentication");
}

#[test]
fn password_file_is_used_only_once() {
    let world = World::new();
    let file = world.file("root.txt", b"first");
    let mut node = world.start("n1", REQUIRED);
    node.cli_with_input("--user root:first user password root", "second")
        .ok();
    node.stop();
    node.restart();
    node.cli("--user root:first status")
        .failed(6, "auth_failed");
    std::fs::remove_file(file).unwrap();
    node.stop();
    node.restart();
    node.cli("--user root:second status").ok();
}

#[test]
fn authentication_is_not_enabled_while_root_could_not_log_in() {
    let world = World::new();
    let node = world.start("n1", "--require-auth");
    assert_contains(&node.output(), "root has no way to log in");
    assert_eq!(node.cli("-o raw auth status").ok(), "false\n");
    assert_eq!(anonymous_read(&node), 503);
}

#[test]
fn members_form_a_cluster_and_never_serve_an_anonymous_client() {
    let world = World::new();
    world.file("root.txt", b"first");
    let names = ["n1", "n2", "n3"];
    let seeds = names.map(|name| world.addresses(name).client.to_string());
    let start = format!(
        "start --bootstrap-expect 3 --seeds {} {REQUIRED}",
        seeds.join(",")
    );
    let _nodes = names.map(|name| world.launch(name, start.as_str()));
    until("every member asks for credentials", || {
        let refused = seeds.iter().filter(|seed| {
            let error = Kv::connect(seed).get_serializable("k").unwrap_err();
            error.message().contains("user name is empty")
        });
        (refused.count() == names.len()).then_some(())
    });
    world
        .cli(format!("-h {} --user root:first set k v", seeds[2]))
        .ok();
}

#[test]
fn member_enables_authentication_again_after_another_has_disabled_it() {
    let world = World::new();
    world.file("root.txt", b"first");
    let open = world.start("n1", "");
    let closed = world
        .launch(
            "n2",
            format!(
                "join --join-peers --seeds {} {REQUIRED}",
                world.addresses("n1").peer
            ),
        )
        .ready();
    open.cli_with_input("--user root:first user password root", "second")
        .ok();
    open.cli("--user root:second auth disable").ok();
    until("authentication is enabled again", || {
        assert_ne!(anonymous_read(&closed), 200);
        (anonymous_read(&open) == 401).then_some(())
    });
    open.cli("--user root:second set k v").ok();
    let changes = std::fs::read_to_string(closed.data.join("audit/changes.log")).unwrap();
    assert_contains(&changes, "Auth/AuthEnable");
}

#[test]
fn doctor_reports_the_member_that_admits_anonymous_clients() {
    let world = World::new();
    let open = world.start("n1", "");
    assert!(!open.cli("doctor").stdout.contains("anonymous_access"));
    let join = format!(
        "join --replica --join-peers --seeds {} --require-auth",
        world.addresses("n1").peer
    );
    let _closed = world.launch("n2", join).ready();
    let report = open.cli("--timeout 2s doctor").stdout;
    assert_contains(&report, "problem[anonymous_access]");
    assert_contains(&report, "anyone who reaches n1 has full access");
}

#[test]
fn restore_gives_root_a_password() {
    let world = World::new();
    let mut node = world.start("n1", "--tls");
    node.cli("set k v").ok();
    node.cli("snapshot save saved.snap").ok();
    node.cli("snapshot save etcd.db --format etcd --disable-auth")
        .ok();
    node.stop();
    world.file("root.txt", b"new\n");
    world.file("empty.txt", b"\n");
    let restore = |source: &str, name: &str, flags: &str| {
        let data = world.data(name);
        world.server(format!(
            "restore {source} --name {name} --data {} {flags}",
            data.display()
        ))
    };
    restore("saved.snap", "a", "--root-password-file empty.txt").stderr_has("is empty");
    assert!(!world.data("a").exists());
    restore("saved.snap", "a", REQUIRED).stderr_has("has the new password");
    restore("saved.snap", "b", "").stderr_has("root has no password");
    restore("etcd.db", "c", REQUIRED).stderr_has("authentication is disabled");
    for (name, flags) in [("a", ""), ("b", REQUIRED), ("c", "--require-auth")] {
        let node = world.start(name, flags);
        assert_eq!(node.cli("--user root:new get k").ok(), "v\n", "{name}");
        assert_eq!(anonymous_read(&node), 401, "{name}");
    }
}

#[test]
fn cluster_that_needs_a_login_is_not_overlooked_beside_an_open_one() {
    let world = World::new();
    world.file("root.txt", b"secret\n");
    let _locked = world.start("a1", &format!("--cluster locked {REQUIRED}"));
    let _open = world.start("b1", "--cluster open");

    let nodes = world.server("list --json").json()["nodes"].clone();
    assert_eq!(nodes[0]["name"], "a1", "{nodes}");
    assert_eq!(nodes[0]["health"], "needs login");
    assert_eq!(nodes[1]["name"], "b1");
    world
        .server("list --cluster locked")
        .failed(6, "user_empty");
    let set = "config set rollback-window 8d";
    world.server(set).stderr_has("several_clusters");
    world.server(format!("{set} --cluster open")).ok();

    let list = "list --cluster locked --password-file root.txt";
    let mut command = world.command(server_binary(), list);
    assert_contains(&world.run(command.env("HSTORE_USER", "root")).ok(), "a1");
    world.server(list).failed(2, "needs --user");
}
