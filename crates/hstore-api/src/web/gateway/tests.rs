//! Tests of the gateway behavior that etcd's JSON clients depend on.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{Arc, Body, BodySource, Call, Dispatcher, HeaderMap, LARGE_BYTES, Method, TABLE};
use crate::methods::DESCRIPTOR_POOL;
use crate::testing::*;

async fn post(world: &World, path: &str, body: &str) -> HttpReply {
    post_with(world, path, &[], body).await
}

async fn post_with(world: &World, path: &str, headers: &[&str], body: &str) -> HttpReply {
    let start = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    HttpReply::parse(&exchange(world.address, &encode(&start, headers, body.as_bytes())).await)
}

/// Removes the response header fields that vary between nodes.
fn normalize(mut body: Value) -> Value {
    if let Some(header) = body.get_mut("header").and_then(Value::as_object_mut) {
        for name in ["cluster_id", "member_id", "raft_term"] {
            let value = header.remove(name).unwrap_or_default();
            assert!(
                value
                    .as_str()
                    .is_some_and(|text| text.parse::<u64>().is_ok())
            );
        }
    }
    body
}

#[test]
fn routes_match_etcd_methods() {
    // etcd's gateway does not expose this method either.
    let exempt = ["/etcdserverpb.KV/RangeStream"];
    let routed: BTreeSet<&str> = TABLE.iter().map(|(_, method)| *method).collect();
    let packages = ["etcdserverpb", "v3lockpb", "v3electionpb"];
    let services = DESCRIPTOR_POOL.services();
    let mut count = 0;
    for service in services.filter(|service| packages.contains(&service.package_name())) {
        for method in service.methods() {
            count += 1;
            let path = format!("/{}/{}", service.full_name(), method.name());
            let is_routed = routed.contains(path.as_str());
            assert!(
                is_routed || exempt.contains(&path.as_str()),
                "{path} has no route"
            );
        }
    }
    assert!(count >= 13);
    let paths: BTreeSet<&str> = TABLE.iter().map(|(path, _)| *path).collect();
    assert_eq!(paths.len(), TABLE.len());
    for (path, method) in TABLE {
        assert!(Method::find(method).is_some(), "{path} maps to no method");
    }
    assert!(Method::find("/etcdserverpb.KV/Never").is_none());
}

