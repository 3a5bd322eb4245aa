//! Differential test of REST against gRPC. The same random operations run on two fresh nodes, one
//! through each API, and must produce the same results, revisions and final state.
//!
//! The gRPC side is implemented independently of the REST handlers, as an etcd client would do it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use hstore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest, TxnResponse,
};
use hstore_proto::mvccpb::KeyValue;
use hstore_proto::status;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use tonic::Status;

use crate::testing::*;

#[derive(Clone, Debug)]
enum Action {
    Write(Vec<u8>, Vec<u8>, If),
    Update(Vec<u8>, Vec<u8>),
    Document(Vec<u8>, i32),
    Encoded(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>, If),
    DeletePrefix(Vec<u8>),
    Read(Vec<u8>, i64, bool),
    List(Vec<u8>, i64),
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug)]
enum If {
    Always,
    At(i64),
    Present,
    Absent,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Written(i64),
    Deleted(i64, i64),
    Entries(Vec<Entry>, i64),
    Rejected(ErrorCode),
}

/// Key, value, modification revision, creation revision and version.
type Entry = (Vec<u8>, Vec<u8>, i64, i64, i64);

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        20 => prop_oneof![
            Just(b"a".to_vec()),
            Just(b"a/b".to_vec()),
            Just(b"a/c d+e%".to_vec()),
            Just(b"\xff\x00".to_vec()),
            Just("ä?&#".as_bytes().to_vec()),
        ],
        2 => vec(any::<u8>(), 1..6),
        1 => Just(Vec::new()),
        1 => Just(vec![b'k'; 65]),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => vec(any::<u8>(), 0..40),
        8 => "[ -~\n\u{80}-\u{fff}]{0,20}".prop_map(String::into_bytes),
        1 => Just(vec![b'v'; 5000]),
    ]
}

fn condition() -> impl Strategy<Value = If> {
    prop_oneof![
        Just(If::Always),
        (1_i64..12).prop_map(If::At),
        Just(If::Present),
        Just(If::Absent),
    ]
}

fn operation() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (key(), value(), condition()).prop_map(|(k, v, when)| Action::Write(k, v, when)),
        2 => (key(), value()).prop_map(|(key, value)| Action::Update(key, value)),
        1 => (key(), any::<i32>()).prop_map(|(key, value)| Action::Document(key, value)),
        1 => (key(), value()).prop_map(|(key, value)| Action::Encoded(key, value)),
        2 => (key(), condition()).prop_map(|(key, when)| Action::Delete(key, when)),
        1 => key().prop_map(Action::DeletePrefix),
        2 => (key(), 0_i64..9, any::<bool>())
            .prop_map(|(key, rev, local)| Action::Read(key, rev, local)),
        1 => (key(), 0_i64..4).prop_map(|(key, limit)| Action::List(key, limit)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn rest_and_grpc_agree(actions in vec(operation(), 1..40)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let grpc = world().await;
            let rest = world().await;
            for action in &actions {
                let grpc_outcome = via_grpc(&grpc, action).await;
                let rest_outcome = via_rest(&rest, action).await;
                assert_eq!(grpc_outcome, rest_outcome, "{action:?}");
            }
            // Each API must also read the data written through the other.
            let all = Action::List(Vec::new(), 0);
            let expected = via_grpc(&grpc, &all).await;
            assert_eq!(expected, via_rest(&rest, &all).await);
            assert_eq!(expected, via_grpc(&rest, &all).await);
            assert_eq!(expected, via_rest(&grpc, &all).await);
        });
    }
}

async fn via_grpc(world: &World, action: &Action) -> Outcome {
    let result = match action {
        Action::Write(key, value, when) => put(world, key, value, *when, false).await,
        Action::Update(key, value) => put(world, key, value, If::Present, true).await,
        Action::Document(key, value) => {
            put(world, key, value.to_string().as_bytes(), If::Always, false).await
        }
        Action::Encoded(key, value) => put(world, key, value, If::Always, false).await,
        Action::Delete(key, when) => delete(world, key, *when).await,
        Action::DeletePrefix(prefix) => delete_prefix(world, prefix).await,
        Action::Read(key, revision, serializable) => {
            let request = RangeRequest {
                key: Bytes::copy_from_slice(key),
                revision: *revision,
                serializable: *serializable,
                ..RangeRequest::default()
            };
            range(world, request, true).await
        }
        Action::List(prefix, limit) => {
            let (key, range_end) = prefix_range(prefix);
            let request = RangeRequest {
                key,
                range_end,
                limit: *limit,
                ..RangeRequest::default()
            };
            range(world, request, false).await
        }
    };
    result.unwrap_or_else(|error| Outcome::Rejected(status::read(&error).code))
}

