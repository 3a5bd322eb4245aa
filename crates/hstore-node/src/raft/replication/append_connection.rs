//! The framing and flow control of an append connection (ADR 0035).
//!
//! Small appends are sent as they are. Others are announced and then sent in fragments, within a
//! [`Window`]. The follower confirms each fragment with a *receipt*, which is an empty frame.
//!
//! Invariants:
//! - Fragments are sent only after a response has shown that the follower accepts them.
//! - Sending never waits, so the leader always reads receipts and the two ends cannot deadlock.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{mpsc, watch};

use crate::env::{Duplex, FRAME_BYTES_MAX};
use crate::peer::{RpcClient, Window, decode, read_frame};
use crate::raft::lineage::Tenure;
use crate::raft::types::{RaftLogId, RpcError, TypeConfig, Vote, network_error};
use crate::raft::wire::{self, AppendResponse, AppendWire};

/// The leader's end.
pub(super) struct AppendConnection {
    duplex: Duplex,
    rpc: RpcClient,
    follower: NodeId,
    window: Window,
    /// Sent with the first append.
    lineage: Vec<Tenure>,
    /// `None` until the first response.
    accepts_fragments: Option<bool>,
    /// The frames of each append that has not been started.
    queued: VecDeque<Vec<Bytes>>,
    /// The rest of the append that is being sent, and whether it is sent in fragments.
    current: VecDeque<Bytes>,
    is_fragmented: bool,
    /// Whether the last flush ended because the transport's queue was full.
    is_blocked: bool,
}

pub(super) enum Event {
    Response(AppendResponse),
    /// The follower has received, or the transport has taken, some of the data.
    Progress,
}

impl AppendConnection {
    pub(in crate::raft) fn new(
        duplex: Duplex,
        rpc: RpcClient,
        follower: NodeId,
        lineage: Vec<Tenure>,
    ) -> AppendConnection {
        AppendConnection {
            duplex,
            rpc,
            follower,
            window: Window::new(),
            lineage,
            accepts_fragments: None,
            queued: VecDeque::new(),
            current: VecDeque::new(),
            is_fragmented: false,
            is_blocked: false,
        }
    }

    /// Returns whether `request` is small enough to be the first on a connection.
    pub(super) fn can_open_with(request: &AppendEntriesRequest<TypeConfig>) -> bool {
        Window::new().try_send_whole(total_bytes(&wire::encode_append(request, false)))
    }

    pub(in crate::raft) fn is_closed(&self) -> bool {
        self.duplex.tx.is_closed()
    }

    pub(in crate::raft) fn round_trip(&self) -> Duration {
        self.rpc.round_trip(self.follower).unwrap_or_default()
    }

    pub(super) fn has_receipts(&self) -> bool {
        self.accepts_fragments == Some(true)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.current.is_empty() || !self.queued.is_empty()
    }

    /// Sends as much of an append as there is room for. [`Self::flush`] sends the rest.
    pub(in crate::raft) fn send(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        is_notice: bool,
    ) {
        self.queued
            .push_back(wire::encode_append(request, is_notice));
        self.flush();
    }

    /// Sends a frame between two appends. There must be nothing unsent.
    pub(super) fn send_optional(&mut self, frame: Bytes) {
        assert!(
            !self.has_unsent(),
            "the frames of an append are consecutive"
        );
        let _dropped = self.duplex.tx.try_send(frame);
    }

    /// Cancel safe.
    pub(super) async fn next_event(&mut self) -> Result<Event, RpcError> {
        let frame = tokio::select! {
            // Responses first: they advance the commit index.
            biased;
            frame = self.duplex.rx.recv() => frame.ok_or_else(|| network_error("connection lost"))?,
            Ok(_permit) = self.duplex.tx.reserve(), if self.is_blocked => return Ok(Event::Progress),
        };
        if frame.is_empty() && self.rpc.record_receipt(self.follower, &mut self.window) {
            return Ok(Event::Progress);
        }
        let response = wire::decode_append_result(&frame);
        let response = response.ok_or_else(|| network_error("malformed append response"))?;
        self.accepts_fragments =
            Some(response.accepts_fragments && !Bug::AppendsIgnoreBandwidth.is_enabled());
        Ok(Event::Response(response))
    }

    /// Sends the frames that the window allows. Call it after each event.
    pub(in crate::raft) fn flush(&mut self) {
        self.is_blocked = false;
        while self.has_unsent() {
            if self.duplex.tx.capacity() == 0 {
                self.is_blocked = true;
                break;
            }
            let Some(frame) = self.next_frame() else {
                break;
            };
            // The transport closes both directions, so `next_event` reports the failure.
            let _closed = self.duplex.tx.try_send(frame);
        }
    }

    fn next_frame(&mut self) -> Option<Bytes> {
        if self.current.is_empty() {
            let is_small = self
                .window
                .try_send_whole(total_bytes(self.queued.front()?));
            self.is_fragmented = match self.accepts_fragments {
                _ if is_small => false,
                Some(accepts) => accepts,
                // Only the first response tells how the follower wants a large append.
                None => return None,
            };
            self.current = self.queued.pop_front()?.into();
            if !self.lineage.is_empty() {
                self.current[0] =
                    wire::add_lineage(&self.current[0], std::mem::take(&mut self.lineage));
            }
            if self.is_fragmented {
                return Some(wire::encode_announcement(self.current.make_contiguous()));
            }
        }
        if !self.is_fragmented {
            return self.current.pop_front();
        }
        if !self.window.has_room() {
            return None;
        }
        let frame = self.current.front_mut()?;
        let fragment = frame.split_to(frame.len().min(self.window.fragment_bytes()));
        if frame.is_empty() {
            self.current.pop_front();
        }
        self.window.on_fragment(fragment.len());
        Some(fragment)
    }
}

