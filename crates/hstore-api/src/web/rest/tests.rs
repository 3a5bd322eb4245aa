//! Tests of the REST key-value API over a real socket.

use std::time::Duration;

use hstore_node::NodeConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::read::BYTES;
use crate::testing::*;

async fn put(world: &World, path: &str, value: &[u8]) -> HttpReply {
    let reply = send(world.address, "PUT", &format!("/write/{path}"), &[], value).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply
}

async fn get(world: &World, path: &str) -> HttpReply {
    call(world, "GET", path, "").await
}

async fn call(world: &World, method: &str, path: &str, body: &str) -> HttpReply {
    send(world.address, method, path, &[], body.as_bytes()).await
}

#[tokio::test]
async fn keys_are_written_read_updated_and_deleted() {
    let world = world().await;
    let pair = r#"{"key":"a/b","value":"one"}"#;
    let other = r#"{"key":"a/b","value":"two"}"#;
    let entry = |value: &str, revision: i64, version: i64| {
        json!({"key": "a/b", "value": value, "revision": revision,
            "create_revision": 2, "version": version})
    };
    let written = |key: &str, revision: i64| json!({"key": key, "revision": revision});
    let deleted = |count: i64, revision: i64| json!({"deleted": count, "revision": revision});
    for (method, path, body, status, expected) in [
        ("POST", "/update", pair, 404, Value::Null),
        ("POST", "/write", pair, 200, written("a/b", 2)),
        ("GET", "/read/a/b", "", 200, entry("one", 2, 1)),
        ("GET", "/read/a%2Fb", "", 200, entry("one", 2, 1)),
        ("POST", "/update", other, 200, written("a/b", 3)),
        (
            "GET",
            "/read/a/b?consistency=serializable",
            "",
            200,
            entry("two", 3, 2),
        ),
        ("GET", "/read/a/b?rev=2", "", 200, entry("one", 2, 1)),
        ("PUT", "/update/a/b", "three", 200, written("a/b", 4)),
        ("PUT", "/update/a/c", "three", 404, Value::Null),
        ("GET", "/delete/a/b", "", 200, deleted(1, 5)),
        ("GET", "/delete/a/b", "", 404, Value::Null),
        ("DELETE", "/read/a/b", "", 404, Value::Null),
        ("GET", "/read/a/b", "", 404, Value::Null),
        ("PUT", "/write/a/c", "", 200, written("a/c", 6)),
        ("PUT", "/write/a/d", "", 200, written("a/d", 7)),
        ("DELETE", "/delete/a/?prefix", "", 200, deleted(2, 8)),
        ("DELETE", "/delete/a/?prefix", "", 200, deleted(0, 8)),
    ] {
        let reply = call(&world, method, path, body).await;
        assert_eq!(reply.status, status, "{method} {path}: {reply:?}");
        if status == 404 {
            assert_eq!(reply.code(), "key_not_found");
            continue;
        }
        assert_eq!(reply.json(), expected, "{method} {path}");
        assert_eq!(reply.header("content-type"), "application/json");
        if method == "POST" || method == "PUT" {
            let revision = expected["revision"].to_string();
            assert_eq!(reply.header("etag"), format!("\"{revision}\""));
            assert_eq!(reply.header("hstore-revision"), revision);
        }
    }
}