async fn put(
    world: &World,
    key: &[u8],
    value: &[u8],
    when: If,
    must_exist: bool,
) -> Result<Outcome, Status> {
    let request = PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    };
    if matches!(when, If::Always) {
        let response = world.kv().put(request).await?.into_inner();
        return Ok(Outcome::Written(revision(response.header)));
    }
    let response = txn_if(world, key, Op::RequestPut(request), when).await?;
    Ok(if response.succeeded {
        Outcome::Written(revision(response.header))
    } else if must_exist {
        Outcome::Rejected(ErrorCode::KeyNotFound)
    } else {
        Outcome::Rejected(ErrorCode::Conflict)
    })
}

async fn delete(world: &World, key: &[u8], when: If) -> Result<Outcome, Status> {
    let request = DeleteRangeRequest::default().with(|r| r.key = Bytes::copy_from_slice(key));
    let exists = RangeRequest::default().with(|r| r.key = request.key.clone());
    let exists = world.kv().range(exists).await?.into_inner().count > 0;
    if !exists && !matches!(when, If::Absent) {
        return Ok(Outcome::Rejected(ErrorCode::KeyNotFound));
    }
    if matches!(when, If::Always) {
        return delete_range(world, request).await;
    }
    let response = txn_if(world, key, Op::RequestDeleteRange(request), when).await?;
    Ok(match (response.succeeded, exists) {
        (true, true) => Outcome::Deleted(1, revision(response.header)),
        (true, false) => Outcome::Rejected(ErrorCode::KeyNotFound),
        (false, _) => Outcome::Rejected(ErrorCode::Conflict),
    })
}

async fn delete_prefix(world: &World, prefix: &[u8]) -> Result<Outcome, Status> {
    if prefix.is_empty() {
        // The REST API rejects deleting an empty prefix.
        return Ok(Outcome::Rejected(ErrorCode::EmptyKey));
    }
    let (key, range_end) = prefix_range(prefix);
    let request = DeleteRangeRequest {
        key,
        range_end,
        ..DeleteRangeRequest::default()
    };
    delete_range(world, request).await
}

async fn delete_range(world: &World, request: DeleteRangeRequest) -> Result<Outcome, Status> {
    let response = world.kv().delete_range(request).await?.into_inner();
    Ok(Outcome::Deleted(
        response.deleted,
        revision(response.header),
    ))
}

async fn txn_if(world: &World, key: &[u8], op: Op, when: If) -> Result<TxnResponse, Status> {
    let (target, result) = match when {
        If::Always | If::Present => (TargetUnion::Version(0), CompareResult::Greater),
        If::Absent => (TargetUnion::Version(0), CompareResult::Equal),
        If::At(revision) => (TargetUnion::ModRevision(revision), CompareResult::Equal),
    };
    let kind = match when {
        If::At(_) => CompareTarget::Mod,
        If::Always | If::Present | If::Absent => CompareTarget::Version,
    };
    let request = TxnRequest {
        compare: vec![Compare {
            result: result.into(),
            target: kind.into(),
            key: Bytes::copy_from_slice(key),
            target_union: Some(target),
            ..Compare::default()
        }],
        success: vec![request_op(op)],
        failure: Vec::new(),
    };
    Ok(world.kv().txn(request).await?.into_inner())
}

async fn range(world: &World, request: RangeRequest, single_key: bool) -> Result<Outcome, Status> {
    let response = world.kv().range(request).await?.into_inner();
    if single_key && response.kvs.is_empty() {
        return Ok(Outcome::Rejected(ErrorCode::KeyNotFound));
    }
    let entry = |pair: KeyValue| {
        let mod_revision = pair.mod_revision;
        let create_revision = pair.create_revision;
        let key = pair.key.to_vec();
        let value = pair.value.to_vec();
        (key, value, mod_revision, create_revision, pair.version)
    };
    let count = if single_key { 1 } else { response.count };
    Ok(Outcome::Entries(
        response.kvs.into_iter().map(entry).collect(),
        count,
    ))
}

