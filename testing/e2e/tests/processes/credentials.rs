//! Withdrawing secrets: certificates, passwords, login tokens, join tokens and a member's keys.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use hstore_harness::world::*;

use crate::audit::call;
use crate::import_tls::Authority;
use crate::worst_input::open;

/// Returns the ways to connect with the credentials in `dir`: by certificate and by password.
fn commands(
    world: &World,
    node: &Node,
    user: &str,
    dir: &str,
    args: &str,
) -> [std::process::Command; 2] {
    let command = |flags: &str| node.cli_command(format!("--cacert {dir}/ca.pem {flags} {args}"));
    let password = fs::read_to_string(world.path(dir).join("password")).unwrap();
    let mut by_password = command("");
    by_password.env("HSTORE_USER", format!("{user}:{password}"));
    [
        command(&format!("--cert {dir}/cert.pem --key {dir}/key.pem")),
        by_password,
    ]
}

/// Returns the exit codes of a write by certificate and by password.
fn write_as(world: &World, node: &Node, dir: &str) -> [i32; 2] {
    commands(world, node, "app", dir, "set k v").map(|mut command| world.run(&mut command).code)
}

fn issue(world: &World, dir: &str, flags: &str) -> String {
    let issued = world.server(format!(
        "credentials app --role root --dir {dir} {flags} --output json"
    ));
    issued.json()["serial"].as_str().unwrap().to_owned()
}

#[test]
fn revoking_a_certificate_ends_its_password_and_its_streams_and_spares_others() {
    let world = World::new();
    let mut node = world.start("n1", "--tls");
    let leaked = issue(&world, "leaked", "");
    let kept = issue(&world, "kept", "");
    assert_eq!(write_as(&world, &node, "leaked"), [0, 0]);
    let [mut first, mut second] = commands(&world, &node, "app", "leaked", "watch k --rev 1");
    let mut watches = [
        world.spawn("first", &mut first),
        world.spawn("second", &mut second),
    ];
    for watch in &mut watches {
        watch.await_output("put");
    }

    world.server(format!("certificate revoke {leaked}")).ok();
    for watch in &mut watches {
        assert_eq!(watch.await_exit(), 6, "{}", watch.output());
    }
    node.kill();
    node.restart();
    assert_eq!(write_as(&world, &node, "leaked"), [6, 6]);
    assert_eq!(write_as(&world, &node, "kept"), [0, 0]);
    let listed = world.server("certificate list").ok();
    assert!(
        listed.contains(&kept) && !listed.contains(&leaked),
        "{listed}"
    );
    world.server("certificate revoke --all-of app").ok();
    assert_eq!(write_as(&world, &node, "kept"), [6, 6]);
}

#[test]
fn credentials_expire_as_a_whole_and_a_recreated_user_does_not_revive_them() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    issue(&world, "old", "");
    node.cli("user delete app").ok();
    issue(&world, "new", "");
    assert_eq!(write_as(&world, &node, "old"), [6, 6]);
    assert_eq!(write_as(&world, &node, "new"), [0, 0]);
    issue(&world, "brief", "--ttl 2s");
    let [mut first, mut second] = commands(&world, &node, "app", "brief", "watch k");
    for mut watch in [
        world.spawn("first", &mut first),
        world.spawn("second", &mut second),
    ] {
        assert_eq!(watch.await_exit(), 6, "{}", watch.output());
    }
    wait_for("both expire", || write_as(&world, &node, "brief") == [6, 6]);
}

#[test]
fn other_users_cannot_manage_access_while_authentication_is_disabled() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    world.server("credentials app --dir app").ok();
    node.cli("auth disable").ok();
    let [mut by_certificate, _] = commands(&world, &node, "app", "app", "user grant app root");
    world
        .run(&mut by_certificate)
        .failed(6, "permission_denied");
    node.cli("user grant app root").ok();
}

#[test]
fn rotation_ends_login_tokens_and_leaves_authentication_on() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.enable_auth();
    let login = |node: &Node| authenticate(&node.address(), "app", "app").unwrap();
    let old = login(&node);
    node.cli_as("app", "auth rotate-key")
        .failed(6, "permission_denied");
    node.cli_as("root", "auth rotate-key").ok();
    node.kill();
    node.restart();
    assert_eq!(
        code_of(&node.kv().get_as(&old, "app/k").unwrap_err()).1,
        "invalid_auth_token"
    );
    assert_eq!(
        code_of(&node.kv().get("app/k").unwrap_err()).1,
        "user_empty"
    );
    let plaintext_token = login(&node);
    node.kv().get_as(&plaintext_token, "app/k").unwrap();

    let mut enable = world.command(server_binary(), "tls enable");
    world.run(enable.env("HSTORE_USER", "root:root")).ok();
    let status = || {
        let header = format!("authorization:{plaintext_token}");
        let url = format!("https://{}/keys?prefix=app/", node.address());
        world
            .run(&mut world.command(
                "curl",
                format!("-sko /dev/null -w %{{http_code}} -H {header} {url}"),
            ))
            .ok()
    };
    require!(probe("curl --version"));
    assert_eq!(status(), "200");
    world
        .server("tls require")
        .stderr_has("Change every password");
    assert_eq!(status(), "401");
}

