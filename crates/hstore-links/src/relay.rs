//! Relays one connection in both directions, applying the link rules.
//!
//! Invariants:
//! - Data waits in a bounded queue, so a slow link applies backpressure to the sender.
//! - EOF and resets obey the same rules as data: they do not cross a cut link.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::rules::RuleTable;
use crate::{Break, Links, NodeNumber};

/// The number of chunks queued per direction. Reading pauses while the queue is full.
const CHUNKS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// The nodes at the two ends of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoints {
    /// The node that opened the connection.
    pub(crate) from: NodeNumber,
    pub(crate) to: NodeNumber,
}

enum Chunk {
    Bytes(Bytes),
    Eof,
    Reset,
}

/// Relays data until both directions reach EOF, either side resets, or a [`Break`] is injected.
pub(crate) async fn relay(client: TcpStream, server: TcpStream, ends: Endpoints, links: &Links) {
    for stream in [&client, &server] {
        // Disable Nagle's algorithm, which would hold small messages until the previous ACK.
        let _best_effort = stream.set_nodelay(true);
    }
    let mut breaks = links.breaks();
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    let forward = Pipe {
        link: (ends.from, ends.to),
        table: links.table(),
    };
    let reverse = Pipe {
        link: (ends.to, ends.from),
        table: links.table(),
    };
    let mut client_read = client_read;
    let mut client_write = client_write;
    let mut server_read = server_read;
    let mut server_write = server_write;
    let fault = tokio::select! {
        result = async {
            tokio::try_join!(
                forward.run(&mut client_read, &mut server_write),
                reverse.run(&mut server_read, &mut client_write),
            )
        } => {
            if result.is_err() {
                reset_half(client_write);
                reset_half(server_write);
            }
            return;
        }
        fault = wait_for_break(&mut breaks, ends) => fault,
    };
    // Only the socket of node `a` may stay half-open, whichever node opened the connection.
    let (side_a, side_b) = if fault.a == ends.from {
        ((client_read, client_write), (server_read, server_write))
    } else {
        ((server_read, server_write), (client_read, client_write))
    };
    reset_half(side_b.1);
    drop(side_b.0);
    if fault.half_open {
        let (mut read, _write) = side_a;
        let mut discard = [0; 4096];
        while read.read(&mut discard).await.is_ok_and(|count| count > 0) {}
    } else {
        reset_half(side_a.1);
    }
}

/// Makes `stream` send RST when it is closed.
pub(crate) fn reset(stream: &TcpStream) {
    // A connection that is already closed needs no reset.
    let _best_effort = stream.set_zero_linger();
}

/// Like [`reset`], but also suppresses the FIN that dropping the write half would send.
fn reset_half(half: OwnedWriteHalf) {
    reset(half.as_ref());
    half.forget();
}

async fn wait_for_break(breaks: &mut broadcast::Receiver<Break>, ends: Endpoints) -> Break {
    loop {
        match breaks.recv().await {
            Ok(fault) => {
                let pair = (fault.a, fault.b);
                if pair == (ends.from, ends.to) || pair == (ends.to, ends.from) {
                    return fault;
                }
            }
            Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// One direction of a connection.
struct Pipe {
    link: (NodeNumber, NodeNumber),
    table: watch::Receiver<RuleTable>,
}

impl Pipe {
    /// Forwards data until EOF. Returns an error if the connection is reset.
    async fn run(mut self, from: &mut OwnedReadHalf, to: &mut OwnedWriteHalf) -> io::Result<()> {
        let (sender, mut queue) = mpsc::channel(CHUNKS_MAX);
        let bandwidth = self
            .table
            .borrow()
            .bandwidth
            .clone()
            .filter(|it| it.to == self.link.1);
        let chunk_bytes = bandwidth.as_ref().map_or(usize::MAX, |it| it.chunk_bytes());
        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX.min(chunk_bytes)];
            loop {
                let chunk = match from.read(&mut buffer).await {
                    Ok(0) => Chunk::Eof,
                    Ok(count) => Chunk::Bytes(Bytes::copy_from_slice(&buffer[..count])),
                    Err(_) => Chunk::Reset,
                };
                let is_last = !matches!(chunk, Chunk::Bytes(_));
                let sent_at = match (&bandwidth, &chunk) {
                    (Some(bandwidth), Chunk::Bytes(bytes)) => bandwidth.enqueue(bytes.len()).await,
                    _ => Instant::now(),
                };
                if sender.send((sent_at, chunk)).await.is_err() || is_last {
                    return;
                }
            }
        };
        let write = async {
            while let Some((sent_at, chunk)) = queue.recv().await {
                self.wait_for_link(sent_at).await;
                match chunk {
                    Chunk::Bytes(bytes) => to.write_all(&bytes).await?,
                    Chunk::Eof => return to.shutdown().await,
                    Chunk::Reset => return Err(io::ErrorKind::ConnectionReset.into()),
                }
            }
            Ok(())
        };
        tokio::select! {
            written = write => written,
            // Keep writing until the queued chunks are delivered.
            () = async { read.await; std::future::pending().await } => Ok(()),
        }
    }

    /// Waits until the link is not cut and its delay has elapsed since `sent_at`.
    async fn wait_for_link(&mut self, sent_at: Instant) {
        let (from, to) = self.link;
        loop {
            let (is_cut, delay, is_precise) = {
                let table = self.table.borrow_and_update();
                (
                    table.is_cut(from, to),
                    table.delay(from, to),
                    !table.latencies.is_empty(),
                )
            };

            let due = sent_at + delay;
            if !is_cut && due <= Instant::now() {
                return;
            }
            tokio::select! {
                changed = self.table.changed() => if changed.is_err() { return },
                () = wait_until(due, is_precise), if !is_cut => return,
            }
        }
    }
}

/// Tokio's timer can be 2 ms late, which is as long as a round trip between zones.
async fn wait_until(due: Instant, is_precise: bool) {
    if !is_precise {
        return sleep_until(due).await;
    }
    let almost_due = due - Duration::from_millis(2);
    if almost_due > Instant::now() {
        sleep_until(almost_due).await;
    }
    let _canceled =
        tokio::task::spawn_blocking(move || std::thread::sleep(due - Instant::now())).await;
}
