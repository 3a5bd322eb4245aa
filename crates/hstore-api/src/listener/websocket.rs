//! Relays between a WebSocket and a call of the JSON gateway.
//!
//! The relay runs in the task of its connection, so the connection limit, the write timeout and the
//! revocation of certificates apply as they do to HTTP.
//!
//! Invariants:
//! - The client's next message is read only when the call has taken the previous one.
//! - The call is canceled when the client disconnects.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

use super::send_budget::{BudgetedBody, SendBudget};
use crate::web::{Upgrade, WEBSOCKET_MESSAGE_BYTES_MAX};

/// The size of the read buffer, and the limit on unsent control frames.
const BUFFER_BYTES: usize = 4 * 1024;

/// Serves `upgrade` on `stream`. `unread` holds the bytes that arrived with the handshake.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    unread: Bytes,
    upgrade: Upgrade,
    budget: Arc<SendBudget>,
    shutdown: &CancellationToken,
) -> Result<(), Error> {
    let _read_buffer = upgrade.charge();
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(BUFFER_BYTES)
        .max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let mut socket =
        WebSocketStream::from_partially_read(stream, unread.into(), Role::Server, Some(config))
            .await;
    let (sender, receiver) = mpsc::channel(1);
    let requests = ReceiverStream::new(receiver).map(|data| Ok::<_, Status>(Frame::data(data)));
    let call = upgrade.run(Body::new(StreamBody::new(requests)));
    let responses = call.map(|body| BudgetedBody::new(body, budget).into_data_stream());
    let mut responses = pin!(responses.flatten_stream());
    let mut pending: Option<Bytes> = None;
    let (code, reason) = loop {
        tokio::select! {
            // Requests come before responses, or a busy watch could never be canceled.
            biased;
            () = shutdown.cancelled() => break (CloseCode::Away, "the node is stopping".into()),
            permit = sender.reserve(), if pending.is_some() => {
                // A call that takes a single request has dropped the receiver.
                if let (Ok(permit), Some(data)) = (permit, pending.take()) {
                    permit.send(data);
                }
            }
            message = socket.next(), if pending.is_none() => match message {
                Some(Ok(Message::Text(text))) => pending = Some(text.into()),
                Some(Ok(Message::Binary(data))) => pending = Some(data),
                // The library has queued the reply.
                Some(Ok(Message::Close(_))) => return socket.flush().await,
                Some(Ok(_ping_or_pong)) => {}
                Some(Err(Error::Capacity(error))) => break (CloseCode::Size, error.to_string()),
                Some(Err(error)) => return Err(error),
                None => return Ok(()),
            },
            response = responses.next() => match response {
                Some(Ok(line)) => send_text(&mut socket, line.trim_ascii_end()).await?,
                Some(Err(status)) => break (CloseCode::Again, status.message().to_owned()),
                None => break (CloseCode::Normal, String::new()),
            },
        }
    };
    let reason = reason.into();
    socket.close(Some(CloseFrame { code, reason })).await
}

/// Writes a message directly. The library would copy it, outside the send budget, to a buffer that
/// never shrinks.
async fn send_text<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut WebSocketStream<S>,
    text: &[u8],
) -> Result<(), Error> {
    // A partly written pong must not be interrupted.
    socket.flush().await?;
    let header = FrameHeader {
        opcode: OpCode::Data(Data::Text),
        ..FrameHeader::default()
    };
    let mut head = Vec::new();
    header.format(text.len() as u64, &mut head)?;
    let stream = socket.get_mut();
    let mut frame = bytes::Buf::chain(&head[..], text);
    stream.write_all_buf(&mut frame).await?;
    Ok(stream.flush().await?)
}