/// Returns the key range of a prefix, as etcd clients compute it.
fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    }
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return (Bytes::copy_from_slice(prefix), Bytes::from(end));
        }
    }
    (Bytes::copy_from_slice(prefix), Bytes::from_static(&[0]))
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap().revision
}

async fn via_rest(world: &World, action: &Action) -> Outcome {
    let escaped = |bytes: &[u8]| -> String {
        let escape = |byte: &u8| format!("%{byte:02X}");
        bytes.iter().map(escape).collect()
    };
    let (method, path) = match action {
        Action::Write(key, ..) => ("PUT", format!("/write/{}", escaped(key))),
        Action::Update(key, _) => ("PUT", format!("/update/{}", escaped(key))),
        Action::Document(key, _) => ("PUT", format!("/api/{}", escaped(key))),
        Action::Encoded(..) => ("POST", "/v0/kv".to_owned()),
        Action::Delete(key, _) => ("DELETE", format!("/read/{}", escaped(key))),
        Action::DeletePrefix(key) => ("GET", format!("/delete/{}?prefix=true", escaped(key))),
        Action::Read(key, revision, serializable) => {
            let kind = ["linearizable", "serializable"][usize::from(*serializable)];
            let path = format!("/read/{}?rev={revision}&consistency={kind}", escaped(key));
            ("GET", path)
        }
        Action::List(key, n) => ("GET", format!("/read?prefix={}&limit={n}", escaped(key))),
    };
    let body = match action {
        Action::Write(_, value, _) | Action::Update(_, value) => value.clone(),
        Action::Document(_, value) => value.to_string().into_bytes(),
        Action::Encoded(key, value) => {
            let body = json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)});
            body.to_string().into_bytes()
        }
        _ => Vec::new(),
    };
    let when = match action {
        Action::Write(.., when) | Action::Delete(_, when) => *when,
        _ => If::Always,
    };
    let headers = match when {
        If::Always => vec![],
        If::At(revision) => vec![format!("if-match: \"{revision}\"")],
        If::Present => vec!["if-match: *".to_owned()],
        If::Absent => vec!["if-none-match: *".to_owned()],
    };
    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    let reply = send(world.address, method, &path, &headers, &body).await;
    if reply.status >= 400 {
        let code = reply.code();
        return Outcome::Rejected(status::code_of(&code).unwrap());
    }
    parse_outcome(action, &reply)
}

fn parse_outcome(action: &Action, reply: &HttpReply) -> Outcome {
    let number = |reply: &Value| reply.as_i64().unwrap();
    match action {
        Action::Write(..) | Action::Update(..) | Action::Encoded(..) => {
            let revision = number(&reply.json()["revision"]);
            assert_eq!(reply.header("etag"), format!("\"{revision}\""));
            Outcome::Written(revision)
        }
        Action::Document(_, value) => {
            assert_eq!(reply.body, value.to_string());
            Outcome::Written(reply.header("hstore-revision").parse().unwrap())
        }
        Action::Delete(..) | Action::DeletePrefix(_) => {
            let reply = reply.json();
            Outcome::Deleted(number(&reply["deleted"]), number(&reply["revision"]))
        }
        Action::Read(..) => Outcome::Entries(vec![parse_entry(&reply.json())], 1),
        Action::List(..) => {
            let reply = reply.json();
            let entries = reply["entries"].as_array().unwrap();
            let count = number(&reply["count"]);
            assert_eq!(reply["more"], count > entries.len() as i64);
            Outcome::Entries(entries.iter().map(parse_entry).collect(), count)
        }
    }
}

fn parse_entry(json: &Value) -> Entry {
    let bytes = |name: &str| match (&json[name], &json[format!("{name}_base64")]) {
        (Value::String(text), Value::Null) => text.clone().into_bytes(),
        (Value::Null, Value::String(text)) => STANDARD.decode(text).unwrap(),
        other => panic!("{name} is {other:?}"),
    };
    let number = |name: &str| json[name].as_i64().unwrap();
    let created = number("create_revision");
    let version = number("version");
    (
        bytes("key"),
        bytes("value"),
        number("revision"),
        created,
        version,
    )
}
