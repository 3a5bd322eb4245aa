//! The audit log of a real node, through gRPC and HTTP.

use std::fs;

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};

use crate::harness::*;
use crate::import_tls::Authority;
use crate::worst_input::open;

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
fn every_method_that_writes_a_key_records_it() {
    let world = World::new();
    let node = world.start("n1", "");
    let address = node.address();
    node.cli("config set audit-prefixes s/").ok();
    let post = |route: &str, body: Value| {
        let (status, text) = http(&address, &format!("POST /v3/{route}"), &body.to_string());
        assert_eq!(status, 200, "{text}");
        parse_json(&text)
    };
    let recorded = |action: &str, kind: &str| {
        let line = json!({ "action": action, "writes": [{ kind: "s/db" }] });
        await_line(&node, "writes.log", &line);
    };
    http_with(&address, "PUT /write/s/db", &["idempotency-key: 1"], "old");
    recorded("KV/Put", "put");
    // With this lease, the key of a claim on "s" is the ordinary key above.
    post("lease/grant", json!({ "ID": 0xdb, "TTL": 600 }));
    let campaign = json!({ "name": "cw==", "lease": 0xdb, "value": "bmV3" });
    let leader = json!({ "leader": post("election/campaign", campaign)["leader"] });
    recorded("Election/Campaign", "put");
    post("election/proclaim", leader.clone());
    recorded("Election/Proclaim", "put");
    post("election/resign", leader);
    recorded("Election/Resign", "delete");
    let lock = post("lock/lock", json!({ "name": "cw==", "lease": 0xdb }));
    recorded("Lock/Lock", "put");
    post("lock/unlock", json!({ "key": lock["key"] }));
    recorded("Lock/Unlock", "delete");
    let attach = |lease| post("kv/put", json!({ "key": "cy9kYg==", "lease": lease }));
    attach(0xdb);
    post("kv/put", json!({ "key": "dA==", "lease": 0xdb }));
    post("lease/revoke", json!({ "ID": 0xdb }));
    recorded("Lease/LeaseRevoke", "delete");
    node.cli("set s/db v --ttl 2").ok();
    recorded("Lease/Expire", "delete");
}

#[test]
fn logins_denials_changes_and_chosen_writes_are_recorded_without_secrets() {
    let world = World::new();
    let node = world.start("n1", "");
    let address = node.address();
    node.cli("config set audit-prefixes app/secret/a,app/secret/b*")
        .ok();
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

/// Calls `method` with a request in protobuf's text format, and returns the first response.
pub(crate) fn call(
    node: &Node,
    token: &str,
    method: &str,
    text: &str,
) -> Result<Option<Bytes>, tonic::Status> {
    let pool = DescriptorPool::decode(hstore_proto::DESCRIPTORS).unwrap();
    let (service, name) = method.split_once('/').unwrap();
    let services = pool.services().filter(|it| it.name() == service);
    let mut found = services.filter_map(|it| it.methods().find(|it| it.name() == name));
    let method = found.next().unwrap();
    let path = format!("/{}/{name}", method.parent_service().full_name());
    let request = DynamicMessage::parse_text_format(method.input(), text).unwrap();
    runtime().block_on(async {
        let channel = endpoint(&node.address()).connect_lazy();
        open(
            channel,
            &path,
            ("token", token),
            request.encode_to_vec().into(),
        )
        .await?
        .message()
        .await
    })
}

#[test]
fn denials_name_their_subject_but_no_value() {
    let world = World::new();
    let node = world.start("n1", "");
    call(&node, "", "Lease/LeaseGrant", "ID: 7 TTL: 600").unwrap();
    call(&node, "", "KV/Put", "key: 'k' lease: 7").unwrap();
    node.enable_auth();
    let token = authenticate(&node.address(), "app", "app").unwrap();
    let (range, lease) = (
        json!({ "key": "a", "range_end": "b" }),
        json!({ "ID": "7" }),
    );
    let put = "success { request_put { key: 'k' value: 'secret' } }";
    let campaign = format!("name: 'e' lease: 7 value: '{}'", "secret".repeat(1000));
    let compares = "compare { key: 'k' value: 'secret' } ".repeat(40);
    let setting = "changes { key: 'log-level' value: 'secret' }";
    for (action, text, request) in [
        ("KV/Put", "key: 'k' value: 'secret'", &json!({ "key": "k" })),
        ("KV/Range", "key: 'a' range_end: 'b'", &range),
        ("KV/DeleteRange", "key: 'a' range_end: 'b'", &range),
        (
            "KV/Txn",
            put,
            &json!({ "success": [{ "request_put": { "key": "k" } }] }),
        ),
        (
            "KV/Txn",
            compares.as_str(),
            &json!({ "compare": vec![json!({ "key": "k" }); 32] }),
        ),
        (
            "Watch/Watch",
            "create_request { key: 'a' range_end: 'b' }",
            &range,
        ),
        ("Lease/LeaseRevoke", "ID: 7", &lease),
        ("Lease/LeaseKeepAlive", "ID: 7", &lease),
        (
            "Election/Campaign",
            campaign.as_str(),
            &json!({ "name": "e", "lease": "7" }),
        ),
        ("Election/Observe", "name: 'e'", &json!({ "name": "e" })),
        (
            "Auth/UserAdd",
            "name: 'u' password: 'secret'",
            &json!({ "name": "u" }),
        ),
        (
            "Settings/Change",
            setting,
            &json!({ "changes": [{ "key": "log-level" }] }),
        ),
    ] {
        let _denied = call(&node, &token, action, text);
        await_line(
            &node,
            "access.log",
            &json!({ "user": "app", "action": action, "request": request }),
        );
    }
    http(&node.address(), "PUT /write/k?lease=7", "secret");
    await_line(
        &node,
        "access.log",
        &json!({ "request": { "path": "/write/k" } }),
    );

    let root = authenticate(&node.address(), "root", "root").unwrap();
    call(&node, &root, "Settings/Change", setting).unwrap_err();
    await_line(
        &node,
        "changes.log",
        &json!({ "result": "invalid_config", "request": null }),
    );
}

#[test]
fn refused_certificates_are_recorded() {
    require!(probe("curl --version"));
    let world = World::new();
    let authority = Authority::new(&world, "ca");
    authority.sign(&world, "root", &["127.0.0.1"], false);
    authority.sign(&world, "expired", &["127.0.0.1"], true);
    authority.sign(&world, "misnamed", &["other.invalid"], false);
    Authority::new(&world, "other").sign(&world, "foreign", &["127.0.0.1"], false);
    let node = world.start(
        "n1",
        "--cert-file root.pem --key-file root.key --trusted-ca-file ca.pem --client-cert-auth \
         --client-cert-allowed-hostname 127.0.0.1",
    );
    let connect = |name: &str| {
        let url = format!("https://{}/", node.address());
        world.run(&mut world.command(
            "curl",
            format!("-sk --cert {name}.pem --key {name}.key {url}"),
        ));
    };
    let log = || fs::read_to_string(node.data.join("audit/access.log")).unwrap_or_default();
    connect("root");
    for (name, reason) in [
        ("expired", "expired"),
        ("misnamed", "allowed"),
        ("foreign", "CA"),
    ] {
        connect(name);
        let line = until(name, || {
            log()
                .lines()
                .map(parse_json)
                .find(|line| line["request"]["common_name"] == name)
        });
        assert_contains(line["reason"].as_str().unwrap(), reason);
        assert!(
            line["user"].is_null() && line["request"]["serial"] != "",
            "{line}"
        );
    }
    assert_eq!(log().lines().count(), 3);
}
