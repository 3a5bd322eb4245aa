//! Tests of the gateway's WebSocket transport and of its full-duplex HTTP streams.

use futures::{SinkExt as _, StreamExt as _};
use hstore_client::Dial as _;
use hstore_core::id::NodeId;
use hstore_tls::TlsMode;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};
use tokio_util::sync::CancellationToken;

use crate::testing::*;

const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;

struct Socket<S>(WebSocketStream<S>);

type Headers<'a> = &'a [(&'static str, &'a str)];

impl Socket<TcpStream> {
    async fn open(world: &World, path: &str, headers: Headers<'_>) -> Result<Self, u16> {
        let stream = TcpStream::connect(world.address).await.unwrap();
        Socket::over(stream, path, headers).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    /// Returns the HTTP status if the handshake is refused.
    async fn over(stream: S, path: &str, headers: Headers<'_>) -> Result<Self, u16> {
        let url = format!("ws://localhost{path}");
        let mut request = url.into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        match within(client_async(request, stream)).await {
            Ok((socket, _response)) => Ok(Socket(socket)),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    async fn send(&mut self, message: impl Into<Message>) -> Message {
        self.0.send(message.into()).await.unwrap();
        self.next().await
    }

    async fn next(&mut self) -> Message {
        within(self.0.next()).await.unwrap().unwrap()
    }
}

fn json(message: &Message) -> Value {
    assert!(message.is_text(), "{message:?}");
    serde_json::from_str(message.to_text().unwrap()).unwrap()
}

fn close_code(message: Message) -> CloseCode {
    let Message::Close(Some(frame)) = message else {
        panic!("{message:?}");
    };
    frame.code
}

#[tokio::test]
async fn websocket_carries_streams_in_both_directions() {
    let world = world().await;
    let mut socket = Socket::open(&world, "/v3beta/watch", &[]).await.unwrap();
    assert_eq!(json(&socket.send(WATCH).await)["result"]["created"], true);
    world.put("k", &"v".repeat(3000)).await;
    let event = json(&socket.next().await)["result"]["events"][0].take();
    assert_eq!(event["kv"]["value"].as_str().unwrap().len(), 4000);
    assert!(socket.send(Message::Ping("p".into())).await.is_pong());
    let cancel = Message::binary(r#"{"cancel_request":{}}"#);
    assert_eq!(json(&socket.send(cancel).await)["result"]["canceled"], true);
    let invalid = r#"{"create_request":{"filters":["noput"]}}"#;
    let error = json(&socket.send(invalid).await)["error"].take();
    assert!(
        error["message"].to_string().contains("filters[0]"),
        "{error}"
    );
    assert_eq!(close_code(socket.next().await), CloseCode::Normal);
}

#[tokio::test]
async fn websocket_message_is_bounded_but_a_request_may_span_several() {
    let world = world().await;
    let part = "A".repeat(200_000);
    let mut socket = Socket::open(&world, "/v3/kv/put", &[]).await.unwrap();
    for part in [r#"{"key":"aw==","unknown":""#, &part, &part] {
        socket.0.send(part.into()).await.unwrap();
    }
    assert_eq!(json(&socket.send("\"}").await)["header"]["revision"], "2");
    assert_eq!(close_code(socket.next().await), CloseCode::Normal);
    let mut socket = Socket::open(&world, "/v3/kv/put", &[]).await.unwrap();
    assert_eq!(
        close_code(socket.send(part.repeat(2)).await),
        CloseCode::Size
    );
}

#[tokio::test]
async fn websocket_checks_host_origin_and_token() {
    let (world, root) = world_with_auth().await;
    let browser = ("user-agent", "Mozilla/5.0");
    for (path, headers, refusal) in [
        (
            "/v3/watch",
            &[("origin", "http://other.example")][..],
            Some(403),
        ),
        ("/v3/watch", &[browser], Some(403)),
        (
            "/v3/watch",
            &[browser, ("origin", "http://localhost")],
            None,
        ),
        ("/v3/watch", &[("host", "other.example")], Some(421)),
        ("/v3/watch", &[("sec-websocket-version", "8")], Some(400)),
        ("/write", &[], Some(405)),
    ] {
        let opened = Socket::open(&world, path, headers).await;
        assert_eq!(opened.err(), refusal, "{path} {headers:?}");
    }
    let mut socket = Socket::open(&world, "/v3/watch", &[]).await.unwrap();
    assert_eq!(
        json(&socket.next().await)["error"]["message"],
        "etcdserver: user name is empty"
    );
    let protocols = format!("Bearer, {root}");
    for header in [
        ("authorization", &*root),
        ("sec-websocket-protocol", &protocols),
    ] {
        let mut socket = Socket::open(&world, "/v3/watch", &[header]).await.unwrap();
        let created = json(&socket.send(WATCH).await)["result"].take();
        assert!(created["created"] == true && created["canceled"].is_null());
    }
}

#[tokio::test]
async fn websocket_over_tls_has_the_identity_and_lifetime_of_its_certificate() {
    let mut secure = secure_world(TlsMode::Required).await;
    secure.enable_auth().await;
    let refused = Socket::open(&secure.world, "/v3/watch", &[]).await;
    assert_eq!(refused.err(), Some(400));
    let open = async |user| {
        let tls = secure.user(user);
        let address = secure.world.address.to_string();
        let stream = tls.dial(&address).await.unwrap();
        Socket::over(stream, "/v3/watch", &[]).await.unwrap()
    };
    assert_eq!(
        json(&open("stranger").await.next().await)["error"]["code"],
        7
    );
    let mut socket = open("root").await;
    socket.send(WATCH).await;
    secure.world.put("k", "v").await;
    assert!(json(&socket.next().await)["result"]["events"].is_array());
    secure.trust.begin_rotation().unwrap();
    secure.trust.finish_rotation();
    set_trust(&secure.options.security, &secure.trust, NodeId(1));
    assert!(!matches!(within(socket.0.next()).await, Some(Ok(_))));
}

#[tokio::test]
async fn websocket_counts_as_a_connection_and_closes_at_shutdown() {
    let (context, _lifecycle) = api_context_with(|_config| {}).await;
    let (listener, address) = bind().await;
    let shutdown = CancellationToken::new();
    let api = hstore_api::Api::new(context, hstore_api::ApiConfig::default(), 1);
    let serving =
        tokio::spawn(api.serve_clients(listener, hstore_tls::Port::Client, shutdown.clone()));
    let open = async || {
        let stream = TcpStream::connect(address).await.unwrap();
        Socket::over(stream, "/v3/watch", &[]).await
    };
    let mut first = open().await.unwrap();
    first.send(WATCH).await;
    assert!(within(open()).await.is_err());
    drop(first);
    let mut second = within(async {
        loop {
            if let Ok(socket) = open().await {
                break socket;
            }
        }
    })
    .await;
    second.send(WATCH).await;
    shutdown.cancel();
    assert_eq!(close_code(second.next().await), CloseCode::Away);
    drop(second);
    within(serving).await.unwrap();
}

#[tokio::test]
async fn each_chunk_of_an_open_request_is_answered() {
    let world = world().await;
    let mut stream = BufReader::new(TcpStream::connect(world.address).await.unwrap());
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nhost: localhost\r\n\
                transfer-encoding: chunked\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    for (chunk, expected) in [
        ("{\"ID\":7}\n{\"I", r#""ID":"7""#),
        ("D\":8}\n", r#""ID":"8""#),
        ("{\"ID\":\"x\"}", "field ID: expected a 64-bit"),
    ] {
        let chunk = format!("{:x}\r\n{chunk}\r\n", chunk.len());
        stream.write_all(chunk.as_bytes()).await.unwrap();
        let mut line = String::new();
        while !line.starts_with('{') {
            line.clear();
            assert_ne!(within(stream.read_line(&mut line)).await.unwrap(), 0);
        }
        assert!(line.contains(expected), "{line}");
    }
}

#[tokio::test]
async fn websocket_watches_count_against_the_user_limit() {
    let (world, root) = world_with_auth().await;
    world
        .permit(
            &root,
            "writes",
            hstore_proto::authpb::permission::Type::Read,
            ("k", ""),
        )
        .await;
    world.set_option("user-watches", "1").await;
    let token = world.authenticate("writer", "w").await.unwrap();
    let mut socket = Socket::open(&world, "/v3/watch", &[("authorization", &token)])
        .await
        .unwrap();
    for reason in [None, Some("etcdserver: too many requests")] {
        assert_eq!(
            json(&socket.send(WATCH).await)["result"]["cancel_reason"].as_str(),
            reason
        );
    }
}
