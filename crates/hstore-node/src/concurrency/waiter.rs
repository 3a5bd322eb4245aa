//! Drives a claim: joins the queue, waits for its turn and cleans up.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, GrantLease, Operation, Txn};
use hstore_core::id::Revision;
use hstore_core::injected_bugs::Bug;
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::{Filter, Range, Sort, SortTarget};
use hstore_core::record::Record;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::queue::{
    WRONG_REPLY, created_at, delete_txn, is_transient, oldest_key, txn_reply, watch_error,
};
use super::types::{Claim, ClaimError, ClaimKind, ClaimLease, GrantedClaim};
use super::writer::ClaimWriter;
use crate::error::NodeError;
use crate::shared::Shared;
use crate::status::{Consistency, Header};
use crate::sync::{expired, or_pending};
use crate::watch::{Delivery, WatchRequest};

/// The time limit for joining the queue, even if the claim's deadline is later.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for one attempt at a command or read.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a failed claim tries to delete its key before leaving that to lease expiry.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The TTL, in seconds, of a lease that a claim creates for itself. Matches etcd.
const FRESH_TTL_S: i64 = 60;

pub(crate) struct Waiter {
    pub(crate) shared: Arc<Shared>,
    pub(crate) writer: ClaimWriter,
    pub(crate) claim: Claim,
    pub(crate) deadline: Option<Instant>,
    pub(crate) needs_leader: bool,
}

/// A claim's entry in the queue.
#[derive(Clone, Debug)]
struct QueueEntry {
    key: Bytes,
    /// The key's create revision, which orders the queue.
    token: Revision,
    /// The store revision when the claim joined.
    joined: Revision,
    /// Whether this claim created the key, rather than an earlier claim with the same lease.
    created: bool,
    /// The header of the joining transaction, if the claim was already first then.
    first: Option<Header>,
}

/// A claim's position in the queue.
enum Position {
    First(Header),
    /// The predecessor's key and the revision of the read.
    Behind(Bytes, Revision),
    /// The claim's key no longer exists.
    Gone,
}

impl Waiter {
    /// Joins the queue, waits and sends the result. Leaves the queue if the receiver is dropped.
    pub(crate) async fn run(
        mut self,
        joined: oneshot::Sender<()>,
        mut result_tx: oneshot::Sender<Result<GrantedClaim, ClaimError>>,
    ) {
        let entry = match self.join(&result_tx).await {
            Ok(entry) => entry,
            Err(error) => {
                let _closed = result_tx.send(Err(error));
                self.leave(None).await;
                return;
            }
        };
        // Release the value, which may be large and is now in the store.
        if let ClaimKind::Campaign(value) = &mut self.claim.kind {
            *value = Bytes::new();
        }
        let _no_receiver = joined.send(());
        let leader_lost = self.needs_leader.then(|| self.shared.leader_lost());
        let result = tokio::select! {
            // Cancellation and timeouts take precedence over acquiring the lock.
            biased;
            () = result_tx.closed() => None,
            () = expired(self.deadline) => Some(Err(ClaimError::NotInTime)),
            () = or_pending(leader_lost) => Some(Err(NodeError::NoQuorum.into())),
            outcome = self.wait(&entry) => Some(outcome),
        };
        let skip_cleanup = match result {
            None => false,
            Some(Ok(granted)) => result_tx.send(Ok(granted)).is_ok(),
            Some(Err(error)) => {
                let is_lost = error == ClaimError::Lost;
                let _closed = result_tx.send(Err(error));
                is_lost
            }
        };
        if !skip_cleanup {
            self.leave(Some(&entry)).await;
        }
    }

