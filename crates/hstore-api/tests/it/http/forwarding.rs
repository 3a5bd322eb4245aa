//! Tests of the forwarder's choice of member and of its flow control, against fake etcd members.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use hstore_api::{Forwarder, FutureRefusals, WaitingApi};
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_tls::{Port, Security};
use hyper::{Request, Response};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::testing::*;

/// Starts a member that responds to a call with its `name` and with the stream's window in KiB, and
/// then keeps the stream open. Returns its address, and the switch that isolates it.
async fn member(name: &'static str) -> (SocketAddr, Arc<AtomicBool>) {
    let (listener, address) = bind().await;
    let switch = Arc::new(AtomicBool::new(false));
    let is_isolated = Arc::clone(&switch);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let is_isolated = Arc::clone(&is_isolated);
            tokio::spawn(async move {
                let mut builder = h2::server::Builder::new();
                let mut connection = builder
                    .max_send_buffer_size(1 << 30)
                    .handshake(stream)
                    .await
                    .unwrap();
                while let Some(Ok((request, response))) = connection.accept().await {
                    tokio::spawn(respond(name, is_isolated.load(Relaxed), request, response));
                }
            });
        }
    });
    (address, switch)
}

async fn respond(
    name: &str,
    is_isolated: bool,
    mut request: Request<h2::RecvStream>,
    mut response: SendResponse<Bytes>,
) {
    while request.body_mut().data().await.is_some() {}
    let status = match request.uri().path() {
        path if path.starts_with("/hstore.") => Status::unimplemented(""),
        _ if is_isolated && request.headers().contains_key("hasleader") => {
            Status::unavailable("etcdserver: no leader")
        }
        "/etcdserverpb.Auth/RoleList" => match request.headers().get("token") {
            Some(token) if token == "root" => Status::ok(""),
            _ => Status::permission_denied(""),
        },
        path if path.starts_with("/grpc.health.") => Status::ok(""),
        _ => {
            let mut body = response.send_response(Response::new(()), false).unwrap();
            body.reserve_capacity(1 << 30);
            let text = format!("{name} {}", body.capacity() / 1024);
            body.reserve_capacity(0);
            body.send_data(text.into(), false).unwrap();
            return drop(poll_fn(|context| body.poll_reset(context)).await);
        }
    };
    response.send_response(status.into_http(), true).unwrap();
}

/// Connects to a new forwarder with 256 MiB of memory.
async fn connect(members: &[SocketAddr]) -> SendRequest<Bytes> {
    connect_counting(members, FutureRefusals::default()).await
}

async fn connect_counting(members: &[SocketAddr], refusals: FutureRefusals) -> SendRequest<Bytes> {
    let urls = members
        .iter()
        .map(|it| format!("http://{it}").parse().unwrap());
    let forwarder = Forwarder::new(urls.collect(), Security::default(), true, Some(256 << 20))
        .with_users(Arc::default(), refusals);
    let (_identity, published) = watch::channel(ProbeResponse::default());
    let api = WaitingApi::new(Security::default(), published).with_forwarder(forwarder, 8);
    let (listener, address) = bind().await;
    tokio::spawn(api.serve(listener, Port::Client, true, CancellationToken::new()));
    let stream = TcpStream::connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn open(client: &SendRequest<Bytes>, method: &str) -> (Bytes, h2::RecvStream) {
    let request = Request::post(format!("http://localhost/etcdserverpb.{method}"));
    let request = request
        .header("content-type", "application/grpc")
        .body(())
        .unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, _body) = client.send_request(request, true).unwrap();
    let mut body = within(response).await.unwrap().into_body();
    (within(body.data()).await.unwrap().unwrap(), body)
}

#[tokio::test]
async fn open_connection_leaves_an_isolated_member() {
    let (a, is_isolated) = member("a").await;
    let (b, _) = member("b").await;
    let client = connect(&[a, b]).await;
    let (first, mut watch) = open(&client, "Watch/Watch").await;
    assert_eq!(first, "a 64");
    is_isolated.store(true, Relaxed);
    let trailers = within(watch.trailers()).await.unwrap().unwrap();
    assert_eq!(
        Status::from_header_map(&trailers).unwrap().code(),
        tonic::Code::Unavailable
    );
    assert_eq!(open(&client, "KV/Put").await.0, "b 64");
}

#[tokio::test]
async fn reads_get_large_windows_within_the_memory_budget() {
    let client = connect(&[member("a").await.0]).await;
    let large = || {
        within(async {
            loop {
                let (window, stream) = open(&client, "KV/Range").await;
                if window == "a 4096" {
                    return stream;
                }
            }
        })
    };
    let held = [large().await, large().await];
    assert_eq!(open(&client, "KV/Range").await.0, "a 64");
    drop(held);
    drop(large().await);
}

#[tokio::test]
async fn only_accepted_requests_that_hstore_will_refuse_are_counted() {
    let refusals = FutureRefusals::default();
    let client = connect_counting(&[member("a").await.0], refusals.clone()).await;
    for (method, token) in [
        ("Cluster/MemberList", None),
        ("Cluster/MemberList", None),
        ("Cluster/MemberList", Some("app")),
        ("Auth/Authenticate", None),
        ("Auth/RoleList", None),
        ("KV/Compact", Some("root")),
        ("KV/Compact", Some("app")),
    ] {
        let request = Request::post(format!("http://localhost/etcdserverpb.{method}"))
            .header("content-type", "application/grpc");
        let request = token
            .into_iter()
            .fold(request, |it, token| it.header("token", token));
        let mut client = client.clone().ready().await.unwrap();
        within(
            client
                .send_request(request.body(()).unwrap(), true)
                .unwrap()
                .0,
        )
        .await
        .unwrap();
    }
    let problem = refusals
        .problem()
        .unwrap()
        .replace(" (last from 127.0.0.1)", "");
    assert!(
        problem.contains(": 2 MemberList without a login, 1 Compact without the root role;"),
        "{problem}"
    );
}