#[tokio::test]
async fn node_is_unhealthy_while_alarm_is_active() {
    let world = world().await;
    let alarm =
        |action: &str, kind: &str| format!(r#"{{"action": "{action}", "alarm": "{kind}"}}"#);
    for (kind, ready) in [("NOSPACE", 200), ("CORRUPT", 503)] {
        let reply = post(&world, "/v3/maintenance/alarm", &alarm("ACTIVATE", kind)).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        assert_eq!(reply.json()["alarms"][0]["alarm"], kind);
        let reply = get(world.address, "/health").await;
        assert_eq!(reply.status, 503);
        assert_eq!(reply.json()["reason"], format!("ALARM {kind}"));
        let reply = get(world.address, &format!("/health?exclude={kind}")).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        let reply = get(world.address, "/readyz").await;
        assert_eq!(reply.status, ready, "{kind}: {reply:?}");
        let reply = get(world.address, "/metrics").await;
        let line = format!("hstore_alarms{{kind=\"{kind}\"}} 1\n");
        assert!(reply.body.contains(&line), "{kind}");
        let reply = post(&world, "/v3/maintenance/alarm", &alarm("DEACTIVATE", kind)).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        assert_eq!(get(world.address, "/health").await.status, 200);
    }
}

#[tokio::test]
async fn kv_responses_match_etcd_gateway() {
    let world = world().await;
    let put = r#"{"key": "Zm9v", "value": "YmFy", "prevKv": true}"#;
    for (path, body, expected) in [
        ("/v3/kv/put", put, json!({"header": {"revision": "2"}})),
        (
            "/v3/kv/put",
            r#"{"key": "Zm9v", "value": "YmF6", "prev_kv": true}"#,
            json!({"header": {"revision": "3"}, "prev_kv": {
                "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1",
                "value": "YmFy"}}),
        ),
        (
            "/v3/kv/range",
            r#"{"key": "Zm9v", "range_end": "Zm9w", "sort_order": "DESCEND", "sortTarget": 3}"#,
            json!({"header": {"revision": "3"}, "count": "1", "kvs": [{
                "key": "Zm9v", "create_revision": "2", "mod_revision": "3", "version": "2",
                "value": "YmF6"}]}),
        ),
        (
            "/v3/kv/range",
            r#"{"key": "Zm9v", "revision": "2", "keys_only": true, "unknown": [1, {}]}"#,
            json!({"header": {"revision": "3"}, "count": "1", "kvs": [{
                "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1"}]}),
        ),
        (
            "/v3/kv/range",
            r#"{"key": "bm9uZQ=="}"#,
            json!({"header": {"revision": "3"}}),
        ),
        (
            "/v3/kv/txn",
            r#"{"compare": [{"target": "VERSION", "key": "Zm9v", "version": 2, "result": "EQUAL"}],
                "success": [{"requestRange": {"key": "Zm9v"}}, {"request_put": {"key": "YQ"}}],
                "failure": [{"request_delete_range": {"key": "Zm9v"}}]}"#,
            json!({"header": {"revision": "4"}, "succeeded": true, "responses": [
                {"response_range": {"header": {"revision": "3"}, "count": "1", "kvs": [{
                    "key": "Zm9v", "create_revision": "2", "mod_revision": "3", "version": "2",
                    "value": "YmF6"}]}},
                {"response_put": {"header": {"revision": "4"}}}]}),
        ),
        (
            "/v3/kv/deleterange",
            r#"{"key": "AA==", "range_end": "AA=="}"#,
            json!({"header": {"revision": "5"}, "deleted": "2"}),
        ),
        (
            "/v3/kv/compaction",
            r#"{"revision": "5", "physical": true}"#,
            json!({"header": {"revision": "5"}}),
        ),
    ] {
        let reply = post(&world, path, body).await;
        assert_eq!(reply.status, 200, "{path} {body}: {reply:?}");
        assert_eq!(reply.header("content-type"), "application/json");
        let mut actual = normalize(reply.json());
        for response in actual
            .get_mut("responses")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            for one in response.as_object_mut().unwrap().values_mut() {
                *one = json!({"header": {"revision": one["header"]["revision"].take()},
                    "count": one["count"].take(), "kvs": one["kvs"].take()});
                one.as_object_mut()
                    .unwrap()
                    .retain(|_, value| !value.is_null());
            }
        }
        assert_eq!(actual, expected, "{path} {body}");
    }
}

