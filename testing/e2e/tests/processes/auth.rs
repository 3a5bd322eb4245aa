//! Authentication and permissions for `hstore-cli`, `hstore-server`, `etcdctl` and joining nodes.

use std::process::Command;
use std::time::Duration;

use futures::stream;
use hstore_harness::world::{
    ETCDCTL, Node, World, assert_code, assert_contains, authenticate, endpoint, host_list, probe,
    require, server_binary, until, wait_for,
};
use hstore_links::{LinkFault, Proxy, between};
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::runtime::Runtime;
use tonic::{Code, Request};

/// Makes `command` run as `user`, which is `name:password` or empty for none.
fn as_user(mut command: Command, user: &str) -> Command {
    command.envs((!user.is_empty()).then_some(("HSTORE_USER", user)));
    command
}

/// Creates `root` and a `worker` with full access to the prefix `app/`, and enables authentication.
pub(crate) fn enable_auth(node: &Node) {
    let run = |args: &str, input: &str| node.cli_with_input(args, input).ok();
    run("user add root", "toor\n");
    run("user grant root root", "");
    run("role add app", "");
    run("role grant app both app/ --prefix", "");
    run("user add worker", "secret\n");
    run("user grant worker app", "");
    assert_eq!(run("auth enable", ""), "OK\n");
}

#[test]
fn concurrent_applies_of_one_file_all_succeed() {
    let world = World::new();
    let node = world.start("n1", "");
    let users: Vec<_> = (0..30)
        .map(|it| format!(r#""u{it}": {{"roles": ["web"]}}"#))
        .collect();
    let file = format!(
        r#"{{"roles": {{"web": []}}, "users": {{{}}}}}"#,
        users.join(",")
    );
    world.file("users", file.as_bytes());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| node.cli("auth apply users").ok());
        }
    });
    assert_contains(&node.cli("user show u29").ok(), "web");
}