#[test]
fn login_token_ends_after_its_lifetime_or_a_pause() {
    concurrently(&["lifetime", "idle-timeout"], |setting| {
        let world = World::new();
        let node = world.start("n1", &format!("--auth-token-{setting} 1s"));
        node.enable_auth();
        let token = authenticate(&node.address(), "app", "app").unwrap();
        let issued_at = std::time::Instant::now();
        wait_for("the limit has passed", || {
            issued_at.elapsed().as_secs() >= 3
        });
        assert_eq!(
            code_of(&node.kv().get_as(&token, "app/k").unwrap_err()).1,
            "invalid_auth_token"
        );
    });
}

#[test]
fn watch_ends_with_its_token_and_a_client_with_the_password_resumes_it() {
    let world = World::new();
    let node = world.start("n1", "--tls --auth-token-lifetime 3s");
    issue(&world, "app", "");
    node.cli("set k first").ok();
    let [_, mut command] = commands(&world, &node, "app", "app", "watch k --rev 1");
    let mut watch = world.spawn("watch", &mut command);
    watch.await_output("first");
    node.cli("auth rotate-key").ok();
    node.cli("set k rotated").ok();
    watch.await_output("rotated");
    let logins = || {
        let log = fs::read_to_string(node.data.join("audit/access.log")).unwrap();
        log.lines()
            .filter(|line| line.contains(r#"Authenticate","result":"ok""#))
            .count()
    };
    wait_for("the expiry forces a third login", || logins() >= 3);
    node.cli("set k expired").ok();
    watch.await_output("expired");
}

#[test]
fn failed_credentials_command_leaves_nothing_behind() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    for user in ["typo", "root"] {
        let output = world.server(format!("credentials {user} --role missing --dir dir"));
        output
            .failed(3, "role_not_found")
            .stderr_has("role add missing");
    }
    assert_eq!(node.cli("user list").ok(), "root\n");
    assert!(!world.path("dir").exists() && !world.server("certificate list").ok().contains("root"));
}

#[test]
fn single_use_token_admits_one_node_and_removal_erases_its_keys() {
    let world = World::new();
    let first = world.start("n1", "--tls");
    let created = world
        .server("token create --single-use --output json")
        .json();
    world.file("token", created["token"].as_str().unwrap().as_bytes());
    let mut second = world.launch("n2", "join --token-file token").ready();
    let (code, output) = world.launch("n3", "join --token-file token").wait_exit();
    assert_eq!(code, 6, "{output}");
    assert_contains(&output, "already been used");

    first.cli("set k v").ok();
    world
        .server("remove n2 --yes")
        .stderr_has("tls rotate-ca")
        .stderr_has("auth rotate-key");
    assert_eq!(second.wait_exit().0, 0);
    for file in files_under(&second.data.join("tls")) {
        assert!(
            !fs::read_to_string(&file).unwrap().contains("PRIVATE KEY"),
            "{}",
            file.display()
        );
    }
    assert_contains(&world.launch("n2", "start").wait_exit().1, "node_removed");
    assert_contains(&first.cli("doctor").stdout, "ca_exposed");
    world.server("tls rotate-ca").ok();
    let auth_revision = || {
        first.cli("-o json auth status").json()["auth_revision"]
            .as_u64()
            .unwrap()
    };
    let before = auth_revision();
    world.server("tls rotate-ca --finish --yes").ok();
    assert_eq!(
        auth_revision(),
        before + 2,
        "the signing key and the credentials are replaced"
    );
    assert!(!first.cli("doctor").stdout.contains("ca_exposed"));
    let changes = fs::read_to_string(first.data.join("audit/changes.log")).unwrap();
    let token = format!(r#""join_token":{}"#, created["id"]);
    assert_eq!(
        changes.matches(&token).count(),
        2,
        "its creation and its use: {changes}"
    );

    // The erased node can still be the survivor of a recovery, with a new CA.
    drop(first);
    world.server("recover --data data-n2 --yes").ok();
    second.restart();
    assert_eq!(second.cli("get k").ok().trim(), "v");
    assert!(second.data.join("tls/admin.pem").exists());
}

#[test]
fn member_of_a_tls_cluster_gets_no_password_in_plaintext() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    nodes[0]
        .cli_with_input("user password root", "hunter2")
        .ok();
    let address = nodes[2].address();
    nodes[2].stop();
    // The impostor closes TLS connections, which start with 0x16, and accepts plaintext HTTP/2.
    let impostor = TcpListener::bind(&address).unwrap();
    impostor.set_nonblocking(true).unwrap();
    for (program, args) in [
        (server_binary(), "tls status".to_owned()),
        (server_binary(), format!("token list --host {address}")),
        (cli_binary(), format!("--host {address} --timeout 1s get k")),
    ] {
        let mut command = world.command(program, args.as_str());
        let mut process = world.spawn("client", command.env("HSTORE_USER", "root:hunter2"));
        let mut received = Vec::new();
        wait_for("the command ends", || {
            while let Ok((mut stream, _)) = impostor.accept() {
                let mut first = [0x16];
                if stream.read_exact(&mut first).is_ok() && first != [0x16] {
                    stream
                        .set_read_timeout(Some(Duration::from_millis(500)))
                        .unwrap();
                    let _closed = stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
                    let _idle = stream.read_to_end(&mut received);
                }
                received.extend(first);
            }
            process.has_exited()
        });
        let text = String::from_utf8_lossy(&received);
        assert!(
            !text.is_empty() && !text.contains("hunter2"),
            "{args}: {text:?}"
        );
    }
}

#[test]
fn unusable_revocation_list_refuses_clients_and_is_reported() {
    let world = World::new();
    let authority = Authority::new(&world, "ca");
    let metrics = closed_address();
    authority.sign(&world, "root", &["127.0.0.1"], false);
    let list = authority.revocation_list(&[]);
    world.file("crl.pem", list.as_bytes());
    let flags = format!(
        "--cert-file root.pem --key-file root.key --trusted-ca-file ca.pem --client-cert-auth \
         --client-crl-file crl.pem --listen-metrics-urls http://{metrics}"
    );
    let node = world.start("n1", &flags);
    let cli = |args: &str| {
        node.cli(format!(
            "--cacert ca.pem --cert root.pem --key root.key {args}"
        ))
    };
    cli("set k v").ok();

    world.file("crl.pem", b"not a list");
    wait_for("the node is not ready", || {
        http(&metrics, "GET /readyz", "").0 == 503
    });
    cli("get k").stderr_has("revocation list");
    assert_contains(&cli("doctor").stdout, "revocation_list");
    assert_contains(
        &http(&metrics, "GET /metrics", "").1,
        "\nhstore_revocation_lists_unusable 1\n",
    );
    world.file("crl.pem", list.as_bytes());
    wait_for("the node serves again", || cli("get k").code == 0);
}

#[test]
fn unlogged_renewal_needs_permission() {
    let world = World::new();
    let node = world.start("n1", "");
    node.enable_auth();
    let [app, idle] =
        ["app", "idle"].map(|user| authenticate(&node.address(), user, user).unwrap());
    call(&node, &app, "Lease/LeaseGrant", "ID: 7 TTL: 600").unwrap();
    call(&node, &app, "KV/Put", "key: 'app/k' lease: 7").unwrap();
    // Only the first renewal is a command.
    for _ in 0..3 {
        call(&node, &app, "Lease/LeaseKeepAlive", "ID: 7").unwrap();
        let denied = call(&node, &idle, "Lease/LeaseKeepAlive", "ID: 7");
        assert_eq!(code_of(&denied.unwrap_err()).1, "permission_denied");
    }
}

#[test]
fn stream_other_than_a_watch_ends_with_its_token() {
    let world = World::new();
    let node = world.start("n1", "--auth-token-lifetime 2s");
    node.enable_auth();
    let token = authenticate(&node.address(), "root", "root").unwrap();
    let ended = runtime().block_on(async {
        let channel = endpoint(&node.address()).connect_lazy();
        let path = "/v3electionpb.Election/Observe";
        let name = "\n\x01e";
        let mut stream = open(channel, path, ("token", &token), name.into()).await?;
        tokio::time::timeout(TIMEOUT, stream.message())
            .await
            .unwrap()
    });
    assert_eq!(code_of(&ended.unwrap_err()).1, "invalid_auth_token");
}

#[test]
fn last_credentials_of_a_user_are_reported_before_and_after_they_expire() {
    let world = World::new();
    let metrics = closed_address();
    let library = require!(hstore_harness::clock::compile_shim(world.dir()));
    let shifted = |days: i64| {
        crate::clock::shifted(
            &world,
            &library,
            world.command(server_binary(), ""),
            days * 86_400,
        )
    };
    let mut node = world.start("n1", "--tls");
    issue(&world, "old", "--ttl 30d");
    issue(&world, "new", "--ttl 60d");
    world
        .server("credentials other --dir other --ttl 365d")
        .ok();
    for (days, text) in [
        (28, "leader"),
        (58, "1 user (app in "),
        (62, "1 user (app 2 d 0 h ago"),
    ] {
        node.stop();
        node = world
            .launch_with(
                "n1",
                shifted(days),
                format!("start --listen-metrics-urls http://{metrics}"),
            )
            .ready();
        let run = |mut command: std::process::Command| {
            command
                .env("LD_PRELOAD", &library)
                .env("CLOCK_SHIFT_FILE", world.path("shift"));
            world.run(&mut command).stdout
        };
        let report = run(world.command(cli_binary(), "doctor"));
        let [unprivileged, _] = commands(&world, &node, "other", "other", "status --output json");
        let status = run(unprivileged);
        assert_eq!(
            status.contains("1 user (the root role shows which)"),
            days > 30,
            "{status}"
        );
        assert_eq!(
            report.contains("credential_expiring"),
            days > 30,
            "{report}"
        );
        assert_contains(&report, text);
        assert_eq!(
            crate::descriptors::metric(&metrics, "hstore_credentials_expiring"),
            Some((days > 30).into())
        );
    }
}

#[test]
fn revocation_names_the_members_that_have_not_applied_it() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    let revoke = |dir| world.server(format!("certificate revoke {}", issue(&world, dir, "")));
    assert_eq!(revoke("first").stderr, "");
    nodes[2].stop();
    revoke("second").stderr_has("not yet applied on n3;");
    nodes[0]
        .cli("user delete app")
        .stderr_has("not yet applied on n3;");
}

