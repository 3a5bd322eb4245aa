//! Plans that a node runs for an HTTP client.

use hstore_harness::world::*;
use serde_json::{Value, json};

use crate::logins::{call, sign_in};

const KEYS: usize = 1500;

/// Renames `app/a/` to `app/b/`.
const MOVE: &str = r#"{"kind":"move","keys":["YXBwL2Ev","YXBwL2Iv"],"prefix":true}"#;

/// Starts a node whose user `app` needs several seconds to move its keys.
fn slow_node(world: &World) -> Node {
    let node = world.start("n1", "");
    let lines =
        (0..KEYS).map(|at| json!({"key": format!("app/a/{at:04}"), "value": "v"}).to_string());
    world.file(
        "keys.jsonl",
        lines.collect::<Vec<_>>().join("\n").as_bytes(),
    );
    node.cli("import keys.jsonl").ok();
    world.server("config set user-request-rate off,app=6").ok();
    node.enable_auth();
    node
}

/// Sends a request until the user's rate allows it, and requires success.
fn ok(node: &Node, token: &str, request: &str, body: &str) -> Value {
    let (status, body) = until("the rate allows a request", || {
        Some(call(node, token, request, body)).filter(|it| it.0 != 429)
    });
    assert_eq!(status, 200, "{request}: {body}");
    body
}

fn start(node: &Node, token: &str, request: &str, body: &str) -> Value {
    let preview = ok(node, token, request, body);
    let id = preview["id"].as_str().unwrap();
    ok(node, token, &format!("POST /plans/{id}/apply"), "");
    preview
}

fn finish(node: &Node, token: &str) -> Value {
    until("the newest plan has ended", || {
        let mut listed = ok(node, token, "GET /plans", "");
        listed["plans"]
            .as_array_mut()?
            .pop()
            .filter(|it| it["state"] != "running")
    })
}

fn count(node: &Node, prefix: &str) -> usize {
    node.cli_as("root", format!("-o raw get {prefix} --prefix --keys-only"))
        .stdout
        .lines()
        .count()
}

#[test]
fn plan_outlasts_its_login_and_is_visible_only_to_its_user() {
    let world = World::new();
    let node = slow_node(&world);
    let token = sign_in(&node, "app");
    let id = start(&node, &token, "POST /plans", MOVE)["id"].take();
    ok(&node, &token, "DELETE /login", "");
    assert_ne!(count(&node, "app/a/"), 0);

    let root = sign_in(&node, "root");
    assert_eq!(ok(&node, &root, "GET /plans", ""), json!({"plans": []}));
    let path = format!("/plans/{}", id.as_str().unwrap());
    for request in [format!("DELETE {path}"), format!("POST {path}/apply")] {
        assert_eq!(call(&node, &root, &request, "").0, 404);
    }
    let token = sign_in(&node, "app");
    let plan = finish(&node, &token);
    assert_eq!(
        (&plan["state"], count(&node, "app/b/")),
        (&json!("done"), KEYS)
    );
    // A repeated confirmation only reports the result.
    assert_eq!(ok(&node, &token, &format!("POST {path}/apply"), ""), plan);

    let command = plan["undo"]["command"].as_str().unwrap();
    node.cli_as("root", command.strip_prefix("hstore-cli ").unwrap())
        .ok();
    assert_eq!((count(&node, "app/a/"), count(&node, "app/b/")), (KEYS, 0));
}

#[test]
fn revocation_stops_a_plan() {
    for (revoke, input) in [("user revoke app app", ""), ("user password app", "app")] {
        let world = World::new();
        let node = slow_node(&world);
        start(&node, &sign_in(&node, "app"), "POST /plans", MOVE);
        node.cli_with_input(format!("--user root:root {revoke}"), input)
            .ok();
        let moved = count(&node, "app/b/");
        let token = sign_in(&node, "app");
        if input.is_empty() {
            assert_eq!(ok(&node, &token, "GET /plans", ""), json!({"plans": []}));
            // Until its next step is refused, the plan would go on with a new grant.
            wait_for("a step is denied", || {
                let log = std::fs::read_to_string(node.data.join("audit/access.log"));
                log.is_ok_and(|it| it.contains("permission_denied"))
            });
            node.cli_as("root", "user grant app app").ok();
        }
        assert_eq!(finish(&node, &token)["state"], "stopped", "{revoke}");
        assert_eq!(count(&node, "app/b/"), moved);
        assert_eq!(count(&node, "app/a/"), KEYS - moved);
    }
}

