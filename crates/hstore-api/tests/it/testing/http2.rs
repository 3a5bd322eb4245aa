//! A gRPC client with control over HTTP/2 frames and flow control.

use bytes::Bytes;
use h2::SendStream;
use h2::client::{self, ResponseFuture, SendRequest};
use hyper::Request;
use tokio::net::TcpStream;

use super::World;

/// Opens an HTTP/2 connection with the specified stream flow-control window.
pub(crate) async fn h2_connect(world: &World, window: u32) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(world.address).await.unwrap();
    // Nagle's algorithm waits in real time, during which a paused clock runs past every timeout.
    stream.set_nodelay(true).unwrap();
    let mut settings = client::Builder::new();
    settings
        .initial_window_size(window)
        .initial_connection_window_size(1 << 24);
    let (sender, connection) = settings.handshake(stream).await.unwrap();
    tokio::spawn(async move {
        let _ended = connection.await;
    });
    sender.ready().await.unwrap()
}

pub(crate) fn h2_call(
    sender: &mut SendRequest<Bytes>,
    path: &str,
    extra: &[(&str, &str)],
) -> (ResponseFuture, SendStream<Bytes>) {
    let mut request = Request::post(format!("http://localhost{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in extra {
        request = request.header(*name, *value);
    }
    sender
        .send_request(request.body(()).unwrap(), false)
        .unwrap()
}