#[test]
fn lost_root_password_is_replaced_as_the_recovery_guide_says() {
    require!(probe("openssl version"));
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    nodes[0].enable_auth();
    nodes[0].stop();
    let page = hstore_harness::world::manual_page("guide/recovery.md");
    let guide = page
        .split_once("## Reset the root password")
        .unwrap()
        .1
        .replace("\\\n", "");
    let arguments = |start: &str| {
        guide
            .lines()
            .find_map(|it| it.strip_prefix(start))
            .unwrap()
            .replace("127.0.0.1:2379", &nodes[0].address())
    };
    world
        .run(&mut world.command("openssl", arguments("openssl ")))
        .ok();
    let mut node = world.start("n1", &arguments("hstore-server start ... "));
    world
        .run_with_input(
            &mut world.command(cli_binary(), arguments("hstore-cli ")),
            "new",
        )
        .ok();
    node.stop();
    let forget = "--forget cert-file,key-file,trusted-ca-file,client-cert-auth";
    assert_contains(&guide, forget);
    let node = world.start("n1", forget);
    node.cli("--user root:new user list").ok();
}

#[test]
fn replacements_and_recoveries_report_the_exposed_ca() {
    let world = World::new();
    let mut nodes = world.secure_cluster();
    let is_exposed = |node: &Node| node.cli("doctor").stdout.contains("ca_exposed");
    assert!(!is_exposed(&nodes[0]));
    nodes[2].kill();
    fs::remove_dir_all(&nodes[2].data).unwrap();
    nodes[2] = world.launch("n3", "join --token-file token").ready();
    assert_contains(&nodes[2].output(), "still holds the CA's key");
    until("the replacement is reported", || {
        is_exposed(&nodes[0]).then_some(())
    });
    world.server("tls rotate-ca").ok();
    world.server("tls rotate-ca --finish --yes").ok();

    // This member finds the replacement in the log.
    let token = world.server("token create --output json").json();
    world.file("token", token["token"].as_str().unwrap().as_bytes());
    let mut late = world
        .launch("n4", "join --replica --token-file token")
        .ready();
    assert!(!is_exposed(&late));
    late.kill();
    nodes.iter_mut().for_each(Node::kill);
    let recover = format!("recover --yes --data {}", nodes[0].data.display());
    world.server(recover).stderr_has("still hold the CA's key");
    assert!(is_exposed(&world.start("n1", "")));
}

#[test]
fn join_tokens_name_their_creator_and_end_with_it() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    world
        .server("credentials alice --role root --dir alice")
        .ok();
    let alice = "--cacert alice/ca.pem --cert alice/cert.pem --key alice/key.pem";
    let created = world
        .server(format!("{alice} token create --output json"))
        .json();
    let listed = world.server("token list --output json").json();
    let creators: Vec<_> = listed["tokens"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["created_by"].as_str())
        .collect();
    assert_eq!(creators, [None, Some("alice")]);
    node.cli("user delete alice").ok();
    let listed = world.server("token list").ok();
    assert!(
        !listed.contains(created["id"].as_str().unwrap()),
        "{listed}"
    );
}
