//! Sends the most expensive input to every method and route of a node whose memory is capped.
//!
//! The methods are those of the protos, which a unit test keeps equal to the access table. The
//! routes are those of the node's OpenAPI document. A new one is therefore covered without a change.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, stream};
use hstore_harness::world::*;
use http_body_util::{BodyExt as _, Full};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service as _, http};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

const MEMORY_BYTES: u64 = 256 << 20;

/// Just under the default request limit.
const INPUT_BYTES: usize = 1_500_000;

/// Just under the number of elements that a request may have.
const ELEMENTS: usize = 32_000;

const CONCURRENCY: usize = 8;

/// If root calls these with valid input, they end the test as they should.
const FINAL: [&str; 4] = ["stop", "kill", "restart", "disable"];

pub(crate) fn start_capped(world: &World) -> Node {
    launch_capped(world, "n1", "start")
}

pub(crate) fn launch_capped(world: &World, name: &str, args: &str) -> Node {
    let mut command = world.command("prlimit", format!("--data={MEMORY_BYTES} --core=0"));
    command.arg(server_binary());
    world
        .launch_with(
            name,
            command,
            format!("{args} --memory-bytes {MEMORY_BYTES}"),
        )
        .ready()
}

pub(crate) fn is_final(path: &str) -> bool {
    FINAL.iter().any(|end| path.to_lowercase().ends_with(end))
}

/// Passes messages through unchanged.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}

pub(crate) async fn open(
    channel: Channel,
    path: &str,
    (name, value): (&'static str, &str),
    message: Bytes,
) -> Result<Streaming<Bytes>, Status> {
    let mut request = Request::new(stream::iter([message]));
    request.metadata_mut().insert(name, value.parse().unwrap());
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client
        .streaming(request, path.parse().unwrap(), Raw)
        .await?
        .into_inner())
}

fn delimited(number: u32, payload: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(payload.len() as u64, &mut field);
    [&field, payload].concat()
}

/// Returns one message with all text fields filled, and two for each repeated field at any depth:
/// one with as many elements as fit, and one with as many as are allowed.
fn expensive(message: &MessageDescriptor, parents: &[&str]) -> Vec<Vec<u8>> {
    let texts = message
        .fields()
        .filter(|it| matches!(it.kind(), Kind::Bytes | Kind::String));
    let texts: Vec<_> = texts.collect();
    let text = vec![b'a'; INPUT_BYTES / texts.len().max(1)];
    let filled = texts.iter().map(|field| delimited(field.number(), &text));
    let mut inputs = vec![filled.collect::<Vec<_>>().concat()];
    let parents = [parents, &[message.full_name()]].concat();
    for field in message.fields() {
        let wrap = |payload: &[u8]| delimited(field.number(), payload);
        let counts = [INPUT_BYTES / 2, ELEMENTS].into_iter();
        match field.kind() {
            _ if field.is_packed() => inputs.extend(counts.map(|count| wrap(&vec![0; count]))),
            _ if field.is_list() => inputs.extend(counts.map(|count| wrap(b"").repeat(count))),
            _ => {}
        }
        match field.kind() {
            Kind::Message(inner) if !parents.contains(&inner.full_name()) => {
                inputs.extend(expensive(&inner, &parents).iter().map(|inner| wrap(inner)));
            }
            _ => {}
        }
    }
    inputs
}

pub(crate) fn methods() -> Vec<(String, MethodDescriptor)> {
    let pool = DescriptorPool::decode(hstore_proto::DESCRIPTORS).unwrap();
    let methods: Vec<_> = pool
        .services()
        .flat_map(|it| it.methods().collect::<Vec<_>>())
        .collect();
    assert!(methods.len() > 80, "only {} methods", methods.len());
    let path =
        |it: &MethodDescriptor| format!("/{}/{}", it.parent_service().full_name(), it.name());
    methods.into_iter().map(|it| (path(&it), it)).collect()
}