#[tokio::test]
async fn values_are_returned_in_the_negotiated_type() {
    let world = world().await;
    let bytes: Vec<u8> = (0..=255).collect();
    put(&world, "%00%ff", &bytes).await;
    put(&world, "text", "<script>ä\n".as_bytes()).await;
    let reply = get(&world, "/read/%00%FF").await;
    let reply = reply.json();
    assert_eq!(reply["key_base64"], "AP8=");
    assert!(reply.get("key").is_none() && reply.get("value").is_none());
    for (path, accept, kind) in [
        ("%00%ff", BYTES, BYTES),
        // Invalid UTF-8 gets no charset.
        ("%00%ff", "text/plain", "text/plain"),
        ("text", "text/*", "text/plain; charset=utf-8"),
        ("text", BYTES, BYTES),
    ] {
        let headers = format!("accept: {accept}");
        let path = format!("/read/{path}");
        let raw = send_raw(world.address, "GET", &path, &[&headers], b"").await;
        let reply = HttpReply::parse(&raw);
        reply.assert_ok(kind);
        assert_eq!(reply.header("x-content-type-options"), "nosniff");
        let value: &[u8] = if path.ends_with("text") {
            "<script>ä\n".as_bytes()
        } else {
            &bytes
        };
        assert!(raw.ends_with(value), "{path}");
    }
    let reply = send(
        world.address,
        "GET",
        "/read/text",
        &["accept: image/png"],
        b"",
    )
    .await;
    reply.assert_problem(406, "invalid_argument");
    let written = r#"{"key_base64":"AP8=","value_base64":"/w=="}"#;
    let reply = call(&world, "POST", "/write", written).await;
    assert_eq!(reply.json(), json!({"key_base64": "AP8=", "revision": 4}));
    let reply = get(&world, "/read/%00%ff").await;
    assert_eq!(reply.json()["value_base64"], "/w==");
}

#[tokio::test]
async fn range_reads_support_chunking_pagination_and_ndjson() {
    let world = world().await;
    let reply = get(&world, "/read").await;
    let empty = json!({"entries": [], "revision": 1, "count": 0, "more": false});
    assert_eq!(reply.json(), empty);
    let value = "v".repeat(1000);
    for number in 0..30 {
        put(&world, &format!("k/{number:02}"), value.as_bytes()).await;
    }
    put(&world, "z", b"").await;
    let keys = |reply: &Value| -> Vec<String> {
        let entries = reply["entries"].as_array().unwrap();
        let key = |entry: &Value| entry["key"].as_str().unwrap().to_owned();
        entries.iter().map(key).collect()
    };
    let reply = get(&world, "/read").await.json();
    assert_eq!(keys(&reply).len(), 31);
    assert_eq!(
        (&reply["revision"], &reply["count"]),
        (&json!(32), &json!(31))
    );
    assert_eq!(reply["entries"][7]["value"], value);
    for (query, first, count, more) in [
        ("?prefix=k/", "k/00", 30, false),
        ("?prefix=k%2F2", "k/20", 10, false),
        ("?limit=7", "k/00", 7, true),
        ("?limit=7&after=k/06", "k/07", 7, true),
        ("?prefix=k/&after=k/28&limit=7", "k/29", 1, false),
        ("?prefix=z&after=a", "z", 1, false),
        ("/k/?prefix&limit=3", "k/00", 3, true),
        ("?rev=4", "k/00", 3, false),
        ("?consistency=serializable&limit=1", "k/00", 1, true),
    ] {
        let path = format!("/read{query}");
        let reply = get(&world, &path).await.json();
        let keys = keys(&reply);
        assert_eq!((keys[0].as_str(), keys.len()), (first, count), "{query}");
        assert_eq!(reply["more"], more, "{query}");
    }
    let reply = get(&world, "/read?keys_only&limit=2").await.json();
    assert!(reply["entries"][0].get("value").is_none(), "{reply}");
    let headers = ["accept: application/x-ndjson"];
    let reply = send(world.address, "GET", "/read?prefix=k/1", &headers, b"").await;
    assert_eq!(reply.header("content-type"), "application/x-ndjson");
    let lines: Vec<Value> = reply
        .body
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!((lines.len(), &lines[9]["key"]), (10, &json!("k/19")));
}

