//! The audit log of a real node, through gRPC and HTTP.

use std::fs;

use serde_json::{Value, json};

use crate::harness::*;

/// Waits for a line that has the fields of `expected`, and returns it.
#[track_caller]
fn await_line(node: &Node, file: &str, expected: &Value) -> Value {
    until(&format!("{file} has {expected}"), || {
        let text = fs::read_to_string(node.data.join("audit").join(file)).ok()?;
        let fields = expected.as_object().unwrap();
        text.lines()
            .map(parse_json)
            .find(|line| fields.iter().all(|(name, value)| line[name] == *value))
    })
}

#[test]
fn logins_denials_changes_and_chosen_writes_are_recorded_without_secrets() {
    let world = World::new();
    let node = world.start("n1", "");
    let address = node.address();
    node.cli("config set audit-prefixes app/secret/").ok();
    node.cli_with_input("user add ops", "hunter2").ok();
    node.enable_auth();
    authenticate(&address, "ops\n", "hunter2").unwrap_err();
    let token = authenticate(&address, "app", "app").unwrap();
    node.cli_as("app", "set other hunter2")
        .failed(6, "permission_denied");
    node.cli_as("app", "set app/plain hunter2").ok();
    node.cli_as("app", "set app/secret/a hunter2").ok();
    let header = format!("authorization: {token}");
    assert_eq!(
        http_with(&address, "PUT /write/app/secret/b", &[&header], "hunter2").0,
        200
    );
    assert_eq!(http(&address, "GET /read/app/plain", "").0, 401);
    node.cli_as("root", "user delete ops").ok();

    for (file, user, action, result) in [
        (
            "access.log",
            json!("ops\n"),
            "Auth/Authenticate",
            "auth_failed",
        ),
        ("access.log", json!("app"), "Auth/Authenticate", "ok"),
        ("access.log", json!("app"), "KV/Put", "permission_denied"),
        ("changes.log", Value::Null, "Settings/Change", "ok"),
        ("changes.log", Value::Null, "Auth/AuthEnable", "ok"),
        ("changes.log", json!("root"), "Auth/UserDelete", "ok"),
    ] {
        let line = await_line(
            &node,
            file,
            &json!({ "user": user, "action": action, "result": result }),
        );
        assert!(line["address"].as_str().unwrap().starts_with("127.") && line["time"].is_string());
    }
    await_line(
        &node,
        "access.log",
        &json!({ "user": null, "result": "user_empty" }),
    );
    for key in ["app/secret/a", "app/secret/b"] {
        await_line(
            &node,
            "writes.log",
            &json!({ "user": "app", "writes": [{ "put": key }] }),
        );
    }
    let files = files_under(&node.data.join("audit")).into_iter();
    let all: String = files
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    assert!(!all.contains("hunter2") && !all.contains(&token), "{all}");
    assert!(!all.contains(r#""put":"app/plain""#), "{all}");
}

#[test]
fn doctor_reports_an_audit_log_that_cannot_be_written() {
    let world = World::new();
    let node = world.start("n1", "");
    fs::create_dir_all(node.data.join("audit/changes.log")).unwrap();
    node.cli("role add a").ok();
    wait_for("doctor reports it", || {
        node.cli("doctor").stdout.contains("audit_log")
    });
}