async fn call_every_method(address: &str, token: &str) {
    let calls = methods().into_iter().flat_map(|(path, method)| {
        let mut inputs = expensive(&method.input(), &[]);
        inputs.retain(|input| !input.is_empty() && !is_final(&path));
        // An unknown field that nests groups without end.
        let invalid = vec![0x7b; INPUT_BYTES];
        let inputs = inputs
            .into_iter()
            .chain([invalid.clone()])
            .map(move |input| (token, input));
        inputs
            .chain([("", invalid)])
            .map(move |(token, input)| (path.clone(), token, input))
    });
    let call = async |(path, token, input): (String, &str, Vec<u8>)| {
        let channel = endpoint(address).connect().await.expect(&path);
        let header = (if token.is_empty() { "unused" } else { "token" }, token);
        let first = async {
            open(channel, &path, header, input.into())
                .await?
                .message()
                .await
        };
        // A valid call may wait without end, as for a lock.
        if let Ok(Err(status)) = tokio::time::timeout(Duration::from_secs(5), first).await {
            assert!(
                status.message().len() < 64 << 10,
                "{path} repeats its input"
            );
        }
    };
    stream::iter(calls)
        .for_each_concurrent(CONCURRENCY, call)
        .await;
}

/// Returns a compressed gRPC message that expands to `count` copies of `part`.
fn compressed(part: &[u8], count: usize) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(part).unwrap();
    let members = encoder.finish().unwrap().repeat(count);
    assert!(members.len() < INPUT_BYTES);
    [&[1][..], &(members.len() as u32).to_be_bytes(), &members]
        .concat()
        .into()
}

/// Returns the error code in the response's headers. A stream reports its error later.
async fn send_gzip(address: &str, path: &str, token: &str, message: Bytes) -> Option<String> {
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .header("grpc-encoding", "gzip")
        .header("token", token);
    let request = request
        .body(tonic::body::Body::new(Full::new(message)))
        .unwrap();
    let mut channel = endpoint(address).connect().await.expect(path);
    std::future::poll_fn(|context| channel.poll_ready(context))
        .await
        .expect(path);
    let (head, mut body) = channel.call(request).await.ok()?.into_parts();
    let _ended = body.frame().await;
    Status::from_header_map(&head.headers).map(|status| code_of(&status).1)
}

/// Sends every method a message that expands to the node's whole memory.
async fn send_gzip_to_every_method(address: &str, token: &str) {
    let bomb = compressed(&vec![0; 1 << 20], (MEMORY_BYTES >> 20) as usize);
    for (message, code) in [
        (bomb.clone(), "request_too_large"),
        (
            compressed(&[10, 0].repeat(ELEMENTS), 20),
            "too_many_operations",
        ),
    ] {
        let result = send_gzip(address, "/etcdserverpb.KV/Txn", token, message).await;
        assert_eq!(result.as_deref(), Some(code));
    }
    let call = async |(path, _): (String, MethodDescriptor)| {
        send_gzip(address, &path, token, bomb.clone()).await;
    };
    stream::iter(methods())
        .for_each_concurrent(CONCURRENCY, call)
        .await;
}

async fn open_websocket(
    address: &str,
    path: &str,
    token: &str,
) -> Option<WebSocketStream<tokio::net::TcpStream>> {
    let mut request = format!("ws://{address}{path}")
        .into_client_request()
        .unwrap();
    request
        .headers_mut()
        .insert("authorization", token.parse().unwrap());
    let stream = tokio::net::TcpStream::connect(address).await.expect(path);
    Some(
        tokio_tungstenite::client_async(request, stream)
            .await
            .ok()?
            .0,
    )
}