#[tokio::test]
async fn conditional_requests_enforce_preconditions() {
    let world = world().await;
    for (method, path, header, status) in [
        ("PUT", "/write/k", "if-match: *", 412),
        ("PUT", "/write/k", "if-match: \"2\"", 412),
        ("PUT", "/update/k", "if-match: \"2\"", 404),
        ("PUT", "/write/k", "if-none-match: *", 200),
        // The key is now at revision 2.
        ("PUT", "/write/k", "if-none-match: *", 412),
        ("PUT", "/write/k", "if-match: \"1\"", 412),
        ("PUT", "/update/k", "if-match: \"1\"", 412),
        ("PUT", "/update/k", "if-none-match: *", 400),
        ("PUT", "/write/k", "if-match: \"2\"", 200),
        // The key is now at revision 3.
        ("PUT", "/write/k", "if-match: *", 200),
        ("PUT", "/update/k", "if-match: 4", 200),
        ("GET", "/read/k", "if-none-match: \"5\"", 304),
        ("GET", "/read/k", "if-none-match: \"4\"", 200),
        ("GET", "/read/k", "if-match: \"4\"", 412),
        ("GET", "/read/k", "if-match: \"5\"", 200),
        ("GET", "/read/k", "if-none-match: \"4\", W/\"5\"", 304),
        ("PUT", "/write/k", "if-match: W/\"5\"", 412),
        ("PUT", "/write/k", "if-match: \"3\", \"4\"", 412),
        ("PUT", "/write/k", "if-none-match: \"4\", W/\"5\"", 412),
        ("PUT", "/update/other", "if-none-match: \"4\"", 404),
        ("DELETE", "/read/k", "if-match: \"4\"", 412),
        ("DELETE", "/read/k?prefix", "if-match: \"5\"", 400),
        ("DELETE", "/read/k", "if-none-match: *", 412),
        ("DELETE", "/read/k", "if-match: \"5\"", 200),
        ("DELETE", "/read/k", "if-match: \"5\"", 404),
        ("PUT", "/write/k", "if-none-match: \"5\"", 200),
        ("DELETE", "/read/k", "if-match: \"6\", \"7\"", 200),
    ] {
        let reply = send(world.address, method, path, &[header], b"v").await;
        assert_eq!(reply.status, status, "{method} {path} {header}: {reply:?}");
        if status == 412 {
            assert_eq!(reply.code(), "conflict");
            assert_eq!(reply.json()["status"], 412);
        }
    }
    assert_eq!(world.node.status().store.revision.0, 8);
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_error_codes() {
    let world = world().await;
    put(&world, "a", b"1").await;
    put(&world, "a", b"2").await;
    let long_key = format!("/read/{}", "k".repeat(65));
    let large = "v".repeat(5000);
    let huge = "v".repeat(3_000_000);
    for (method, path, body, status, code) in [
        ("GET", "/read/", "", 400, "empty_key"),
        ("PUT", "/write/", "v", 400, "empty_key"),
        ("GET", "/delete/", "", 400, "empty_key"),
        ("GET", "/delete/?prefix", "", 400, "empty_key"),
        ("GET", "/watch/", "", 400, "empty_key"),
        ("GET", "/read/%", "", 400, "invalid_argument"),
        ("GET", "/read/a?never=1", "", 400, "invalid_argument"),
        ("GET", "/read/a?rev=-1", "", 400, "invalid_argument"),
        (
            "GET",
            "/read/a?consistency=eventual",
            "",
            400,
            "invalid_argument",
        ),
        ("GET", "/read/a?rev=99", "", 400, "future_revision"),
        ("GET", "/read?limit=x", "", 400, "invalid_argument"),
        ("GET", "/read/a?timeout_ms=0", "", 400, "invalid_argument"),
        ("GET", "/watch/a?rev=x", "", 400, "invalid_argument"),
        ("GET", long_key.as_str(), "", 400, "key_too_large"),
        ("POST", "/write", "", 400, "invalid_argument"),
        (
            "POST",
            "/write",
            "{\"key\":\"\",\"value\":\"v\"}",
            400,
            "empty_key",
        ),
        ("PUT", "/write/a?lease=9", "v", 404, "lease_not_found"),
        ("PUT", "/write/a", large.as_str(), 413, "request_too_large"),
        ("PUT", "/write/a", huge.as_str(), 413, "request_too_large"),
        ("POST", "/read", "", 405, "method_not_allowed"),
        ("GET", "/write", "", 405, "method_not_allowed"),
        ("GET", "/delete", "", 404, "no_such_path"),
    ] {
        let reply = call(&world, method, path, body).await;
        let short = &path[..path.len().min(30)];
        assert_eq!(reply.status, status, "{method} {short}: {reply:?}");
        assert_eq!(reply.code(), code, "{method} {short}");
        assert_eq!(reply.header("content-type"), "application/problem+json");
    }
    let reply = send(world.address, "GET", "/watch/a", &["last-event-id: x"], b"").await;
    reply.assert_problem(400, "invalid_argument");
}

#[tokio::test]
async fn read_waits_for_requested_revision() {
    let world = world().await;
    put(&world, "a", b"1").await;
    let path = "/read/a?wait_rev=2&consistency=serializable";
    assert_eq!(get(&world, path).await.json()["value"], "1");
    let path = "/read/a?wait_rev=3&consistency=serializable";
    let (reply, _written) = tokio::join!(get(&world, path), async { put(&world, "a", b"2").await });
    assert_eq!(reply.json()["value"], "2", "{reply:?}");
    let reply = get(&world, "/read/a?wait_rev=9&timeout_ms=50").await;
    reply.assert_problem(504, "timeout");
}

/// A minimal client for server-sent events.
struct SseClient(Lines<BufReader<TcpStream>>);

impl SseClient {
    async fn open(world: &World, path: &str, headers: &str) -> SseClient {
        let mut stream = TcpStream::connect(world.address).await.unwrap();
        let text = format!("GET {path} HTTP/1.0\r\n{headers}\r\n");
        stream.write_all(text.as_bytes()).await.unwrap();
        SseClient(BufReader::new(stream).lines())
    }

    async fn line(&mut self) -> Option<String> {
        within(self.0.next_line()).await.unwrap()
    }

    /// Asserts the name and ID of the next event, and returns its data.
    async fn expect(&mut self, name: &str, id: Option<i64>) -> Value {
        let event = self.event().await.unwrap();
        assert_eq!((event.0.as_str(), event.1), (name, id), "{event:?}");
        event.2
    }

    /// Returns the name, ID and data of the next event.
    async fn event(&mut self) -> Option<(String, Option<i64>, Value)> {
        let mut name = String::new();
        let mut id = None;
        let mut data = Value::Null;
        loop {
            let line = self.line().await?;
            if let Some(value) = line.strip_prefix("event: ") {
                value.clone_into(&mut name);
            } else if let Some(value) = line.strip_prefix("id: ") {
                id = Some(value.parse().unwrap());
            } else if let Some(value) = line.strip_prefix("data: ") {
                data = serde_json::from_str(value).unwrap();
            } else if line.is_empty() && !name.is_empty() {
                return Some((name, id, data));
            }
        }
    }
}

#[tokio::test]
async fn watch_delivers_whole_revisions_and_resumes_after_last_event_id() {
    let world = world().await;
    put(&world, "k/a", b"1").await;
    let mut watch = SseClient::open(&world, "/watch/k/?prefix=true&rev=2&previous", "").await;
    assert_eq!(watch.line().await.unwrap(), "HTTP/1.0 200 OK");
    let open = json!({"revision": 2, "cluster": world.node.cluster_id().to_string()});
    assert_eq!(watch.expect("open", Some(1)).await, open);
    let data = watch.expect("put", Some(2)).await;
    assert_eq!(data["value"], "1");
    put(&world, "k/b", b"2").await;
    put(&world, "other", b"2").await;
    let reply = call(&world, "DELETE", "/read/k/?prefix", "").await;
    assert_eq!(reply.json()["deleted"], 2);
    let data = watch.expect("put", Some(3)).await;
    assert_eq!(data["key"], "k/b");
    let data = watch.expect("delete", None).await;
    assert_eq!(data["key"], "k/a");
    assert_eq!(data["previous"]["value"], "1");
    assert!(data.get("value").is_none());
    let data = watch.expect("delete", Some(5)).await;
    assert_eq!(data["key"], "k/b");
    drop(watch);
    // Reconnect with an earlier event ID.
    let headers = "last-event-id: 3\r\n";
    let mut watch = SseClient::open(&world, "/watch/k/?prefix=true&rev=2", headers).await;
    watch.expect("open", Some(3)).await;
    let data = watch.expect("delete", None).await;
    assert_eq!(data["key"], "k/a");
    world.node.abort();
    let mut last = None;
    while let Some(event) = watch.event().await {
        last = Some(event);
    }
    let (name, id, data) = last.unwrap();
    assert_eq!((name.as_str(), id), ("end", None), "{data}");
    assert_eq!(data["code"], "shutting_down");
}

#[tokio::test]
async fn watch_resumed_before_first_event_misses_nothing() {
    let world = world().await;
    put(&world, "other", b"1").await;
    let mut watch = SseClient::open(&world, "/watch/k", "").await;
    watch.expect("open", Some(2)).await;
    drop(watch);
    put(&world, "k", b"1").await;
    let mut watch = SseClient::open(&world, "/watch/k", "last-event-id: 2\r\n").await;
    assert_eq!(watch.event().await.unwrap().0, "open");
    watch.expect("put", Some(3)).await;
}

#[tokio::test(start_paused = true)]
async fn idle_watch_reports_progress_and_resumes_after_compaction() {
    let configure =
        |config: &mut NodeConfig| config.watch_progress_interval = Duration::from_secs(1);
    let world = world_with(configure).await;
    let mut watch = SseClient::open(&world, "/watch/k", "").await;
    watch.expect("open", Some(1)).await;
    for value in [b"1", b"2", b"3"] {
        put(&world, "other", value).await;
    }
    let progress = async {
        loop {
            let (name, id, data) = watch.event().await.unwrap();
            // Browsers do not dispatch events without data.
            assert_eq!((name.as_str(), data), ("progress", Value::Null));
            if id == Some(4) {
                return;
            }
        }
    };
    timeout(10 * TEST_TIMEOUT, progress)
        .await
        .expect("no progress event");
    drop(watch);
    world.compact(4).await;
    let mut watch = SseClient::open(&world, "/watch/k", "last-event-id: 4\r\n").await;
    assert_eq!(watch.event().await.unwrap().0, "open");
}

#[tokio::test]
async fn watch_does_not_resume_on_another_cluster() {
    let world = world().await;
    put(&world, "a", b"1").await;
    for (path, header) in [
        ("/watch/a?cluster=00000000000000ff", "last-event-id: 2"),
        ("/watch/a", "last-event-id: 3"),
    ] {
        let reply = send(world.address, "GET", path, &[header], b"").await;
        reply.assert_problem(412, "cluster_mismatch");
    }
    let own = format!("/watch/a?cluster={}", world.node.cluster_id());
    for (path, id) in [(&*own, 2), ("/watch/a?rev=10", 9)] {
        let mut watch = SseClient::open(&world, path, &format!("last-event-id: {id}\r\n")).await;
        watch.expect("open", Some(id)).await;
    }
}

#[tokio::test]
async fn watch_from_compacted_revision_is_rejected() {
    let world = world().await;
    for value in [b"1", b"2", b"3"] {
        put(&world, "a", value).await;
    }
    world.compact(4).await;
    for (path, headers) in [("/watch/a?rev=2", ""), ("/watch/a", "last-event-id: 2")] {
        let headers: Vec<_> = headers.lines().collect();
        let reply = send(world.address, "GET", path, &headers, b"").await;
        reply.assert_problem(410, "compacted");
    }
    let reply = get(&world, "/read/a?rev=2").await;
    reply.assert_problem(410, "compacted");
}

#[tokio::test]
async fn documents_are_stored_verbatim_and_honor_preconditions() {
    let world = world().await;
    let document = " {\"b\": 1e400, \"a\": [null], \"b\": 2}\n";
    for (method, path, headers, body, status, expected) in [
        ("GET", "/api/d", "", "", 404, "key_not_found"),
        ("PUT", "/api/d", "if-match: \"2\"", "1", 412, "conflict"),
        ("PUT", "/api/d", "if-none-match: *", document, 200, document),
        ("GET", "/api/d", "", "", 200, document),
        ("GET", "/api/d", "if-none-match: \"2\"", "", 304, ""),
        ("PUT", "/api/d", "if-none-match: *", "1", 412, "conflict"),
        ("PUT", "/api/d", "if-match: \"2\"", "true", 200, "true"),
        ("PUT", "/api/d", "if-match: \"2\"", "false", 412, "conflict"),
        ("PUT", "/api/d", "", "{", 400, "invalid_argument"),
        ("PUT", "/api/d", "", "", 400, "invalid_argument"),
        ("PUT", "/api/", "", "1", 400, "empty_key"),
        ("GET", "/api/d", "", "", 200, "true"),
        ("DELETE", "/api/d", "if-match: \"2\"", "", 412, "conflict"),
        (
            "DELETE",
            "/api/d",
            "if-match: \"3\"",
            "",
            200,
            "{\"deleted\":1,\"revision\":4}",
        ),
        ("DELETE", "/api/d", "", "", 404, "key_not_found"),
        ("DELETE", "/api/d?prefix", "", "", 400, "invalid_argument"),
    ] {
        let headers: Vec<_> = headers.lines().collect();
        let reply = send(world.address, method, path, &headers, body.as_bytes()).await;
        let context = format!("{method} {path} {headers:?}: {reply:?}");
        assert_eq!(reply.status, status, "{context}");
        if status >= 400 {
            assert_eq!(reply.code(), expected, "{context}");
        } else {
            assert_eq!(reply.body, expected, "{context}");
        }
    }
    let expected = call(&world, "PUT", "/api/d", "7").await;
    assert_eq!(
        (expected.header("etag"), expected.header("hstore-revision")),
        ("\"5\"", "5")
    );
    put(&world, "d", b"no document").await;
    let expected = get(&world, "/api/d").await;
    expected.assert_problem(409, "invalid_argument");
}

#[tokio::test]
async fn base64_api_round_trips_binary_data() {
    let world = world().await;
    let written = "{\"key\":\"AP8=\",\"value\":\"/w==\"}";
    let reply = call(&world, "POST", "/v0/kv", written).await;
    assert_eq!(reply.json(), json!({"key": "AP8=", "revision": 2}));
    let reply = get(&world, "/v0/kv/key/%00%ff").await;
    let entry = json!({"key": "AP8=", "value": "/w==", "revision": 2, "create_revision": 2,
        "version": 1});
    assert_eq!(reply.json(), entry);
    assert_eq!(reply.header("etag"), "\"2\"");
    for (body, code) in [
        (r#"{"key":"~","value":""}"#, "invalid_argument"),
        (r#"{"key":"","value":""}"#, "empty_key"),
        (r#"{"key":"AA=="}"#, "invalid_argument"),
    ] {
        let reply = call(&world, "POST", "/v0/kv", body).await;
        reply.assert_problem(400, code);
    }
    for method in ["GET", "DELETE"] {
        let reply = call(&world, method, "/v0/kv/key/%01", "").await;
        reply.assert_problem(404, "key_not_found");
    }
    let reply = call(&world, "DELETE", "/v0/kv/key/%00%ff", "").await;
    assert_eq!(reply.json(), json!({"deleted": 1, "revision": 3}));
}

#[tokio::test]
async fn history_lists_records_newest_first() {
    let world = world().await;
    let deadline = tokio::time::Instant::now() + crate::testing::TEST_TIMEOUT;
    world
        .node
        .await_cluster_version(hstore_core::version::ClusterVersion::SUPPORTED, deadline)
        .await
        .unwrap();
    put(&world, "k", b"1").await;
    put(&world, "other", b"1").await;
    call(&world, "DELETE", "/read/k", "").await;
    put(&world, "k", b"\xff").await;
    let reply = get(&world, "/history/k").await;
    assert_eq!(reply.header("hstore-revision"), "5");
    let records = json!({
        "key": "k", "revision": 5, "compacted_revision": 0, "more": false, "records": [
            {"revision": 5, "deleted": false, "create_revision": 5, "version": 1,
             "value_base64": "/w=="},
            {"revision": 4, "deleted": true},
            {"revision": 2, "deleted": false, "create_revision": 2, "version": 1, "value": "1"},
        ],
    });
    let mut found = reply.json();
    for record in found["records"].as_array_mut().unwrap() {
        let time = record.as_object_mut().unwrap().remove("time").unwrap();
        assert!(time.as_str().unwrap().ends_with('Z'));
    }
    assert_eq!(found, records);
    for value in 0..40 {
        put(&world, "many", &vec![b'a' + value % 26; 3000]).await;
    }
    let reply = get(&world, "/history/many").await.json();
    let revisions: Vec<i64> = reply["records"]
        .as_array()
        .unwrap()
        .iter()
        .map(|record| record["revision"].as_i64().unwrap())
        .collect();
    let all: Vec<i64> = (6..46).rev().collect();
    assert_eq!((revisions, &reply["more"]), (all, &json!(false)));
    let reply = get(&world, "/history/many?limit=5&before=16").await.json();
    let first = &reply["records"][0]["revision"];
    let count = reply["records"].as_array().unwrap().len();
    assert_eq!(
        (first, count, &reply["more"]),
        (&json!(15), 5, &json!(true))
    );
    let reply = get(&world, "/history/never").await.json();
    assert_eq!(reply["records"], json!([]));
    for (path, code) in [
        ("/history/", "empty_key"),
        ("/history/k?limit=-1", "invalid_argument"),
        ("/history/k?rev=1", "invalid_argument"),
    ] {
        let reply = get(&world, path).await;
        reply.assert_problem(400, code);
    }
}

#[tokio::test]
async fn keys_are_listed_as_directories_with_counts() {
    let world = world().await;
    for key in [
        "a", "a/", "a/b", "a/c/d", "a/c/e", "b", "c/%ff/x", "c/%ff%ff", "d//e", "e%ff/x", "e%ff/y",
    ] {
        put(&world, key, b"v").await;
    }
    for number in 0..25 {
        put(&world, &format!("n/{number:02}"), b"v").await;
    }
    let names = |reply: &Value| -> Vec<String> {
        let names = reply["names"].as_array().unwrap();
        let name = |name: &Value| {
            let key = name["key"].as_str().or(name["key_base64"].as_str());
            format!("{}:{}", key.unwrap(), name["count"])
        };
        names.iter().map(name).collect()
    };
    let list = async |path: &str| {
        let reply = get(&world, path).await;
        assert_eq!(reply.status, 200, "{path}: {reply:?}");
        assert_eq!(reply.json()["revision"], 37);
        reply.json()
    };

    for (path, expected, more) in [
        ("/keys", "a:1 a/:4 b:1 c/:2 d/:1 Zf8v:2 n/:25", false),
        ("/keys?limit=2", "a:1 a/:4", true),
        ("/keys?limit=2&after=a/", "b:1 c/:2", true),
        ("/keys?limit=9&after=d/", "Zf8v:2 n/:25", false),
        ("/keys?prefix=a/", "a/:1 a/b:1 a/c/:2", false),
        ("/keys?prefix=c/", "Yy//Lw==:1 Yy///w==:1", false),
        ("/keys?prefix=d/", "d//:1", false),
        ("/keys?prefix=never", "", false),
        (
            "/keys?prefix=a&delimiter=c/",
            "a:1 a/:1 a/b:1 a/c/:2",
            false,
        ),
        ("/keys?rev=3&consistency=serializable", "a:1 a/:1", false),
    ] {
        let reply = get(&world, path).await;
        assert_eq!(reply.status, 200, "{path}: {reply:?}");
        let reply = reply.json();
        assert_eq!(names(&reply).join(" "), expected, "{path}");
        assert_eq!(reply["more"], more, "{path}");
    }
    let reply = list("/keys?prefix=n/").await;
    assert_eq!((names(&reply).len(), &reply["count"]), (25, &json!(25)));
    assert_eq!(reply["names"][3]["revision"], 16);
    for path in ["/keys?delimiter=", "/keys?limit=0", "/keys?limit=1001"] {
        let reply = get(&world, path).await;
        reply.assert_problem(400, "invalid_argument");
    }
}

#[tokio::test]
async fn missing_key_error_names_the_requested_revision() {
    let world = world().await;
    world.put("a", "1").await;
    let reply = get(&world, "/read/a?rev=1").await;
    assert!(reply.body.contains("at revision 1."), "{reply:?}");
}
