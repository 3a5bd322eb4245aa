//! Proxy tests. The test process acts as node 1 and an echo server as node 2.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait before concluding that no data is delivered.
const SILENCE: Duration = Duration::from_millis(150);

struct Fixture {
    proxy: Proxy,
    advertised: SocketAddr,
    backend: SocketAddr,
    echo: JoinHandle<()>,
}

async fn echo(backend: SocketAddr) {
    let listener = TcpListener::bind(backend).await.unwrap();
    let mut connections = JoinSet::new();
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        connections.spawn(async move {
            let mut byte = [0];
            while let Ok(1) = stream.read(&mut byte).await {
                if stream.write_all(&byte).await.is_err() {
                    return;
                }
            }
        });
    }
}

impl Fixture {
    fn new() -> Fixture {
        let host = Ipv4Addr::LOCALHOST;
        let take = || SocketAddr::from((host, take_port(&[host]).unwrap()));
        let backend = take();
        let advertised = take();
        let mut proxy = Proxy::new();
        proxy.origins().register_host(1, host.into());
        let route = Route {
            advertised,
            backend,
            node: 2,
            has_rules: true,
        };
        proxy.add_route(route).unwrap();
        let echo = tokio::spawn(echo(backend));
        Fixture {
            proxy,
            advertised,
            backend,
            echo,
        }
    }

    async fn connect(&self) -> TcpStream {
        let start = Instant::now();
        loop {
            match TcpStream::connect(self.advertised).await {
                Ok(stream) => return stream,
                Err(error) => assert!(start.elapsed() < TIMEOUT, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn send(stream: &mut TcpStream, byte: u8) {
    stream.write_all(&[byte]).await.unwrap();
}

async fn expect_byte(stream: &mut TcpStream, byte: u8) {
    let mut buffer = [0];
    let read = timeout(TIMEOUT, stream.read_exact(&mut buffer)).await;
    read.expect("timed out waiting for the echo").unwrap();
    assert_eq!(buffer, [byte]);
}

async fn expect_silence(stream: &mut TcpStream) {
    let mut buffer = [0];
    let read = timeout(SILENCE, stream.read(&mut buffer)).await;
    assert!(read.is_err(), "expected no data: {read:?}");
}

async fn read_error(stream: &mut TcpStream) -> ErrorKind {
    let mut buffer = [0];
    let read = timeout(TIMEOUT, stream.read(&mut buffer)).await;
    read.expect("expected a reset").unwrap_err().kind()
}

#[tokio::test]
async fn cut_holds_data_until_removed() {
    let net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    let links = net.proxy.links();
    let cut = links.add_rule(between(&[1], &[2]), LinkFault::Cut);
    send(&mut stream, 2).await;
    expect_silence(&mut stream).await;
    links.remove_rule(cut);
    expect_byte(&mut stream, 2).await;
}

#[tokio::test]
async fn cut_does_not_affect_other_links() {
    let net = Fixture::new();
    net.proxy
        .links()
        .add_rule(between(&[1, 2], &[3]), LinkFault::Cut);
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
}

#[tokio::test]
async fn one_way_cut_leaves_reverse_direction_open() {
    let net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    let links = net.proxy.links();
    // Cut only the responses. The request arrives, so its echo is ready when this cut is removed.
    let reverse = links.add_rule(vec![(2, 1)], LinkFault::Cut);
    send(&mut stream, 2).await;
    expect_silence(&mut stream).await;
    let forward = links.add_rule(vec![(1, 2)], LinkFault::Cut);
    send(&mut stream, 3).await;
    links.remove_rule(reverse);
    expect_byte(&mut stream, 2).await;
    expect_silence(&mut stream).await;
    links.remove_rule(forward);
    expect_byte(&mut stream, 3).await;
}

#[tokio::test]
async fn delay_adds_latency_and_preserves_order() {
    let net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    let delay = Duration::from_millis(60);
    net.proxy
        .links()
        .add_rule(between(&[1], &[2]), LinkFault::Delay(delay));
    let start = Instant::now();
    send(&mut stream, 2).await;
    send(&mut stream, 3).await;
    expect_byte(&mut stream, 2).await;
    assert!(start.elapsed() >= delay * 2, "delayed in both directions");
    expect_byte(&mut stream, 3).await;
}

#[tokio::test]
async fn reset_only_affects_open_connections() {
    let net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    net.proxy.links().break_now(Break {
        a: 2,
        b: 1,
        half_open: false,
    });
    assert_eq!(read_error(&mut stream).await, ErrorKind::ConnectionReset);
    let mut stream = net.connect().await;
    send(&mut stream, 2).await;
    expect_byte(&mut stream, 2).await;
}

#[tokio::test]
async fn half_open_connection_stays_silent() {
    let net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    net.proxy.links().break_now(Break {
        a: 1,
        b: 2,
        half_open: true,
    });
    expect_silence(&mut stream).await;
    send(&mut stream, 2).await;
    expect_silence(&mut stream).await;
}

#[tokio::test]
async fn refuses_connections_while_node_is_down() {
    let mut net = Fixture::new();
    let mut stream = net.connect().await;
    send(&mut stream, 1).await;
    expect_byte(&mut stream, 1).await;
    net.echo.abort();
    let mut rest = Vec::new();
    let _reset_or_end = timeout(TIMEOUT, stream.read_to_end(&mut rest))
        .await
        .expect("the connection should close");
    let start = Instant::now();
    let is_refused = |result: std::io::Result<TcpStream>| {
        result.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    while !is_refused(TcpStream::connect(net.advertised).await) {
        assert!(start.elapsed() < TIMEOUT, "the listener did not close");
    }
    net.echo = tokio::spawn(echo(net.backend));
    let mut stream = net.connect().await;
    send(&mut stream, 2).await;
    expect_byte(&mut stream, 2).await;
}
