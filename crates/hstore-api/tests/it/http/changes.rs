//! Tests of `POST /change` and `PATCH /api` over a real socket.

use hstore_proto::authpb::permission::Type;
use serde_json::json;

use crate::testing::*;

const INCREMENT: &str = r#"{"function":"increment"}"#;

async fn change(world: &World, key: &str, headers: &[&str], body: &str) -> HttpReply {
    let path = format!("/change/{key}");
    send(world.address, "POST", &path, headers, body.as_bytes()).await
}

async fn patch(world: &World, media_type: &str, body: &str) -> HttpReply {
    let header = format!("content-type: application/{media_type}");
    send(
        world.address,
        "PATCH",
        "/api/d",
        &[&header],
        body.as_bytes(),
    )
    .await
}

#[tokio::test]
async fn functions_and_queries_are_selected_by_the_body() {
    let world = world().await;
    let first = change(&world, "n", &[], INCREMENT).await;
    let expected = json!({"key": "n", "revision": 2, "changed": true, "result": "1"});
    assert_eq!((first.json(), first.header("etag")), (expected, "\"2\""));
    for (key, body, result) in [
        ("n", r#""decrement","argument":5,"min":-4"#, json!("-4")),
        ("n", r#""max","argument":"7","query":"old""#, json!("-4")),
        ("n", r#""min","argument":3,"query":"nothing""#, json!(null)),
        ("n", r#""append","argument":"\u00e9""#, json!("3é")),
        ("n", r#""append","argument_base64":"IQ==""#, json!("3é!")),
        ("e", r#""merge-patch","argument":null"#, json!("null")),
        (
            "d",
            r#""merge-patch","argument":{"a":[7]},"pointer":"/a/0""#,
            json!("7"),
        ),
    ] {
        let reply = change(&world, key, &[], &format!(r#"{{"function":{body}}}"#)).await;
        assert_eq!(
            (reply.status, &reply.json()["result"]),
            (200, &result),
            "{reply:?}"
        );
    }
    let body = r#"{"function":"set-if-absent","argument":"x"}"#;
    let kept = change(&world, "n", &[], body).await;
    assert_eq!(
        (&kept.json()["changed"], kept.header("etag")),
        (&json!(false), "")
    );
}

#[tokio::test]
async fn invalid_and_failed_changes_write_nothing() {
    let world = world().await;
    world.put("n", &i64::MAX.to_string()).await;
    for (body, reason) in [
        (INCREMENT, "overflow"),
        (r#"{"function":"decrement","max":5}"#, "out_of_bounds"),
        (r#"{"function":"missing"}"#, "function_not_found"),
    ] {
        let reply = change(&world, "n", &[], body).await;
        assert!((400..500).contains(&reply.status), "{reply:?}");
        assert_eq!(reply.json()["reason"], reason);
    }
    let long_key = format!("idempotency-key: {}", "k".repeat(256));
    for (header, body) in [
        ("accept: */*", "{}"),
        ("accept: */*", r#"{"function":"increment","argument":null}"#),
        (
            "accept: */*",
            r#"{"function":"increment","query_argument":null}"#,
        ),
        ("accept: */*", r#"{"function":"increment","by":2}"#),
        ("accept: */*", r#"{"function":"increment","argument":1.5}"#),
        (
            "accept: */*",
            r#"{"function":"increment","query":"old","pointer":""}"#,
        ),
        ("if-match: \"2\"", INCREMENT),
        ("idempotency-key: ", INCREMENT),
        (&long_key, INCREMENT),
    ] {
        let reply = change(&world, "m", &[header], body).await;
        reply.assert_problem(400, "invalid_argument");
    }
    assert_eq!(world.node.status().store.revision.0, 2);
}

#[tokio::test]
async fn patch_follows_the_media_type_and_preserves_numbers() {
    let world = world().await;
    let document = r#"{"big":123456789012345678901234567890.10}"#;
    let merged = patch(&world, "merge-patch+json; charset=utf-8", document).await;
    merged.assert_ok("application/json");
    assert_eq!(merged.body, document);
    let operations = r#"[{"op":"move","from":"/big","path":"/moved"}]"#;
    let unlabeled = patch(&world, "json", operations).await;
    unlabeled.assert_problem(415, "invalid_argument");
    let patched = patch(&world, "json-patch+json", operations).await;
    assert_eq!(patched.body, document.replace("big", "moved"));
    let failed = patch(&world, "json-patch+json", operations).await;
    assert_eq!(failed.json()["reason"], "patch_failed");
}

#[tokio::test]
async fn idempotency_key_is_scoped_to_the_user_and_the_request() {
    let (world, root) = world_with_auth().await;
    world
        .permit(&root, "writes", Type::Readwrite, ("w", ""))
        .await;
    let writer = world.authenticate("writer", "w").await.unwrap();
    let root_again = world.authenticate("root", ROOT_PASSWORD).await.unwrap();
    let add_ten = r#"{"function":"increment","argument":10}"#;
    for (token, idempotency_key, key, body, expected) in [
        (&root, "a", "w", INCREMENT, "1"),
        (&root_again, "a", "w", INCREMENT, "1"),
        (&root, "b", "w", INCREMENT, "2"),
        (&writer, "a", "w", INCREMENT, "3"),
        (&root, "a", "w", add_ten, "13"),
        (&root, "a", "other", add_ten, "10"),
        (&root, "a", "w", add_ten, "13"),
        (&root, "a", "w", INCREMENT, "1"),
    ] {
        let authorization = format!("authorization: Bearer {token}");
        let header = format!("idempotency-key: {idempotency_key}");
        let reply = change(&world, key, &[&authorization, &header], body).await;
        assert_eq!(reply.json()["result"], expected, "{reply:?}");
    }
}

#[tokio::test]
async fn functions_are_added_listed_and_removed() {
    // `(module (func (export "change")))`
    let module = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06change\0\0\x0a\x04\x01\x02\0\x0b";
    let world = world().await;
    for (method, path, body, status, text) in [
        ("PUT", "/functions/f", &b"text"[..], 400, "WebAssembly"),
        ("PUT", "/functions/max", module, 400, "built-in"),
        ("PUT", "/functions/%ff", module, 400, "function name"),
        ("PUT", "/functions/f", module, 200, r#"{"name":"f"}"#),
        ("GET", "/functions", b"", 200, r#""module_bytes":36"#),
        ("POST", "/change/k", br#"{"function":"f"}"#, 200, "changed"),
        ("DELETE", "/functions/f", b"", 200, r#"{"name":"f"}"#),
        ("DELETE", "/functions/f", b"", 400, "function_not_found"),
        ("GET", "/functions", b"", 200, r#"{"functions":[]}"#),
    ] {
        let reply = send(world.address, method, path, &[], body).await;
        assert!(
            reply.status == status && reply.body.contains(text),
            "{path}: {reply:?}"
        );
    }
}

#[tokio::test]
async fn patch_that_is_retried_in_another_format_is_not_applied_again() {
    let world = world().await;
    send(world.address, "PUT", "/write/k", &[], b"[]").await;
    let headers = [
        "content-type: application/json-patch+json",
        "idempotency-key: a",
    ];
    for (body, expected) in [
        (r#"[{"op":"add","path":"/-","value":1}]"#, "[1]"),
        (r#"[{"op":"add","path":"/-","value":1}]"#, "[1]"),
        (
            r#"[ {"value":1, "op":"add","path":"/-"}]"#,
            "idempotency_key_reused",
        ),
        (r#"[{"op":"add","path":"/-","value":2}]"#, "[1,2]"),
    ] {
        let reply = send(world.address, "PATCH", "/api/k", &headers, body.as_bytes()).await;
        assert!(reply.body.contains(expected), "{reply:?}");
    }
}