#[test]
fn undo_of_the_preview_needs_nothing_from_the_node_and_spares_later_writes() {
    let world = World::new();
    let mut node = slow_node(&world);
    let token = sign_in(&node, "app");
    let preview = start(&node, &token, "POST /plans", MOVE);
    wait_for("some keys are moved", || count(&node, "app/b/") > 0);
    node.kill();
    node.restart();
    assert_eq!(ok(&node, &token, "GET /plans", ""), json!({"plans": []}));
    assert_ne!(count(&node, "app/a/"), 0);
    for key in ["app/b/theirs", "app/a/1499"] {
        node.cli_as("root", format!("set {key} later")).ok();
    }
    start(
        &node,
        &token,
        "POST /plans",
        &preview["undo"]["operation"].to_string(),
    );
    assert_eq!(finish(&node, &token)["state"], "done");
    assert_eq!((count(&node, "app/a/"), count(&node, "app/b/")), (KEYS, 1));
    assert_eq!(node.cli_as("root", "get app/a/1499").ok().trim(), "later");
}

#[test]
fn restricted_user_imports_an_export_and_is_denied_before_the_confirmation() {
    let world = World::new();
    let node = world.start("n1", "");
    node.enable_auth();
    for args in [
        "role grant app both svc/carol- --prefix",
        "role grant app read motd",
        "set app/k 1",
        "set svc/carol-k 2 --ttl 600",
    ] {
        node.cli_as("root", args).ok();
    }
    let token = sign_in(&node, "app");
    let header = format!("authorization: Bearer {token}");
    let export = |prefix| {
        http_with(
            &node.address(),
            &format!("GET /export?prefix={prefix}"),
            &[&header],
            "",
        )
        .1
    };
    let file = export("app/") + &export("svc/carol-");
    node.cli_as("root", "delete app/k").ok();
    node.cli_as("root", "delete svc/carol-k").ok();
    start(&node, &token, "POST /plans/import", &file);
    assert_eq!(finish(&node, &token)["written"]["created"], 2);
    assert_ne!(node.cli_as("root", "ttl svc/carol-k").ok().trim(), "-1");

    let (status, problem) = call(
        &node,
        &token,
        "POST /plans/import",
        r#"{"key":"motd","value":""}"#,
    );
    assert_eq!(status, 403);
    let detail = problem["detail"].as_str().unwrap();
    assert_contains(detail, "write permission on the key motd");
    let denial = node.cli_as("app", "set motd x");
    denial.stderr_has("write permission on the key motd");
}

#[test]
fn import_skips_an_expiring_key_and_is_reversed_only_with_its_file() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("set k/leased old --ttl 600").ok();
    let file = r#"[{"key":"k/leased","value":"permanent"},{"key":"k/new","value":""}]"#;
    let undo = start(&node, "", "POST /plans/import", file)["undo"]["operation"].take();
    assert_contains(
        &finish(&node, "")["skips"].to_string(),
        "ends with its lease",
    );
    assert_eq!(node.get("k/leased"), "old");

    let base = &undo["reverse"];
    let fingerprint = &undo["fingerprint"];
    let request = format!("POST /plans/import?reverse={base}&fingerprint={fingerprint}");
    let (_, problem) = call(&node, "", &request, &file.replace("new", "other"));
    assert_contains(&problem.to_string(), "not the file that was imported");
    start(&node, "", &request, file);
    assert_eq!(finish(&node, "")["written"]["deleted"], 1);
}

#[test]
fn move_reports_a_key_that_was_created_after_its_preview() {
    let world = World::new();
    let node = world.start("n1", "");
    node.put("app/a/1", "v");
    let id = ok(&node, "", "POST /plans", MOVE)["id"].take();
    node.put("app/a/2", "later");
    ok(
        &node,
        "",
        &format!("POST /plans/{}/apply", id.as_str().unwrap()),
        "",
    );
    assert_contains(&finish(&node, "")["notes"].to_string(), "not moved: 1 key");
}
