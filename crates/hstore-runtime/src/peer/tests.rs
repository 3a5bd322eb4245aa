//! Tests the peer transport over sockets, including invalid handshakes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, Incarnation, NodeId};
use hstore_net::dial::{Dial, Wire};
use hstore_net::dns::{Record, Resolver};
use hstore_node::{
    AcceptError, Class, Duplex, FRAME_BYTES_MAX, Hello, PeerAddress, Transport, TransportError,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::TcpListenerStream;

use super::accept::Accept;
use super::wire::{FrameReader, FrameWriter, KEEPALIVE_INTERVAL, PREFACE, READ_TIMEOUT};
use super::{PeerTransport, serve};

const TIMEOUT: Duration = Duration::from_secs(20);

/// With the clock paused, no time passes unless a timer fires.
const IMMEDIATE: Duration = Duration::ZERO;

/// Accepts all connections except those from `REMOVED`.
struct Acceptor(mpsc::Sender<(Hello, Duplex)>);

fn acceptor() -> (Arc<Acceptor>, mpsc::Receiver<(Hello, Duplex)>) {
    let (tx, accepted) = mpsc::channel(8);
    (Arc::new(Acceptor(tx)), accepted)
}

const REMOVED: NodeId = NodeId(13);

impl Accept for Acceptor {
    fn accept(&self, hello: &Hello, duplex: Duplex) -> Result<(), AcceptError> {
        if hello.from == REMOVED {
            return Err(AcceptError::Removed(REMOVED));
        }
        self.0.try_send((*hello, duplex)).unwrap();
        Ok(())
    }
}

struct World {
    address: String,
    accepted: mpsc::Receiver<(Hello, Duplex)>,
    server: JoinHandle<()>,
}

async fn world() -> World {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (acceptor, accepted) = acceptor();
    let server = tokio::spawn(serve(TcpListenerStream::new(listener), acceptor));
    World {
        address,
        accepted,
        server,
    }
}

async fn connect(address: &str, from: NodeId) -> Result<Duplex, TransportError> {
    let to = PeerAddress {
        node: NodeId(1),
        address: address.to_owned(),
    };
    timeout(TIMEOUT, PeerTransport::default().connect(to, hello(from)))
        .await
        .unwrap()
}

impl World {
    async fn pair(&mut self) -> (Duplex, Duplex) {
        let client = connect(&self.address, NodeId(7)).await.unwrap();
        let (received, server) = self.accepted.recv().await.unwrap();
        assert_eq!(received, hello(NodeId(7)));
        (client, server)
    }
}

fn hello(from: NodeId) -> Hello {
    Hello {
        cluster: ClusterId(1),
        from,
        incarnation: Incarnation(2),
        to: NodeId(1),
        class: Class::Append,
        membership: None,
    }
}

async fn receive(duplex: &mut Duplex) -> Option<Bytes> {
    timeout(TIMEOUT, duplex.rx.recv()).await.unwrap()
}

#[tokio::test]
async fn frames_of_any_size_arrive_in_order_in_both_directions() {
    let mut world = world().await;
    let (mut client, mut server) = world.pair().await;
    for size in [0, 1, 100_000, FRAME_BYTES_MAX] {
        let frame = Bytes::from(vec![7; size]);
        client.tx.send(frame.clone()).await.unwrap();
        assert_eq!(receive(&mut server).await, Some(frame.clone()));
        server.tx.send(frame.clone()).await.unwrap();
        assert_eq!(receive(&mut client).await, Some(frame));
    }
    for number in 0..200_u8 {
        client.tx.send(Bytes::from(vec![number])).await.unwrap();
        assert_eq!(receive(&mut server).await, Some(Bytes::from(vec![number])));
    }
}

#[tokio::test]
#[cfg_attr(
    any(not(target_os = "linux"), hstore_portable),
    ignore = "needs Linux's loopback"
)]
async fn address_that_fails_the_handshake_gives_way_to_the_next() {
    let (world, stranger) = loop {
        let world = world().await;
        if let Ok(listener) = TcpListener::bind(world.address.replace(".1:", ".2:")).await {
            break (world, listener);
        }
    };
    let _closing = tokio::spawn(async move { while stranger.accept().await.is_ok() {} });
    let addresses = [[127, 0, 0, 2].into(), [127, 0, 0, 1].into()];
    let resolver = Resolver::new(move |_query| Ok(Record::new("db.test", &addresses)));
    let transport = PeerTransport::default().with_resolver(resolver);
    let to = PeerAddress {
        node: NodeId(1),
        address: world.address.replace("127.0.0.1", "db.test"),
    };
    let connect = || timeout(TIMEOUT, transport.connect(to.clone(), hello(NodeId(7))));
    assert!(connect().await.unwrap().is_err());
    assert!(connect().await.unwrap().is_ok());
}

