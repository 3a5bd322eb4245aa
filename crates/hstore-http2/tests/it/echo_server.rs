//! An echo server over an in-memory stream that reads and writes in chunks of a configurable size.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::{Buf as _, BytesMut};
use hstore_http2::{Body, Connection, IncomingRequest, Limits, Reason, Responder};
use http::HeaderMap;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

pub(crate) const LIMITS: Limits = Limits {
    stream_window_bytes: 100_000,
    connection_window_bytes: 300_000,
    streams_max: 50,
    early_resets_max: 5,
    faults_max: 5,
    head_bytes_max: 8 * 1024,
    out_bytes_max: 64 * 1024,
};

/// Serves a connection until it closes. Returns the reason, or `None` on EOF or an I/O error.
pub(crate) async fn serve(stream: DuplexStream, chunk_bytes: usize) -> Option<Reason> {
    let mut stream = stream;
    let mut connection = Connection::new(LIMITS);
    let mut input = BytesMut::new();
    let mut output = BytesMut::new();
    poll_fn(|context| {
        connection.unpark();
        loop {
            let mut is_idle = true;
            while !connection.is_full() && connection.ended().is_none() {
                let mut chunk = vec![0; chunk_bytes];
                let mut chunk = ReadBuf::new(&mut chunk);
                match Pin::new(&mut stream).poll_read(context, &mut chunk) {
                    Poll::Pending => break,
                    Poll::Ready(Err(_)) => return Poll::Ready(None),
                    Poll::Ready(Ok(())) if chunk.filled().is_empty() => return Poll::Ready(None),
                    Poll::Ready(Ok(())) => {
                        is_idle = false;
                        input.extend_from_slice(chunk.filled());
                        connection.receive(&mut input);
                    }
                }
            }
            while let Some(request) = connection.accept() {
                tokio::spawn(echo(request));
            }
            while !output.is_empty() || connection.take_output(&mut output) {
                let chunk = output.len().min(chunk_bytes);
                match Pin::new(&mut stream).poll_write(context, &output[..chunk]) {
                    Poll::Pending => break,
                    Poll::Ready(Err(_)) => return Poll::Ready(None),
                    Poll::Ready(Ok(written)) => {
                        is_idle = false;
                        output.advance(written);
                    }
                }
            }
            if output.is_empty()
                && let Some(ended) = connection.ended()
            {
                return Poll::Ready(Some(ended.0));
            }
            if is_idle && connection.try_park(context.waker(), !output.is_empty()) {
                return Poll::Pending;
            }
        }
    })
    .await
}

/// Echoes a request's body and trailers. `/whole` uses `try_send_complete` if the body has fully
/// arrived.
async fn echo(request: IncomingRequest) {
    let head = std::sync::Arc::clone(request.head());
    if head.uri.path() == "/whole"
        && let Some(body) = request.complete_body().cloned()
    {
        let mut fields = HeaderMap::new();
        fields.insert("whole", "yes".parse().unwrap());
        let block = hstore_http2::encode_headers(Some(200), &fields);
        let trailers = hstore_http2::encode_headers(None, &fields);
        let mut responder = request.into_responder();
        let write = |out: &mut BytesMut| out.extend_from_slice(&body);
        if !responder.try_send_complete(&block, body.len(), write, &trailers) {
            responder.send_head(200, &fields, false);
            if send(&mut responder, &body).await {
                responder.send_trailers(&fields);
            }
        }
        return;
    }
    let (head, mut body, mut responder) = request.into_parts();
    let mut fields = HeaderMap::new();
    if let Some(name) = head.headers.get("name") {
        fields.insert("name", name.clone());
    }
    responder.send_head(200, &fields, false);
    while let Some(data) = poll_fn(|context| body.poll_data(context)).await {
        let Ok(data) = data else {
            return;
        };
        if !send(&mut responder, &data).await {
            return;
        }
    }
    end(&mut body, &mut responder);
}

async fn send(responder: &mut Responder, mut data: &[u8]) -> bool {
    while !data.is_empty() {
        let sent = poll_fn(|context| responder.poll_send(context, data, false)).await;
        let Some(sent) = sent else {
            return false;
        };
        data = &data[sent..];
    }
    true
}

fn end(body: &mut Body, responder: &mut Responder) {
    match body.trailers() {
        Some(trailers) => responder.send_trailers(&trailers),
        None => responder.send_end(),
    }
}
