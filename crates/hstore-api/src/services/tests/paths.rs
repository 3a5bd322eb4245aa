//! A differential test of the fast path and tonic, which packet timing chooses between.
//!
//! Two identical nodes receive the same requests. One gets each request in a single write. The
//! other gets the body only after it has dispatched the headers, which rules out the fast path.

use std::sync::Arc;

use bytes::Bytes;
use h2::client::SendRequest;
use hstore_proto::etcdserverpb::RangeResponse;
use hstore_proto::hstore::v1::ChangeRequest;
use hstore_proto::hstore::v1::change_request::Function;
use hstore_proto::metadata;
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Request, StatusCode};
use prost::Message;
use tonic::body::Body;

use crate::dispatch::Dispatcher;
use crate::framing::{PREFIX_BYTES, framed};
use crate::pipeline::admit::budget::BodySource;
use crate::testing::*;

#[derive(Clone)]
struct Case {
    method: &'static str,
    body: Bytes,
    header: (&'static str, &'static str),
    /// An index into [`Subject::tokens`].
    caller: usize,
}

fn case(method: &'static str, message: &impl Message) -> Case {
    Case {
        method,
        body: framed(message),
        header: ("user-agent", "test"),
        caller: 0,
    }
}

/// A response, and the state of the store after it.
#[derive(Debug, PartialEq)]
struct Outcome {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: Option<HeaderMap>,
    state: RangeResponse,
}

struct Subject {
    world: World,
    sender: SendRequest<Bytes>,
    /// The tokens of root, of a user without permissions, of an impostor and of no user.
    tokens: [Option<String>; 4],
}

impl Subject {
    async fn start() -> Subject {
        let (world, root) = world_with_auth().await;
        let plain = world.authenticate("plain", "p").await.unwrap();
        Subject {
            sender: h2_connect(&world, 1 << 20).await,
            tokens: [Some(root.clone()), Some(plain), Some(forged(&root)), None],
            world,
        }
    }

    /// Returns whether the request took the fast path, and its outcome.
    async fn send(&mut self, case: &Case, delay_body: bool) -> (bool, Outcome) {
        let mut headers = vec![case.header];
        let token = self.tokens[case.caller].as_deref();
        headers.extend(token.map(|token| (metadata::TOKEN, token)));
        let path = match case.method {
            "Change" => "/hstore.v1.Functions/Change".to_owned(),
            method => format!("/etcdserverpb.KV/{method}"),
        };
        TOOK_FAST_PATH.set(None);
        let (response, mut request) = h2_call(&mut self.sender, &path, &headers);
        if delay_body {
            eventually(|| TOOK_FAST_PATH.get().is_some()).await;
        }
        // The server may already have rejected the headers.
        let _closed = request.send_data(case.body.clone(), true);
        let (mut head, mut stream) = within(response).await.unwrap().into_parts();
        let is_fast = TOOK_FAST_PATH.get().unwrap();
        let mut body = Vec::new();
        let mut trailers = None;
        if !head.headers.contains_key("grpc-status") {
            while let Some(data) = within(stream.data()).await {
                body.extend(data.unwrap());
            }
            trailers = within(stream.trailers()).await.unwrap();
        }
        head.headers.remove("date");
        let dump = with_token(self.tokens[0].as_ref().unwrap(), all_keys());
        let state = ok(self.world.kv().range(dump).await);
        let outcome = Outcome {
            status: head.status,
            headers: head.headers,
            body,
            trailers,
            state,
        };
        (is_fast, outcome)
    }
}

/// Sends each case to both nodes. It must end with its error code or, if it has none, gRPC status.
async fn compare(is_eligible: bool, cases: impl IntoIterator<Item = (Case, &str)>) {
    let mut prompt = Subject::start().await;
    let mut delayed = Subject::start().await;
    for (index, (case, expected)) in cases.into_iter().enumerate() {
        let (is_fast, outcome) = prompt.send(&case, false).await;
        assert_eq!(is_fast, is_eligible, "case {index}");
        let (is_fast, reference) = delayed.send(&case, true).await;
        assert!(!is_fast, "case {index}");
        assert_eq!(outcome, reference, "case {index}");
        let last = outcome.trailers.unwrap_or(outcome.headers);
        let code = last.get(metadata::CODE).unwrap_or(&last["grpc-status"]);
        assert_eq!(code, expected, "case {index}");
    }
}

const OK: &str = "0";
const INTERNAL: &str = "13";