#[tokio::test]
async fn closing_one_end_delivers_last_frame_then_closes_other() {
    let mut world = world().await;
    for server_closes in [false, true] {
        let (client, server) = world.pair().await;
        let (closing, mut remaining) = if server_closes {
            (server, client)
        } else {
            (client, server)
        };
        closing.tx.send("last".into()).await.unwrap();
        drop(closing);
        assert_eq!(receive(&mut remaining).await, Some("last".into()));
        assert_eq!(receive(&mut remaining).await, None);
        timeout(TIMEOUT, remaining.tx.closed()).await.unwrap();
    }
}

#[tokio::test]
async fn oversized_frame_closes_connection() {
    let mut world = world().await;
    let (client, mut server) = world.pair().await;
    let frame = Bytes::from(vec![7; FRAME_BYTES_MAX + 1000]);
    client.tx.send(frame).await.unwrap();
    assert_eq!(receive(&mut server).await, None);
    timeout(TIMEOUT, client.tx.closed()).await.unwrap();
}

#[tokio::test]
async fn slow_receiver_applies_backpressure() {
    let mut world = world().await;
    let (client, mut server) = world.pair().await;
    let frame = Bytes::from(vec![7; 1024 * 1024]);
    // The queues and windows in between hold a bounded number of these.
    let mut sent = 0;
    while let Ok(permit) = timeout(Duration::from_millis(300), client.tx.reserve()).await {
        permit.unwrap().send(frame.clone());
        sent += 1;
        assert!(sent < 400, "in-flight frames are unbounded");
    }
    for _ in 0..sent {
        assert_eq!(receive(&mut server).await.as_ref(), Some(&frame));
    }
}

#[tokio::test]
async fn rejection_carries_error_code() {
    let world = world().await;
    let error = connect(&world.address, REMOVED).await.unwrap_err();
    let TransportError::Refused { code, reason } = error else {
        panic!("{error}");
    };
    assert_eq!(code, ErrorCode::NodeRemoved);
    assert!(reason.contains("node 13 was removed"), "{reason}");
}

#[tokio::test]
async fn connection_refused_is_distinguished_from_unreachable() {
    let world = world().await;
    world.server.abort();
    assert!(world.server.await.unwrap_err().is_cancelled());
    let error = connect(&world.address, NodeId(7)).await.unwrap_err();
    assert!(
        matches!(error, TransportError::ConnectionRefused { .. }),
        "{error}"
    );
    let error = connect("not an address", NodeId(7)).await;
    assert!(matches!(error, Err(TransportError::Unreachable { .. })));
}

/// Returns a raw in-memory connection to a server, and the connections that the server accepts.
fn connect_raw() -> (DuplexStream, mpsc::Receiver<(Hello, Duplex)>) {
    let (acceptor, accepted) = acceptor();
    let (client, server) = duplex(1024);
    tokio::spawn(serve(stream::iter([Ok(server)]), acceptor));
    (client, accepted)
}

fn framed(payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_le_bytes(), payload].concat()
}