#[tokio::test]
async fn lease_member_and_status_rpcs_are_served() {
    let world = world().await;
    let reply = post(&world, "/v3/lease/grant", r#"{"TTL": "60", "ID": 7}"#).await;
    let lease = json!({"header": {"revision": "1"}, "ID": "7", "TTL": "60"});
    assert_eq!(normalize(reply.json()), lease);
    let reply = post(&world, "/v3/lease/keepalive", r#"{"ID": "7"} {"ID": 8}"#).await;
    let lines: Vec<Value> = reply
        .body
        .lines()
        .map(|line| {
            // Chunk sizes appear on their own lines and are filtered out.
            serde_json::from_str(line).unwrap_or_default()
        })
        .filter(Value::is_object)
        .collect();
    assert_eq!(lines.len(), 2, "{reply:?}");
    assert_eq!(lines[0]["result"]["TTL"], "60");
    assert_eq!(lines[1]["result"]["ID"], "8");
    assert!(lines[1]["result"]["TTL"].is_null());
    for path in ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] {
        let reply = post(&world, path, r#"{"ID": "7", "keys": true}"#).await;
        assert_eq!(reply.json()["grantedTTL"], "60", "{reply:?}");
    }
    for path in ["/v3/lease/leases", "/v3/kv/lease/leases"] {
        let reply = post(&world, path, "").await;
        assert_eq!(reply.json()["leases"], json!([{"ID": "7"}]));
    }
    let reply = post(&world, "/v3/kv/lease/revoke", r#"{"ID": "7"}"#).await;
    assert_eq!(reply.status, 200);
    let reply = post(&world, "/v3/cluster/member/list", "{}").await;
    let member = &reply.json()["members"][0];
    assert_eq!(member["name"], "one");
    assert_eq!(
        member["clientURLs"],
        json!([format!("http://{}", world.address)])
    );
    let reply = post(&world, "/v3/maintenance/status", "{}").await;
    assert_eq!(reply.json()["version"], "3.6.0");
}

#[tokio::test]
async fn watch_streams_one_line_per_response() {
    let world = world().await;
    let body = r#"{"create_request": {"key": "Zm9v", "progress_notify": false}}"#;
    let request = format!(
        "POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let mut results = Vec::new();
    while results.len() < 2 {
        let line = within(lines.next_line()).await.unwrap().unwrap();
        let Ok(Value::Object(reply)) = serde_json::from_str(&line) else {
            continue;
        };
        if results.is_empty() {
            let reply = post(&world, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
            assert_eq!(reply.status, 200);
        }
        results.push(reply);
    }
    assert_eq!(results[0]["result"]["created"], true);
    let events = json!([{"kv": {"key": "Zm9v", "value": "YmFy", "create_revision": "2",
        "mod_revision": "2", "version": "1"}}]);
    assert_eq!(results[1]["result"]["events"], events);
}

#[tokio::test]
async fn errors_match_etcd_gateway() {
    let world = world().await;
    post(&world, "/v3/kv/put", r#"{"key": "YQ=="}"#).await;
    post(&world, "/v3/kv/compaction", r#"{"revision": 2}"#).await;
    let empty = (400, 3, EMPTY_KEY.1, "empty_key");
    let lease = (404, 5, LEASE_NOT_FOUND.1, "lease_not_found");
    let message = "etcdserver: mvcc: required revision has been compacted";
    let compacted = (400, 11, message, "compacted");
    let invalid = (400, 3, "hstore: invalid request", "invalid_argument");
    for (path, body, (status, code, text, stable)) in [
        ("/v3/kv/put", "{}", empty),
        ("/v3/kv/put", "", empty),
        ("/v3/kv/put", "{", invalid),
        ("/v3/kv/put", "{} {}", invalid),
        ("/v3/kv/put", "null", empty),
        ("/v3/kv/put", "[]", invalid),
        ("/v3/kv/put", r#"{"key": "~"}"#, invalid),
        ("/v3/kv/put", r#"{"lease": 1.5}"#, invalid),
        ("/v3/kv/put", "\0", invalid),
        ("/v3/kv/range", r#"{"key":"YQ==","revision":1}"#, compacted),
        ("/v3/lease/revoke", r#"{"ID": 99}"#, lease),
    ] {
        let reply = post(&world, path, body).await;
        assert_eq!(reply.status, status, "{path} {body}: {reply:?}");
        let message = reply.json()["message"].as_str().unwrap().to_owned();
        let has_reason = message.starts_with(&format!("{text}: "));
        assert!(
            if stable == invalid.3 {
                has_reason
            } else {
                message == text
            },
            "{message}"
        );
        let expected = json!({"error": message, "code": code, "message": message});
        assert_eq!(reply.json(), expected, "{path} {body}");
        assert_eq!(reply.header("hstore-code"), stable);
        assert!(!reply.header("hstore-detail").is_empty());
    }
    let deep = format!("{}{}", r#"{"success":[{"requestTxn":"#.repeat(200), "");
    let reply = post(&world, "/v3/kv/txn", &deep).await;
    assert_eq!(reply.status, 400);
    let reply = fetch(world.address, "GET", "/v3/kv/range", &[]).await;
    assert_eq!(
        (reply.status, reply.header("allow")),
        (405, "POST, OPTIONS")
    );
    assert_eq!(reply.json()["code"], 12);
    let reply = post(&world, "/v3beta/kv/never", "{}").await;
    assert_eq!((reply.status, &reply.json()["code"]), (404, &json!(5)));
    assert_eq!(reply.header("hstore-code"), "no_such_path");
}

#[tokio::test]
async fn unknown_enum_name_decides_no_write() {
    let world = world().await;
    world.put("k", "keep").await;
    let txn = r#"{"compare":[{"key":"aw==","target":"VALUE","result":"NOTEQUAL",
        "value":"a2VlcA=="}],"success":[{"request_delete_range":{"key":"aw=="}}]}"#;
    let reply = post(&world, "/v3/kv/txn", txn).await;
    assert!(reply.status == 400 && reply.body.contains("compare[0].result"));
    let reply = post(&world, "/v3beta/kv/range", r#"{"key":"aw=="}"#).await;
    assert_eq!(reply.json()["count"], "1");
}

#[tokio::test]
async fn request_size_metadata_and_origin_are_checked() {
    let world = world().await;
    let large = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "A".repeat(2 << 20));
    let reply = post(&world, "/v3/kv/put", &large).await;
    assert_eq!(
        reply.header("hstore-code"),
        "request_too_large",
        "{reply:?}"
    );
    for name in ["hstore-request", "Grpc-Metadata-Hstore-Request"] {
        let header = format!("{name}: nonsense");
        let reply = post_with(&world, "/v3/kv/put", &[&header], r#"{"key": "YQ=="}"#).await;
        assert_eq!(
            (reply.status, reply.header("hstore-code")),
            (400, "invalid_argument")
        );
    }
    let cross_site = ["sec-fetch-site: cross-site", "content-type: text/plain"];
    let reply = post_with(&world, "/v3/kv/put", &cross_site, r#"{"key": "YQ=="}"#).await;
    reply.assert_problem(403, "cross_origin");
}

#[tokio::test]
async fn large_request_is_parsed_like_a_small_one() {
    let world = world().await;
    let padding = " ".repeat(LARGE_BYTES);
    let put = format!(r#"{{"key": "YQ==",{padding}"value": "YmFy"}}"#);
    let reply = post(&world, "/v3/kv/put", &put).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let reply = post(&world, "/v3/kv/range", r#"{"key": "YQ=="}"#).await;
    assert_eq!(reply.json()["kvs"][0]["value"], "YmFy");
    let reply = post(&world, "/v3/kv/put", &format!("{{{padding}")).await;
    assert_eq!(reply.header("hstore-code"), "invalid_argument", "{reply:?}");
}

#[tokio::test]
async fn stalled_stream_does_not_keep_the_parser() {
    let (context, _lifecycle) = api_context_with(|_config| {}).await;
    let call = Call {
        dispatcher: Dispatcher::new(context, crate::ApiConfig::default(), Arc::default()),
        method: Method::find("/etcdserverpb.Watch/Watch").unwrap(),
        headers: HeaderMap::new(),
        peer: None,
        parse_lock: Arc::default(),
        turns: None,
    };
    let message = async || {
        let body = Body::new(format!("{{{}}}", " ".repeat(LARGE_BYTES)));
        call.dispatcher
            .read_body(BodySource::Internal(body))
            .await
            .unwrap()
    };
    let busy = call.parse_lock.lock().await;
    let mut stalled = Box::pin(call.transcode(message().await));
    assert!(stalled.as_mut().now_or_never().is_none());
    drop(busy);
    assert_eq!(call.transcode(message().await).await.unwrap(), [0; 5][..]);
}

#[tokio::test]
async fn authorization_precedes_body_parsing() {
    let (world, root) = world_with_auth().await;
    let reply = post(&world, "/v3/kv/put", "{").await;
    assert_eq!(reply.header("hstore-code"), "user_empty", "{reply:?}");
    let root = format!("Grpc-Metadata-Authorization: {root}");
    let reply = post_with(&world, "/v3/kv/put", &[&root], "{").await;
    assert_eq!(reply.header("hstore-code"), "invalid_argument", "{reply:?}");
}

#[tokio::test]
async fn gateway_requires_token_and_node_endpoints_do_not() {
    let world = world().await;
    for (path, body) in [
        (
            "/v3/auth/user/add",
            r#"{"name": "root", "password": "secret"}"#,
        ),
        ("/v3/auth/role/add", r#"{"name": "root"}"#),
        ("/v3/auth/user/grant", r#"{"user": "root", "role": "root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        let reply = post(&world, path, body).await;
        assert_eq!(reply.status, 200, "{path}: {reply:?}");
    }
    let put = r#"{"key": "YQ=="}"#;
    let reply = post(&world, "/v3/kv/put", put).await;
    assert_eq!(reply.status, 400, "{reply:?}");
    assert_eq!(reply.json()["error"], "etcdserver: user name is empty");
    let login = r#"{"name": "root", "password": "secret"}"#;
    let token = post(&world, "/v3/auth/authenticate", login).await.json()["token"].take();
    let token = token.as_str().unwrap();
    for name in ["Authorization", "token", "Grpc-Metadata-Token"] {
        let header = format!("{name}: {token}");
        let reply = post_with(&world, "/v3/kv/put", &[&header], put).await;
        assert_eq!(reply.status, 200, "{name}: {reply:?}");
        let header = format!("{name}: {token}x");
        let reply = post_with(&world, "/v3/kv/put", &[&header], put).await;
        assert_eq!(reply.status, 401, "{name}: {reply:?}");
    }
    for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
        let reply = fetch(world.address, "GET", path, &[]).await;
        assert_eq!(reply.status, 200, "{path}: {reply:?}");
    }
}