fn total_bytes(frames: &[Bytes]) -> usize {
    frames.iter().map(Bytes::len).sum()
}

/// The entries that the two ends of one append connection have synced.
#[derive(Clone, Copy, Default)]
pub(in crate::raft) struct SyncedEntries {
    /// The leader's last announcement.
    pub(in crate::raft) leader: Option<(Vote, RaftLogId)>,
    /// This node's last acknowledgment. It accepted that entry while it followed this leader.
    pub(in crate::raft) follower: Option<RaftLogId>,
}

/// The follower's end.
pub(in crate::raft) struct AppendReader {
    pub(in crate::raft) rx: mpsc::Receiver<Bytes>,
    /// Weak, because dropping the sender of the responses must close the connection.
    pub(in crate::raft) receipts: mpsc::WeakSender<Bytes>,
    pub(in crate::raft) synced: watch::Sender<SyncedEntries>,
}

impl AppendReader {
    /// Reads the next append, whether it is a notice, and any lineage.
    pub(in crate::raft) async fn next(
        &mut self,
    ) -> Option<(AppendEntriesRequest<TypeConfig>, bool, Vec<Tenure>)> {
        let mut header: AppendWire = read_frame(&mut self.rx).await?;
        while let Some(announced) = header.synced() {
            self.synced.send_modify(|it| it.leader = Some(announced));
            header = read_frame(&mut self.rx).await?;
        }
        let mut payloads = Vec::new();
        if header.fragmented.is_empty() {
            for _ in 0..header.frames_to_follow() {
                payloads.push(self.rx.recv().await?);
            }
        } else {
            // Boxed to keep the future of a small append small.
            payloads = Box::pin(self.reassemble(&header.fragmented)).await?;
            header = decode(&payloads.remove(0))?;
        }
        let is_notice = header.is_notice;
        let lineage = std::mem::take(&mut header.lineage);
        let request = wire::decode_append(header, payloads);
        if request.is_none() {
            tracing::warn!("closing peer connection: malformed append");
        }
        request.map(|request| (request, is_notice, lineage))
    }

    /// Reads one frame for each of the announced lengths.
    async fn reassemble(&mut self, lengths: &[u32]) -> Option<Vec<Bytes>> {
        let lengths = lengths.iter().map(|len| *len as usize);
        if lengths.clone().sum::<usize>() > FRAME_BYTES_MAX {
            return None;
        }
        let mut frames = Vec::new();
        for len in lengths {
            let mut frame = self.next_fragment(len).await?;
            if frame.len() < len {
                let mut joined = BytesMut::with_capacity(len);
                joined.extend_from_slice(&frame);
                while joined.len() < len {
                    joined.extend_from_slice(&self.next_fragment(len - joined.len()).await?);
                }
                frame = joined.freeze();
            }
            frames.push(frame);
        }
        Some(frames)
    }

    async fn next_fragment(&mut self, bytes_max: usize) -> Option<Bytes> {
        let fragment = self.rx.recv().await?;
        self.receipts.upgrade()?.send(Bytes::new()).await.ok()?;
        (1..=bytes_max)
            .contains(&fragment.len())
            .then_some(fragment)
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::peer::Directory;
    use crate::raft::types::{Entry, raft_log_id};
    use crate::runtime::{Shutdown, Tasks};
    use crate::testing::{DialFn, first_node, log_id};

    fn large_request() -> AppendEntriesRequest<TypeConfig> {
        let entry = |index| Entry::new_blank(raft_log_id(log_id(index)));
        AppendEntriesRequest {
            vote: Vote::new_committed(9, 1),
            prev_log_id: None,
            entries: (0..1000).map(entry).collect(),
            leader_commit: None,
        }
    }

    #[tokio::test]
    async fn follower_of_an_earlier_release_gets_no_fragments() {
        let transport = std::sync::Arc::new(DialFn(|| Ok(Duplex::pair().0)));
        let directory = Directory::new(first_node(), transport, Shutdown::default());
        let rpc = RpcClient::new(directory, Tasks::new(Shutdown::default(), 1, None));
        let (near, mut far) = Duplex::pair();
        let mut connection = AppendConnection::new(near, rpc, NodeId(2), Vec::new());
        connection.send(&large_request(), false);
        assert!(far.rx.is_empty());
        let response_of_0_3_0 = Bytes::from_static(&[1, 8, 1]);
        far.tx.send(response_of_0_3_0).await.unwrap();
        assert!(connection.next_event().await.is_ok());
        connection.flush();
        assert_eq!(
            vec![far.rx.try_recv().unwrap()],
            wire::encode_append(&large_request(), false)
        );
    }

    #[tokio::test]
    async fn fragments_must_match_their_announcement() {
        let frame = wire::encode_append(&large_request(), false).remove(0);
        let too_many = FRAME_BYTES_MAX / frame.len() + 1;
        for (announced, fragments, is_valid) in [
            (1, vec![frame.slice(..9), frame.slice(9..)], true),
            (1, vec![frame.slice(..9), frame.clone()], false),
            (1, vec![Bytes::new(), frame.clone()], false),
            (too_many, vec![], false),
        ] {
            let (near, Duplex { tx, rx }) = Duplex::pair();
            let announcement = wire::encode_announcement(&vec![frame.clone(); announced]);
            for frame in [announcement].into_iter().chain(fragments) {
                near.tx.send(frame).await.unwrap();
            }
            let receipts = tx.downgrade();
            assert_eq!(
                AppendReader {
                    rx,
                    receipts,
                    synced: watch::Sender::default()
                }
                .next()
                .await
                .is_some(),
                is_valid
            );
        }
    }
}
