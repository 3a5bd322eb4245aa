//! Handles the leader's heartbeats and appends.
//!
//! Invariants:
//! - A malformed message fails its request or connection and never stops the node.
//! - An append connection closes at its first error, discarding the requests pipelined after it.
//! - Every append gets a response, in order, except for accepted notices.
//! - The entries of a notice are synced at the latest with the next other append, heartbeat or
//!   vote, or when their connection closes.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogIndex, NodeId};
use openraft::raft::AppendError;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Follower;
use crate::damage::Cause;
use crate::env::Duplex;
use crate::peer::{Rejection, decode_request};
use crate::raft::codec::encode_payload;
use crate::raft::replica::{fenced, stopped};
use crate::raft::replication::append_connection::{AppendReader, SyncedEntries};
use crate::raft::types::core_log_id;
use crate::raft::wire;

impl Follower {
    pub(crate) async fn handle_heartbeat(&self, body: &Bytes) -> Result<Bytes, Rejection> {
        let request = wire::decode_append(decode_request(body)?, Vec::new());
        let mut request = request.ok_or_else(Rejection::malformed)?;
        self.election.record_contact(&request.vote);
        self.election.contact.lock().last_heartbeat = Some(Instant::now());
        if self.log.disk.is_hung() {
            // openraft would queue a response for as long as the disk hangs.
            return Err(Rejection::disk_hung());
        }
        self.check_leader_log(&request);
        if self.replica.is_fenced() {
            // Take only the leader's identity from it.
            request.prev_log_id = None;
            request.leader_commit = None;
        }
        let prev = request.prev_log_id;
        self.log.sync_deferred();
        let response = self
            .replica
            .raft
            .append_entries(request)
            .await
            .map_err(stopped)?;
        let result = match response {
            _ if self.replica.is_fenced() => return Err(fenced()),
            // A full node tracks the leader, but must not count towards its quorum.
            Ok(_) if self.log.disk.is_blocked() || self.election.is_out_of_memory() => {
                return Err(Rejection::new(
                    ErrorCode::DiskFull,
                    "this member's disk or memory is full",
                ));
            }
            Err(AppendError::Conflict { .. }) => {
                // A heartbeat names the last entry that this node acknowledged as durable.
                let index = prev.map_or(0, |id| id.index);
                self.replica.fence.raise(Cause::RolledBack(LogIndex(index)));
                return Err(fenced());
            }
            Ok(_) | Err(AppendError::HigherVote(_)) => response,
        };
        Ok(wire::encode_append_result(&result, false, false))
    }

    /// Serves an append connection from a leader.
    pub(crate) async fn serve_appends(
        self: &Arc<Self>,
        from: NodeId,
        duplex: Duplex,
        has_watchers: impl Fn() -> bool,
    ) {
        let (synced, changes) = watch::channel(SyncedEntries::default());
        tokio::select! {
            // Acknowledgments first: the leader waits for them.
            biased;
            () = self.handle_appends(from, duplex, synced, has_watchers) => {}
            () = self.commit_synced(changes) => {}
        }
    }

    async fn handle_appends(
        self: &Arc<Self>,
        from: NodeId,
        Duplex { tx, rx }: Duplex,
        synced: watch::Sender<SyncedEntries>,
        has_watchers: impl Fn() -> bool,
    ) {
        // openraft responds in request order.
        let (notice_tx, notice_rx) = std::sync::mpsc::channel();
        let receipts = tx.downgrade();
        let reader = AppendReader {
            rx,
            receipts,
            synced: synced.clone(),
        };
        let state = (reader, self.clone(), notice_tx);
        let requests = futures::stream::unfold(state, |(mut rx, this, notice_tx)| async move {
            let append = rx.next().await;
            match &append {
                Some((notice, true, _)) => {
                    if let Some((first, last)) = notice.entries.first().zip(notice.entries.last()) {
                        let entries = core_log_id(&first.log_id)..=core_log_id(&last.log_id);
                        this.log.entries.writer().defer_sync(entries);
                    }
                }
                Some((_, false, _)) | None => this.log.sync_deferred(),
            }
            let (request, is_notice, lineage) = append?;
            // Both checks precede openraft, which would truncate whatever conflicts.
            this.check_leader_lineage(request.vote, &lineage);
            this.check_leader_log(&request);
            let admission = &this.log.disk.admission;
            if admission.is_limited() && !request.entries.is_empty() {
                let sizes = request
                    .entries
                    .iter()
                    .map(|it| encode_payload(&it.payload).len() as u64);
                if !Box::pin(admission.admit_entries(sizes.sum())).await {
                    this.log.sync_deferred();
                    return None;
                }
            }
            if this.replica.is_fenced() || this.election.is_out_of_memory() {
                this.log.sync_deferred();
                return None;
            }
            this.election.record_contact(&request.vote);
            notice_tx.send(is_notice).ok()?;
            Some((request, (rx, this, notice_tx)))
        });
        let results = self.replica.raft.stream_append(requests);
        let mut results = std::pin::pin!(results);
        while let Some(result) = results.next().await {
            let Ok(result) = result else { return };
            let failed = result.is_err();
            let is_notice = notice_rx.try_recv().unwrap_or_default();
            if is_notice && !failed {
                continue;
            }
            // openraft yields a result once its entries are synced, so this acknowledges durability.
            if let Ok(matching) = result {
                synced.send_if_modified(|it| {
                    let previous = std::mem::replace(&mut it.follower, matching);
                    it.leader.map(|(_vote, id)| id) > previous
                });
            }
            let response =
                wire::encode_append_result(&result, !has_watchers(), self.commits_early(from));
            if tx.send(response).await.is_err() || failed {
                tracing::debug!(%from, failed, "closing append connection");
                // openraft stops reading the requests, so they do not see the connection close.
                self.log.sync_deferred();
                return;
            }
        }
    }
}