/// Sends every gateway route a long list, deep nesting and a frame that declares 1 TiB. Then opens
/// more WebSockets than fit.
async fn call_every_websocket(address: &str, token: &str) {
    let document = parse_json(&http(address, "GET /openapi.json", "").1);
    let paths = document["paths"].as_object().unwrap().keys();
    let paths: Vec<_> = paths
        .filter(|path| path.starts_with("/v3/") && !is_final(path))
        .collect();
    assert!(paths.len() > 30, "only {} routes", paths.len());
    // A mask of zeros leaves the payload unchanged.
    let frame = |len: usize, text: &str| {
        [
            &[0x81, 0xff][..],
            &(len as u64).to_be_bytes(),
            &[0; 4],
            text.as_bytes(),
        ]
        .concat()
    };
    let list = format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(ELEMENTS + 2000));
    let nested = format!(
        r#"{{"key":{}{}}}"#,
        "[".repeat(ELEMENTS + 2000),
        "]".repeat(ELEMENTS + 2000)
    );
    let frames = [
        frame(list.len(), &list),
        frame(nested.len(), &nested),
        frame(1 << 40, ""),
    ];
    let calls = paths.iter().flat_map(|path| {
        frames
            .iter()
            .map(move |frame| (path.as_str(), frame.as_slice()))
    });
    let call = async |(path, frame): (&str, &[u8])| {
        let mut socket = open_websocket(address, path, token).await.expect(path);
        socket.get_mut().write_all(frame).await.expect(path);
        // A watch ignores an unknown request.
        if let Ok(Some(Ok(reply))) =
            tokio::time::timeout(Duration::from_secs(2), socket.next()).await
        {
            assert!(reply.is_close() || frame.len() > 14, "{path}: {reply}");
        }
    };
    stream::iter(calls)
        .for_each_concurrent(CONCURRENCY, call)
        .await;
    let mut held = Vec::new();
    while let Some(socket) = open_websocket(address, "/v3/watch", token).await {
        held.push(socket);
        assert!(held.len() <= 128, "WebSockets are not charged");
    }
}

