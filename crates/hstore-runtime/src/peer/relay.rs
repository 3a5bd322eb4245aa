//! Relays frames between the node's channels and a peer connection.

use std::sync::Arc;
use std::time::Duration;

use crate::telemetry::metrics::{PEERS, PeerMeter};
use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_node::{Duplex, FRAMES_IN_FLIGHT_MAX};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::wire::{FrameReader, FrameWriter, KEEPALIVE_INTERVAL};

/// How long one direction may keep draining after the other has closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a transfer that its sender has abandoned. Its data would delay the next attempt.
const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// The socket-side ends of the channels in a node's [`Duplex`].
pub(super) struct Relay {
    outgoing: mpsc::Receiver<Bytes>,
    incoming: mpsc::Sender<Bytes>,
    /// Canceled when either direction closes.
    closed: CancellationToken,
    meter: Arc<PeerMeter>,
    /// Whether this end sends log entries or a snapshot.
    pub(super) is_transfer: bool,
}

/// Creates the node's end of a peer connection and the matching relay.
pub(super) fn relay_pair(peer: NodeId) -> (Duplex, Relay) {
    let (tx, outgoing) = mpsc::channel(FRAMES_IN_FLIGHT_MAX);
    let (incoming, rx) = mpsc::channel(FRAMES_IN_FLIGHT_MAX);
    let relay = Relay {
        outgoing,
        incoming,
        closed: CancellationToken::new(),
        meter: PEERS.get_or_insert(peer),
        is_transfer: false,
    };
    (Duplex { tx, rx }, relay)
}

impl Relay {
    /// Relays frames until either direction closes, and then drains the other.
    pub(super) async fn run(
        self,
        reader: FrameReader<impl AsyncRead + Unpin>,
        writer: FrameWriter<impl AsyncWrite + Unpin>,
    ) {
        let Relay {
            outgoing,
            incoming,
            closed,
            meter,
            is_transfer,
        } = self;
        let both = async {
            tokio::join!(
                send(outgoing, writer, &closed, &meter),
                receive(reader.trusted(), incoming, &closed, &meter)
            )
        };
        let deadline = async {
            closed.cancelled().await;
            sleep(if is_transfer {
                TRANSFER_DRAIN_TIMEOUT
            } else {
                DRAIN_TIMEOUT
            })
            .await;
        };
        tokio::select! {
            biased;
            _both = both => {}
            () = deadline => tracing::debug!("timed out waiting for a peer to close its connection"),
        }
    }
}

/// Writes the node's frames until its channel closes, or until the read side has closed and the
/// queue is empty. A write error does not stop the read side, which may still have frames to
/// deliver.
async fn send(
    mut frames: mpsc::Receiver<Bytes>,
    mut writer: FrameWriter<impl AsyncWrite + Unpin>,
    closed: &CancellationToken,
    meter: &PeerMeter,
) {
    let mut batch = Vec::with_capacity(FRAMES_IN_FLIGHT_MAX);
    loop {
        let next = async {
            tokio::select! {
                biased; // Send queued frames before handling the close.
                count = frames.recv_many(&mut batch, FRAMES_IN_FLIGHT_MAX) => count,
                () = closed.cancelled() => 0,
            }
        };
        let sent = match timeout(KEEPALIVE_INTERVAL, next).await {
            Ok(0) => break,
            Ok(_frames) => {
                let bytes: usize = batch.iter().map(Bytes::len).sum();
                meter.sent_bytes.add(bytes as u64);
                writer.send(batch.drain(..)).await
            }
            Err(_idle) => writer.send_keepalive().await,
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot write to a peer connection");
            return;
        }
    }
    closed.cancel();
    if let Err(error) = writer.shutdown().await {
        tracing::debug!(%error, "cannot shut down a peer connection");
    }
}

/// Delivers incoming frames until the peer, the node or the write side closes. Then discards the
/// remaining input, because closing with unread bytes resets the connection and loses unsent
/// output.
async fn receive(
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    node: mpsc::Sender<Bytes>,
    closed: &CancellationToken,
    meter: &PeerMeter,
) {
    let deliver = async {
        let log =
            |error: &std::io::Error| tracing::debug!(%error, "cannot read from a peer connection");
        while let Ok(Some(frame)) = reader.next().await.inspect_err(log) {
            meter.received_bytes.add(frame.len() as u64);
            if node.send(frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased; // Stop delivering as soon as the connection is closed.
        () = node.closed() => {}
        () = closed.cancelled() => {}
        () = deliver => {}
    }
    closed.cancel();
    drop(node);
    while let Ok(Some(_frame)) = reader.next().await {}
}