#[test]
fn apply_changes_only_what_differs_from_the_file() {
    let world = World::new();
    let node = world.start("n1", "--password-hash bcrypt --bcrypt-cost 4");
    enable_auth(&node);
    let apply = |password: &str, permission: &str, user: &str| {
        let users = format!(r#""root": {{"password_file": "root"}}, {user}"#);
        let roles =
            format!(r#""all": [{{"access": "read", "prefix": ""}}], "web": [{permission}]"#);
        world.file(
            "users",
            format!(r#"{{"roles": {{{roles}}}, "users": {{{users}}}}}"#).as_bytes(),
        );
        node.cli(format!("--user root:{password} auth apply users"))
    };
    let first = r#"{"access": "both", "prefix": "a/"}"#;
    let second = r#"{"access": "both", "key": "b"}"#;
    let web = r#""web": {"roles": ["web"], "password_file": "web"}"#;
    world.file("root", b"new\n");
    world.file("web", b"one");
    apply("toor", first, web).ok();
    node.cli("--user web:one set a/1 1").ok();

    let before = node.cli("auth status").stdout;
    apply("new", first, web).ok();
    apply("new", second, r#""web": {"roles": ["wbe"]}"#).failed(2, "add it to `roles`");
    apply("new", &format!("{second}, {second}"), web).failed(2, "twice");
    apply("new", r#"{"access": "both"}"#, web).failed(2, "`key` or `prefix`");
    apply("new", second, &format!("{web}, {web}")).failed(2, "listed twice");
    for empty in [b"{}", b"[]"] {
        world.file("users", empty);
        node.cli("--user root:new auth apply users")
            .failed(2, "expected JSON");
    }
    world.file("web", b"\n");
    apply("new", second, web).failed(2, "is empty");
    assert_eq!(node.cli("auth status").stdout, before);

    world.file("web", b"two");
    node.cli("--user root:new user grant web all").ok();
    apply("new", second, web).ok();
    node.cli("--user web:one get b").failed(6, "auth_failed");
    node.cli("--user web:two set b 1").ok();
    node.cli("--user web:two get a/1")
        .failed(6, "permission_denied");

    apply("new", second, r#""other": {"roles": ["hstore:backup"]}"#)
        .stderr_has("deleted the user web");
    assert_eq!(
        node.cli("--user root:new user list").ok(),
        "other\nroot\nworker\n"
    );
    apply("new", second, r#""other": {"password_file": "web"}"#).ok();
    node.cli("--user other:two user show other").ok();
}

#[test]
fn denial_names_the_permission_and_a_star_grants_no_range() {
    let world = World::new();
    let node = world.start("n1", "");
    enable_auth(&node);
    node.cli("--user root:toor role grant app both x/*")
        .stderr_has("grant `x/ --prefix`");
    world.file("pairs", b"a=1\n");
    let cases = [
        ("get x/a", "read permission on the key x/a"),
        ("set x/a 1", "write permission on the key x/a"),
        ("incr x/a", "read and write permission on the key x/a"),
        ("keys x/*", "read permission on the prefix x/"),
        ("watch x/a", "read permission on the key x/a"),
        ("export", "read permission on all keys"),
        ("import pairs", "write permission on the key a"),
        (
            "txn 'if exists a' 'then set b 1'",
            "read permission on the key a, write permission on the key b",
        ),
        ("user list", "the root role"),
    ];
    let script = cases.map(|(command, _)| command).join("\n");
    let output = node.cli_with_input("--user worker:secret --keep-going", &script);
    for (line, (_, needs)) in (1..).zip(cases) {
        assert_contains(
            &output.stderr,
            &format!("line {line}: error[permission_denied]: this needs {needs}"),
        );
    }
}

#[test]
fn admin_commands_require_authentication() {
    let world = World::new();
    let first = world.start("n1", "--cluster guarded");
    enable_auth(&first);
    let manage = |user: &str, args: &str| {
        world.run(&mut as_user(world.command(server_binary(), args), user))
    };
    let address = first.address();
    let status = format!("status {address}");
    manage("", &status).failed(6, "user_empty");
    manage("worker:secret", &status).ok();
    manage("worker:wrong", &status).failed(6, "auth_failed");
    manage("root:toor", &status).ok();
    // Nodes that reject the caller cause an authentication error, not "no nodes found".
    manage("", "list").failed(6, "user_empty");
    manage("worker:secret", "list").ok();
    manage("", "join").failed(6, "user_empty");
    manage("", "start").failed(6, "user_empty");
    // An unauthenticated caller cannot create a second cluster with the same name either.
    let again = "start --cluster guarded";
    manage("", again).failed(4, "conflict");
    // With seeds it would join, which the cluster refuses too.
    let mut elsewhere = world.command(server_binary(), again);
    elsewhere.env("HSTORE_RUNTIME_DIR", world.path("elsewhere"));
    let elsewhere = elsewhere.args(["--seeds", &address, "--data", "refused"]);
    let refused = world.run(elsewhere);
    refused.failed(6, "auth_failed").stderr_has("--user root");
    // With `--user`, the password comes from a file or the environment, never from an argument.
    world.file("secret", b"toor\n");
    let as_root = "--user root --password-file secret";
    world.server(format!("{as_root} {status}")).ok();
    let second = world.join("n2", &first, as_root);
    world
        .server(format!("{as_root} status {}", second.address()))
        .ok();
    manage("", &format!("--user root status {address}")).failed(2, "invalid_argument");
    manage("", &format!("--user root:toor status {address}")).failed(2, "invalid_argument");
    // The owner of the process can stop it with a signal, without cluster credentials.
    manage("", "stop n1").ok();
}

#[test]
fn etcdctl_requests_are_authenticated_and_authorized() {
    require!(probe(ETCDCTL));
    let world = World::new();
    let nodes = world.cluster(3, "");
    let run = |args: &str| world.etcdctl(&host_list(&nodes), args);
    run("user add root:toor").ok();
    run("user grant-role root root").ok();
    run("role add app").ok();
    run("role grant-permission app --prefix=true readwrite app/").ok();
    run("user add worker:secret").ok();
    run("user grant-role worker app").ok();
    run("auth enable").ok();
    let worker = "--user=worker:secret";
    wait_for("all nodes require authentication", || {
        (0..6).all(|_| run("get app/a").code != 0)
    });
    let anonymous = run("get app/a");
    anonymous.stderr_has("etcdserver: user name is empty");
    assert_eq!(run(&format!("{worker} put app/a 1")).ok(), "OK\n");
    assert_eq!(run(&format!("{worker} get app/a")).ok(), "app/a\n1\n");
    run(&format!("{worker} put other 1")).stderr_has("etcdserver: permission denied");
    run(&format!("{worker} user list")).stderr_has("etcdserver: permission denied");
    run("--user=worker:wrong get app/a")
        .stderr_has("etcdserver: authentication failed, invalid user ID or password");
    let root = "--user=root:toor";
    assert_eq!(run(&format!("{root} user list")).ok(), "root\nworker\n");
    let shown = run(&format!("{root} role get app")).ok();
    assert_contains(&shown, "[app/, app0) (prefix app/)");
    run(&format!("{root} auth disable")).ok();
    assert_eq!(run("put other 1").ok(), "OK\n");
}

#[test]
fn restored_cluster_keeps_users_but_rejects_old_tokens() {
    let world = World::new();
    let mut node = world.start("n1", "");
    enable_auth(&node);
    node.cli("--user worker:secret set app/a 1").ok();
    let old_token = authenticate(&node.address(), "worker", "secret").unwrap();
    let value = node.kv().get_as(&old_token, "app/a").unwrap();
    assert_eq!(value.as_deref(), Some(&b"1"[..]));
    node.cli("--user root:toor snapshot save saved").ok();
    node.stop();

    world
        .server("restore saved --data-dir data-r1 --name r1")
        .ok();
    let restored = world.start("r1", "");
    let error = restored.kv().get_as(&old_token, "app/a").unwrap_err();
    assert_code(&error, Code::Unauthenticated, "invalid_auth_token");
    let new_token = authenticate(&restored.address(), "worker", "secret").unwrap();
    let value = restored.kv().get_as(&new_token, "app/a").unwrap();
    assert_eq!(value.as_deref(), Some(&b"1"[..]));
}

#[test]
fn join_requires_root_and_new_node_enforces_permissions() {
    let world = World::new();
    let first = world.start("n1", "");
    enable_auth(&first);
    let address = first.address();
    let join = |name: &str, user: &str| {
        let command = as_user(world.command(server_binary(), ""), user);
        world.launch_with(name, command, format!("join {address}"))
    };
    for (name, user, refusal) in [
        ("nobody", "", "no member was added"),
        ("worker", "worker:secret", "permission_denied"),
        ("wrong", "root:wrong", "auth_failed"),
    ] {
        let (exit, output) = join(name, user).wait_exit();
        assert_eq!(exit, 6, "{name}: {output}");
        assert!(output.contains(refusal), "{name}: {output}");
    }
    let second = join("n2", "root:toor").ready();
    let run = |user: &str, args: &str| world.run(&mut as_user(second.cli_command(args), user));
    let count = || {
        let listed = run("root:toor", "nodes -o json");
        (listed.code == 0).then(|| listed.stdout.matches("\"voter\":true").count())
    };
    until("two voters", || (count()? == 2).then_some(()));
    run("", "get app/a").failed(6, "user_empty");
    run("worker:secret", "set app/a 1").ok();
    run("worker:secret", "set other 1").failed(6, "permission_denied");
}

#[test]
fn token_admits_a_node_that_was_refused_without_one() {
    let world = World::new();
    let first = world.start("n1", "");
    enable_auth(&first);
    let (exit, _output) = world
        .launch("n2", format!("join {}", first.address()))
        .wait_exit();
    assert_eq!(exit, 6);
    let as_root = |args| {
        world.run(&mut as_user(
            world.command(server_binary(), args),
            "root:toor",
        ))
    };
    as_root("tls enable").ok();
    as_root("tls require").ok();
    let created = as_root("token create --json").json();
    world.file("token", created["token"].as_str().unwrap().as_bytes());
    let second = world.launch("n2", "join --token-file token").ready();
    assert_contains(&second.output(), "(joined)");
}

#[test]
fn lagging_follower_admits_a_watch_that_was_just_permitted() {
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let mut proxy = Proxy::new();
    let nodes = world.proxied_cluster(&runtime, &mut proxy, "");
    nodes[0].enable_auth();
    let address = nodes[2].address();
    let token = authenticate(&address, "app", "app").unwrap();
    let is_admitted = |key: &str| {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.to_owned().into(),
            ..WatchCreateRequest::default()
        }));
        let mut request = Request::new(stream::iter([WatchRequest { request_union }]));
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
        runtime.block_on(async {
            let mut client = WatchClient::new(endpoint(&address).connect_lazy());
            let mut responses = client.watch(request).await.unwrap().into_inner();
            !responses.message().await.unwrap().unwrap().canceled
        })
    };
    assert!(!is_admitted("new"));

    let delay = LinkFault::Delay(Duration::from_millis(150));
    proxy.links().add_rule(between(&[3], &[1, 2]), delay);
    nodes[0].cli_as("root", "role grant app read new").ok();
    assert!(is_admitted("new"));
    assert!(!is_admitted("other"));
}

#[test]
fn apply_lists_its_changes_and_previews_them() {
    let world = World::new();
    let node = world.start("n1", "");
    let apply = |prefix: &str, users: &str, flags: &str| {
        let roles = format!(r#""web": [{{"access": "both", "prefix": "{prefix}"}}]"#);
        let text = format!(r#"{{"roles": {{{roles}}}, "users": {{{users}}}}}"#);
        world.file("users", text.as_bytes());
        node.cli(format!("auth apply users {flags}"))
    };
    let alice = r#""alice": {"roles": ["web"]}"#;
    assert_contains(&apply("a/", alice, "").ok(), "user alice: add\n");
    assert_eq!(apply("a/", alice, "").ok(), "OK\n");
    apply("", alice, "--dry-run").stderr_has("covers every key");

    let before = node.cli("auth status").stdout;
    let preview = apply("a/*", "", "--dry-run");
    preview
        .stderr_has("`*` is not a wildcard")
        .stderr_has(r#"{"prefix":"a/"}"#);
    let changes = "role web: grant both on a/*... (prefix)\n\
                   role web: revoke both on a/... (prefix)\n\
                   user alice: delete\n";
    assert_eq!(
        preview.ok(),
        format!("{changes}dry run: nothing was changed\n")
    );
    assert_eq!(node.cli("auth status").stdout, before);
    assert_eq!(apply("a/*", "", "").ok(), format!("{changes}OK\n"));
    assert_eq!(node.cli("user list").ok(), "");
}