/// Sends a request, and returns the start of the response. The node may close the connection first.
fn send_http(address: &str, line: &str, token: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect(line);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let head = format!(
        "{line} HTTP/1.0\r\nauthorization: {token}\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let _closed = stream.write_all(&[head.as_bytes(), body.as_bytes()].concat());
    let mut start = [0; 1024];
    let len = stream.read(&mut start).unwrap_or(0);
    String::from_utf8_lossy(&start[..len]).into_owned()
}

/// A JSON object of small nested objects, which a tree of maps expands the most.
fn nested_objects(bytes: usize) -> String {
    let members: Vec<_> = (0..bytes / 34)
        .map(|n| format!(r#""{n:05x}":{{"":{{"":{{"":{{"":0}}}}}}}}"#))
        .collect();
    format!("{{{}}}", members.join(","))
}

fn call_every_route(address: &str, token: &str) {
    let document = parse_json(&http(address, "GET /openapi.json", "").1);
    let list = |name: &str| format!(r#"{{"{name}":[{}{{}}]}}"#, "{},".repeat(INPUT_BYTES / 3));
    let bodies = [
        nested_objects(INPUT_BYTES),
        list("compare"),
        "[".repeat(INPUT_BYTES),
    ];
    let mut calls = Vec::new();
    for (path, verbs) in document["paths"].as_object().unwrap() {
        let path = path.replace("{key}", "k").replace("{id}", "1");
        for (verb, operation) in verbs
            .as_object()
            .unwrap()
            .iter()
            .filter(|_| !is_final(&path))
        {
            let count = if operation["requestBody"].is_null() {
                1
            } else {
                bodies.len()
            };
            let line = format!("{} {path}", verb.to_uppercase());
            calls.extend(bodies[..count].iter().map(|body| (line.clone(), body)));
        }
    }
    let is_called = |wanted: &str| calls.iter().any(|(line, _)| line == wanted);
    assert!(is_called("PATCH /cluster/config") && is_called("POST /v3/kv/txn"));
    hstore_harness::parallel::map(CONCURRENCY, &calls, |(line, body)| {
        let response = send_http(address, line, token, body);
        assert!(!response.contains("internal"), "{line}: {response}");
    });
}

/// Opens long-lived streams without credentials. Returns the number that the node refused.
async fn hold_anonymous_streams(address: &str) -> usize {
    let padding = "p".repeat(4096);
    let connection = async |_| {
        let channel = endpoint(address).connect().await.unwrap();
        let watch = |_| {
            open(
                channel.clone(),
                "/grpc.health.v1.Health/Watch",
                ("x", &padding),
                Bytes::new(),
            )
        };
        stream::iter(0..200)
            .map(watch)
            .buffer_unordered(50)
            .collect::<Vec<_>>()
            .await
    };
    let streams = futures::future::join_all((0..CONCURRENCY).map(connection)).await;
    authenticate_elsewhere(address).await;
    let errors = streams
        .iter()
        .flatten()
        .filter_map(|stream| stream.as_ref().err());
    errors
        .filter(|status| code_of(status).1 == "overloaded")
        .count()
}

/// Logs in on a new connection, which is anonymous until then.
async fn authenticate_elsewhere(address: &str) {
    let address = address.to_owned();
    let login = tokio::task::spawn_blocking(move || authenticate(&address, "app", "app"));
    login.await.unwrap().unwrap();
}

#[test]
fn capped_node_survives_every_method_and_route_and_serves_others() {
    let world = World::new();
    let mut node = start_capped(&world);
    node.put("app/k", "v");
    node.enable_auth();
    let address = node.address();
    let [root, app] = ["root", "app"].map(|user| authenticate(&address, user, user).unwrap());
    std::thread::scope(|scope| {
        let attack = scope.spawn(|| {
            let refused = runtime().block_on(hold_anonymous_streams(&address));
            assert!(
                refused > 1000,
                "only {refused} anonymous streams were refused"
            );
            runtime().block_on(call_every_method(&address, &root));
            call_every_route(&address, &root);
        });
        let mut other = node.kv();
        while !attack.is_finished() {
            let read = other.get_as(&app, "app/k");
            assert_eq!(
                read.unwrap_or_else(|error| panic!("{error}: {}", node.output()))
                    .unwrap(),
                "v"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    node.kill();
    assert_eq!(
        start_capped(&world)
            .kv()
            .get_as(&app, "app/k")
            .unwrap()
            .unwrap(),
        "v"
    );
}

#[test]
fn capped_node_patches_large_documents_and_replays_them() {
    let world = World::new();
    let mut node = start_capped(&world);
    let records: Vec<_> = (0..100_000).map(|id| json!({ "id": id })).collect();
    node.put("records", json!(records).to_string());
    let nested = nested_objects(1_400_000);
    for (key, kind, patch) in [
        ("nested", "merge", nested.as_str()),
        ("nested", "merge", nested.as_str()),
        (
            "records",
            "json",
            r#"[{"op":"replace","path":"/99999/id","value":"last"}]"#,
        ),
    ] {
        let header = format!("content-type: application/{kind}-patch+json");
        let (status, body) = http_with(
            &node.address(),
            &format!("PATCH /api/{key}"),
            &[&header],
            patch,
        );
        assert_eq!(status, 200, "{body:.200}");
    }
    node.kill();
    let node = start_capped(&world);
    until("the log is replayed", || node.kv().count().ok());
    assert!(node.get("nested") == nested && node.get("records").ends_with(br#"{"id":"last"}]"#));
}

#[test]
fn capped_node_survives_gzip_and_websocket_input() {
    let world = World::new();
    let node = start_capped(&world);
    node.enable_auth();
    let address = node.address();
    let root = authenticate(&address, "root", "root").unwrap();
    runtime().block_on(send_gzip_to_every_method(&address, &root));
    runtime().block_on(call_every_websocket(&address, &root));
    node.kv().get_as(&root, "k").unwrap();
}

#[test]
fn watches_and_parsed_json_are_limited() {
    let world = World::new();
    let node = start_capped(&world);
    let address = node.address();
    assert_eq!(
        http(&address, "PATCH /cluster/config", &nested_objects(100_000)).0,
        413
    );
    // The parser must stop before it reaches the missing end.
    let list = format!(r#"{{"compare":[{}"#, "{},".repeat(2 * ELEMENTS));
    assert_contains(&http(&address, "POST /v3/kv/txn", &list).1, "too many");
    runtime().block_on(async {
        let keys = [delimited(1, &[b'a'; 8000]), delimited(2, &[b'b'; 8000])];
        let creates = stream::repeat(Bytes::from(delimited(1, &keys.concat()))).take(1100);
        let mut client = tonic::client::Grpc::new(endpoint(&address).connect_lazy());
        client.ready().await.unwrap();
        let call = client.streaming(
            Request::new(creates),
            "/etcdserverpb.Watch/Watch".parse().unwrap(),
            Raw,
        );
        let responses = call.await.unwrap().into_inner().take(1100);
        let is_refusal = async |it: Result<Bytes, Status>| {
            memchr::memmem::find(&it.unwrap(), b"overloaded").is_some()
        };
        assert!(responses.any(is_refusal).await);
    });
}