#[tokio::test(start_paused = true)]
async fn invalid_or_silent_connections_are_closed_in_time() {
    let handshake = [&PREFACE[..], &framed(&hello(NodeId(7)).encode())].concat();
    let too_long = 2000_u32.to_le_bytes();
    let after_timeout = READ_TIMEOUT + KEEPALIVE_INTERVAL;
    let half_a_frame = [&handshake[..], &[9, 0, 0, 0, 1]].concat();
    let table: [(&str, Vec<u8>, Duration); 7] = [
        (
            "another protocol",
            b"PRI * HTTP/2.0\r\n\r\n".to_vec(),
            IMMEDIATE,
        ),
        ("a later version", b"hstpeer\x02".to_vec(), IMMEDIATE),
        (
            "an oversized hello",
            [&PREFACE[..], &too_long].concat(),
            IMMEDIATE,
        ),
        ("nothing", Vec::new(), after_timeout),
        ("half a hello", handshake[..20].to_vec(), after_timeout),
        ("half a frame", half_a_frame, after_timeout),
        ("silence", handshake, after_timeout),
    ];
    for (case, input, time_limit) in table {
        let (mut socket, mut accepted) = connect_raw();
        socket.write_all(&input).await.unwrap();
        let started_at = Instant::now();
        let mut received = Vec::new();
        let read = timeout(2 * READ_TIMEOUT, socket.read_to_end(&mut received)).await;
        assert!(read.is_ok(), "{case}: connection stayed open");
        // After a valid hello, the connection is accepted and gets keepalives until it times out.
        let accept_frame = [0; 4];
        assert_eq!(
            received.starts_with(&accept_frame),
            accepted.try_recv().is_ok(),
            "{case}"
        );
        assert!(started_at.elapsed() <= time_limit, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_hello_is_rejected_with_error_code() {
    let (mut socket, _accepted) = connect_raw();
    let handshake = [&PREFACE[..], &framed(b"\x02")].concat();
    socket.write_all(&handshake).await.unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap();
    let response = String::from_utf8_lossy(&received[4..]);
    assert!(
        response.starts_with("format_too_new the peer speaks version 2"),
        "{response}"
    );
}

#[tokio::test(start_paused = true)]
async fn rejected_peer_is_disconnected_even_if_it_keeps_sending() {
    let (mut socket, _accepted) = connect_raw();
    socket
        .write_all(&[&PREFACE[..], &framed(b"")].concat())
        .await
        .unwrap();
    let sending = async {
        while socket.write_all(&framed(b"and")).await.is_ok() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(2 * READ_TIMEOUT, sending).await.unwrap();
}

#[tokio::test]
async fn small_frames_share_an_allocation() {
    let (client, server) = duplex(100_000);
    let mut writer = FrameWriter::new(client);
    let mut reader = FrameReader::new(server);
    let mut frames = Vec::new();
    for _ in 0..200 {
        writer.send([Bytes::from(vec![7; 300])]).await.unwrap();
        frames.push(reader.next().await.unwrap().unwrap());
    }
    let is_adjacent = |pair: &[Bytes]| pair[1].as_ptr() as usize - 304 == pair[0].as_ptr() as usize;
    let adjacent = frames.windows(2).filter(|pair| is_adjacent(pair)).count();
    assert!(adjacent > 190, "{adjacent}");
}

/// Like TLS, the stream holds data back until it is flushed.
#[tokio::test(start_paused = true)]
async fn frames_are_flushed() {
    let (client, server) = duplex(100);
    let mut writer = FrameWriter::new(tokio::io::BufWriter::new(client));
    writer.send([Bytes::from("frame")]).await.unwrap();
    let frame = FrameReader::new(server).next().await.unwrap();
    assert_eq!(frame, Some("frame".into()));
}

struct InProcessDialer(Arc<Acceptor>);

impl Dial for InProcessDialer {
    fn dial(&self, _address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let (client, server) = duplex(1024);
        tokio::spawn(serve(stream::iter([Ok(server)]), Arc::clone(&self.0)));
        std::future::ready(Ok(Box::new(client) as Box<dyn Wire>)).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_stays_open() {
    let (acceptor, mut accepted) = acceptor();
    let to = PeerAddress {
        node: NodeId(1),
        address: "n1:1".to_owned(),
    };
    let transport = PeerTransport::through(Arc::new(InProcessDialer(acceptor)));
    let client = transport.connect(to, hello(NodeId(7))).await.unwrap();
    let (_hello, mut server) = accepted.recv().await.unwrap();
    sleep(20 * READ_TIMEOUT).await;
    client.tx.send("late".into()).await.unwrap();
    assert_eq!(receive(&mut server).await, Some("late".into()));
}

#[tokio::test]
async fn abandoned_transfer_resets_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = PeerAddress {
        node: NodeId(1),
        address: listener.local_addr().unwrap().to_string(),
    };
    let hello = Hello {
        class: Class::Snapshot,
        ..hello(NodeId(2))
    };
    let accept = async {
        let (mut socket, _address) = listener.accept().await.unwrap();
        FrameWriter::new(&mut socket)
            .send([Bytes::new()])
            .await
            .unwrap();
        socket
    };
    let (connection, socket) = tokio::join!(PeerTransport::default().connect(to, hello), accept);
    connection
        .unwrap()
        .tx
        .send(vec![0; 32 << 20].into())
        .await
        .unwrap();
    // An orderly close would wait behind the data, which this end does not read.
    timeout(TIMEOUT, socket.ready(tokio::io::Interest::ERROR))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        socket.take_error().unwrap().unwrap().kind(),
        io::ErrorKind::ConnectionReset
    );
}