    /// Joins the queue, retrying transient errors. Retrying after an unknown outcome is safe
    /// because the key is only created once.
    async fn join(
        &self,
        result_tx: &oneshot::Sender<Result<GrantedClaim, ClaimError>>,
    ) -> Result<QueueEntry, ClaimError> {
        let limit = Instant::now() + JOIN_TIMEOUT;
        let until = self.deadline.map_or(limit, |deadline| deadline.min(limit));
        let before = self.shared.store().revision();
        let mut is_certain = true;
        loop {
            let attempt_deadline = until.min(Instant::now() + ATTEMPT_TIMEOUT);
            let error = match self.join_once(attempt_deadline).await {
                Ok(entry) => {
                    // An earlier attempt with an unknown outcome may have created the key.
                    let created = entry.created || (!is_certain && entry.token > before);
                    return Ok(QueueEntry { created, ..entry });
                }
                Err(ClaimError::Node(error)) => error,
                Err(error) => return Err(error),
            };
            // Retrying here would multiply the proposals of a user who is over a limit.
            let can_retry = (is_transient(&error) || error == NodeError::OutcomeUnknown)
                && error != NodeError::from(Refusal::UserLeaseLimit);
            is_certain &= error.code().definitely_not_applied();
            let give_up = Instant::now() + RETRY_DELAY >= until || result_tx.is_closed();
            if give_up || !can_retry || (self.needs_leader && error == NodeError::NoQuorum) {
                // After an unknown outcome the key may exist, even if a later attempt was rejected.
                return Err(if is_certain {
                    error.into()
                } else {
                    NodeError::OutcomeUnknown.into()
                });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn join_once(&self, deadline: Instant) -> Result<QueueEntry, ClaimError> {
        let principal = &self.claim.principal;
        if let ClaimLease::Fresh(lease) = self.claim.lease {
            let grant = GrantLease {
                lease,
                ttl: FRESH_TTL_S,
            };
            let grant = Command::GrantLease(grant);
            let (_header, outcome) = self.writer.propose_as(principal, grant, deadline).await?;
            match outcome.result {
                // The ID is unique to this claim, so an existing lease is from an earlier attempt.
                Ok(_) | Err(Refusal::LeaseExists) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        let put = self.claim.put();
        let key = put.key.clone();
        let first = Operation::Range(Range {
            keys_only: true,
            ..oldest_key(self.claim.queue())
        });
        let own = Operation::Range(Range::new(KeyRange::One(key.clone())));
        let enqueue = Txn {
            compare: vec![created_at(&key, Revision(0))],
            then: vec![Operation::Put(put), first.clone()],
            otherwise: vec![own, first],
        };
        let enqueue = Command::Txn(enqueue);
        let (header, outcome) = self.writer.propose_as(principal, enqueue, deadline).await?;
        let joined = outcome.revision;
        let (created, replies) = txn_reply(outcome)?;
        let mut found = replies.into_iter().map(|reply| match reply {
            Reply::Range(found) => found.records.into_iter().next(),
            _ => None,
        });
        let own = found.next().flatten();
        let first = found.next().flatten();
        let token = match (created, own) {
            (true, _) => joined,
            (false, Some(own)) => {
                self.update_value(&own, deadline).await?;
                own.meta.create_revision
            }
            (false, None) => return Err(WRONG_REPLY.into()),
        };
        let is_first = first.is_some_and(|first| first.meta.create_revision == token);
        Ok(QueueEntry {
            key,
            token,
            joined,
            created,
            first: is_first.then_some(header),
        })
    }

    /// Updates a candidate's value when its lease already has a key in the queue.
    async fn update_value(&self, own: &Record, deadline: Instant) -> Result<(), ClaimError> {
        let ClaimKind::Campaign(value) = &self.claim.kind else {
            return Ok(());
        };
        if own.value == *value {
            return Ok(());
        }
        let key = own.key.clone();
        let token = own.meta.create_revision;
        let principal = &self.claim.principal;
        let lease = self.claim.lease.id();
        let proclaimed =
            self.writer
                .proclaim(principal, key, token, value.clone(), lease, deadline);
        proclaimed.await.map(drop)
    }

    /// Waits until the claim is first in the queue.
    async fn wait(&self, entry: &QueueEntry) -> Result<GrantedClaim, ClaimError> {
        let header = match entry.first {
            Some(header) => header,
            None => self.wait_for_turn(entry).await?,
        };
        Ok(GrantedClaim {
            key: entry.key.clone(),
            lease: self.claim.lease.id(),
            token: entry.token,
            joined: entry.joined,
            header,
        })
    }

    /// Returns the header of the read that finds the claim first in the queue.
    async fn wait_for_turn(&self, entry: &QueueEntry) -> Result<Header, ClaimError> {
        let mut consistency = Consistency::Linearizable;
        loop {
            match self.read_position(entry, consistency).await? {
                Position::First(header) => return Ok(header),
                Position::Gone => return Err(ClaimError::Lost),
                Position::Behind(predecessor, revision) => {
                    self.wait_for_deletion(entry, predecessor, revision).await?;
                    if Bug::WaiterBelievesItsTurn.is_enabled() {
                        return Ok(self.shared.header(revision.next()));
                    }
                    // This node now has the claim's key, so any revision in which that is the oldest
                    // proves the grant. A follower cannot tell how far it is behind, so it could grant
                    // a lock that has long expired.
                    let is_current = self.shared.consensus.election.leads_quorum()
                        && self.shared.members.is_caught_up();
                    consistency = if is_current {
                        Consistency::Serializable
                    } else {
                        Consistency::Linearizable
                    };
                }
            }
        }
    }

    /// Reads the claim's key and its predecessor in a single read.
    async fn read_position(
        &self,
        entry: &QueueEntry,
        consistency: Consistency,
    ) -> Result<Position, ClaimError> {
        let range = Range {
            limit: 2,
            sort: Sort {
                target: SortTarget::CreateRevision,
                descending: true,
            },
            keys_only: true,
            filter: Filter {
                create_revision_max: entry.token,
                ..Filter::default()
            },
            ..Range::new(self.claim.queue())
        };
        let (header, found) = loop {
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
            let read =
                self.shared
                    .read_queue(&self.claim.principal, range.clone(), consistency, deadline);
            match read.await {
                Err(ClaimError::Node(error)) if is_transient(&error) => sleep(RETRY_DELAY).await,
                result => break result?,
            }
        };
        let found_count = found.len();
        let mut records = found.into_iter();
        let own = records
            .next()
            .filter(|record| record.key == entry.key && record.meta.create_revision == entry.token);
        if Bug::LockGrantedWithoutItsKey.is_enabled() && found_count == 0 {
            return Ok(Position::First(header));
        }
        Ok(match (own, records.next()) {
            (None, _) => Position::Gone,
            (Some(_own), None) => Position::First(header),
            (Some(_own), Some(predecessor)) => Position::Behind(predecessor.key, header.revision),
        })
    }

    /// Waits until the claim's key or its predecessor is deleted after `revision`. Both are watched
    /// because the claim's lease can expire while it waits.
    async fn wait_for_deletion(
        &self,
        entry: &QueueEntry,
        predecessor: Bytes,
        revision: Revision,
    ) -> Result<(), ClaimError> {
        let mut stream = self.shared.watch()?;
        let predecessor = if Bug::WaiterWatchesItself.is_enabled() {
            entry.key.clone()
        } else {
            predecessor
        };
        for key in [predecessor, entry.key.clone()] {
            stream.create(WatchRequest {
                principal: self.claim.principal.clone(),
                start: revision.next(),
                no_put: true,
                ..WatchRequest::new(KeyRange::One(key))
            });
        }
        loop {
            match stream.next().await? {
                Delivery::Created { .. } | Delivery::Progress { .. } => {}
                // A watch canceled by compaction or lost permissions is also resolved by reading
                // the queue again.
                Delivery::Events { .. } | Delivery::Canceled { .. } => return Ok(()),
                Delivery::Refused { refusal, .. } => return Err(watch_error(refusal)),
            }
        }
    }

    /// Deletes the lease or key that the claim created. If the node is stopping, lease expiry does
    /// that instead.
    async fn leave(&self, entry: Option<&QueueEntry>) {
        let command = match (self.claim.lease, entry) {
            (ClaimLease::Fresh(lease), _) => Command::RevokeLease { lease },
            (ClaimLease::Named(_), Some(entry)) if entry.created => {
                Command::Txn(delete_txn(&entry.key, entry.token))
            }
            (ClaimLease::Named(_), _) => return,
        };
        let until = Instant::now() + CLEANUP_TIMEOUT;
        while Instant::now() < until {
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
            // Runs as the node, so that a user whose permissions were revoked does not stay queued.
            // It only deletes the claim's own data.
            match self
                .writer
                .propose_as(&Principal::Node, command.clone(), deadline)
                .await
            {
                Err(error) if is_transient(&error) || error == NodeError::OutcomeUnknown => {
                    sleep(RETRY_DELAY).await;
                }
                // Done, or there was nothing to do.
                _ => return,
            }
        }
    }
}