#[tokio::test]
async fn fast_path_and_tonic_are_indistinguishable() {
    let put = |key, value| case("Put", &put_request(key, value).with(|r| r.prev_kv = true));
    let get = |revision| case("Range", &get_request("a").with(|r| r.revision = revision));
    let delete = |key| case("DeleteRange", &delete_request(key, ""));
    let txn = |keys: [&str; 2]| {
        let ops = keys.map(|key| Op::RequestPut(put_request(key, "t")));
        case("Txn", &txn_request(ops))
    };
    let header = |name, value| put("h", "v").with(|case| case.header = (name, value));
    let large = "v".repeat(LIMITS.request_bytes_max);
    let change = |key, function| {
        let request =
            ChangeRequest::default().with(|r| (r.key, r.function) = (text(key), function));
        case("Change", &request)
    };
    let append = |key, value| change(key, Some(Function::Append(text(value))));
    let mut cases = vec![
        (put("a", "1"), OK),
        (put("a", &large[..3000]), OK),
        (get(0), OK),
        (get(2), OK),
        (txn(["b", "c"]), OK),
        (delete("b"), OK),
        (delete("missing"), OK),
        (header(metadata::REQUEST, "abc-1-1-0"), OK),
        // A retry, which is deduplicated.
        (header(metadata::REQUEST, "abc-1-1-0"), OK),
        (header("grpc-timeout", "15S"), OK),
        (case("Put", &()), "empty_key"),
        (delete(""), "empty_key"),
        (get(99), "future_revision"),
        (txn(["d", "d"]), "duplicate_key"),
        (header(metadata::REQUEST, "nonsense"), "invalid_argument"),
        (header(metadata::CLUSTER, "bad"), "cluster_mismatch"),
        (put(&large[..100], "v"), "key_too_large"),
        (put("a", &large), "request_too_large"),
        (append("e", "x"), OK),
        (change("e", Some(Function::Max(1))), "conflict"),
        (change("e", None), "invalid_argument"),
        (append("", "x"), "empty_key"),
        (append(&large[..100], "x"), "key_too_large"),
        (append("e", &large), "request_too_large"),
    ];
    for (caller, code) in (1..).zip(["permission_denied", "invalid_auth_token", "user_empty"]) {
        let requests = [
            put("a", "2"),
            get(0),
            delete("a"),
            txn(["a", "b"]),
            append("a", "x"),
        ];
        cases.extend(requests.map(|case| (Case { caller, ..case }, code)));
    }
    compare(true, cases).await;
}

#[tokio::test]
async fn key_ranges_and_unusual_framing_are_left_to_tonic() {
    let put = || case("Put", &put_request("a", "1"));
    let raw = |body: &[u8]| put().with(|case| case.body = body.to_vec().into());
    let encoding = |name| put().with(|case| case.header = ("grpc-encoding", name));
    let nested = txn_request([Op::RequestTxn(txn_request([Op::RequestRange(all_keys())]))]);
    let on_failure = txn_request([]).with(|r| r.failure.clone_from(&nested.success));
    let cases = [
        (encoding("identity"), OK),
        (encoding("gzip"), OK),
        (encoding("snappy"), "unsupported"),
        (case("Range", &all_keys()), OK),
        (case("Txn", &nested), OK),
        (case("Txn", &on_failure), OK),
        (case("DeleteRange", &delete_request("a", "z")), OK),
        // A unary request has exactly one message.
        (raw(&put().body.repeat(2)), INTERNAL),
        (raw(b"\0\0\0\0\x01\xff"), "invalid_argument"),
        // The prefix suffices to reject an oversized message.
        (raw(b"\0\x7f\0\0\0abc"), "request_too_large"),
        // Unexpected compression flags, and truncated bodies.
        (raw(b"\x01\0\0\0\0"), INTERNAL),
        (raw(b"\x02\0\0\0\0"), INTERNAL),
        (raw(b"\0\0\0\0\x03ab"), INTERNAL),
        (raw(b"\0\0"), INTERNAL),
        (raw(b""), INTERNAL),
    ];
    compare(false, cases).await;
}

#[tokio::test]
async fn oversized_length_prefix_is_rejected_while_the_body_is_open() {
    let world = world().await;
    let mut sender = h2_connect(&world, 1 << 20).await;
    let (response, mut request) = h2_call(&mut sender, "/etcdserverpb.KV/Put", &[]);
    let partial = Bytes::from_static(b"\0\x7f\0\0\0abc");
    request.send_data(partial, false).unwrap();
    let response = within(response).await.unwrap();
    assert_eq!(response.headers()[metadata::CODE], "request_too_large");
}

#[tokio::test]
async fn large_range_response_is_chunked_and_holds_its_memory_permit() {
    let (context, _lifecycle) = api_context_with(|_config| {}).await;
    let dispatcher = Dispatcher::new(context, crate::ApiConfig::default(), Arc::default());
    let call = async |case: Case| {
        let body = BodySource::Internal(Body::new(Full::new(case.body)));
        let request = Request::post(format!("/etcdserverpb.KV/{}", case.method));
        let response = dispatcher.handle(request.body(body).unwrap()).await;
        response.unwrap().into_body()
    };
    for n in 0..300 {
        call(case("Put", &put_request(&n.to_string(), &"v".repeat(3000)))).await;
    }
    let mut body = call(case("Range", &all_keys())).await;
    assert!(body.permit().is_some() && body.is_buffered());
    let mut received = Vec::new();
    while let Ok(chunk) = body.frame().await.unwrap().unwrap().into_data() {
        assert!(chunk.len() < 300_000, "{}", chunk.len());
        received.extend(chunk);
    }
    let response = RangeResponse::decode(&received[PREFIX_BYTES..]).unwrap();
    assert!(response.kvs.len() == 300 && framed(&response) == received);
}
