//! Replicates etcd's changes. Each etcd revision becomes one transaction with the same revision.
//!
//! Invariants:
//! - Revisions are proposed in order and without gaps.
//! - In-flight proposals are bounded by count and size.
//! - If a transaction gets a different revision than in etcd, the import fails permanently, because
//!   all later revisions would be wrong too.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;

use futures::FutureExt as _;
use hstore_core::coded_error;
use hstore_core::command::{Command, Delete, GrantLease, Operation, Put, Txn};
use hstore_core::error::CodedError;
use hstore_core::key::KeyRange;
use hstore_core::outcome::{LeaseReply, Outcome, Refusal, Reply};
use hstore_node::NodeError;
use hstore_proto::etcdserverpb::WatchResponse;
use hstore_proto::mvccpb::Event;
use hstore_proto::mvccpb::event::EventType;
use tokio::task::unconstrained;
use tonic::{Status, Streaming};

use super::source::{Etcd, compacted_error};
use super::target::{ImportNode, map_proposal_error, propose};

const IN_FLIGHT_MAX: usize = 256;
const IN_FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// TTL for a lease that no longer exists in etcd. A later revision deletes its keys.
const EXPIRED_LEASE_TTL_S: i64 = 60;

type ProposalFuture = Pin<Box<dyn Future<Output = Result<Outcome, NodeError>> + Send>>;

struct PendingProposal {
    revision: i64,
    bytes: usize,
    proposal: ProposalFuture,
}

/// The events received so far for one revision.
struct EventBatch {
    revision: i64,
    events: Vec<Event>,
}

pub(super) struct Replicator<'a> {
    etcd: &'a Etcd,
    target: &'a ImportNode,
    watch: Option<Streaming<WatchResponse>>,
    leases: BTreeSet<i64>,
    /// The revision whose events are still arriving.
    partial: Option<EventBatch>,
    /// Complete revisions that are not yet proposed. Holds at most one watch response.
    ready: VecDeque<EventBatch>,
    in_flight: VecDeque<PendingProposal>,
    in_flight_bytes: usize,
    /// The last revision received in full.
    received: i64,
    /// The last revision proposed to the node.
    proposed: i64,
    /// The last revision applied by the node.
    pub(super) applied: i64,
    /// The latest revision reported by etcd.
    pub(super) latest: i64,
    /// The number of revisions applied.
    pub(super) replicated: u64,
}

enum Next {
    Watch(Result<Option<WatchResponse>, Status>),
    Applied(Result<Outcome, NodeError>),
}

impl<'a> Replicator<'a> {
    /// Creates a replicator that starts after the target's current revision.
    pub(super) fn new(
        etcd: &'a Etcd,
        target: &'a ImportNode,
        leases: BTreeSet<i64>,
    ) -> Replicator<'a> {
        let revision = target.revision().0;
        Replicator {
            etcd,
            target,
            watch: None,
            leases,
            partial: None,
            ready: VecDeque::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            received: revision,
            proposed: revision,
            applied: revision,
            latest: revision,
            replicated: 0,
        }
    }

    /// Returns whether all fully received revisions have been applied.
    pub(super) fn is_drained(&self) -> bool {
        self.in_flight.is_empty() && self.ready.is_empty()
    }

    /// Applies `revision`, and any later revisions that have been received.
    pub(super) async fn catch_up_to(&mut self, revision: i64) -> Result<(), CodedError> {
        while self.applied < revision || !self.is_drained() {
            self.step().await?;
        }
        Ok(())
    }

    /// Proposes one revision, or handles one watch response or proposal outcome.
    ///
    /// Cancel safe: a received message is stored before the next await point.
    pub(super) async fn step(&mut self) -> Result<(), CodedError> {
        let full =
            self.in_flight.len() >= IN_FLIGHT_MAX || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX;
        if !full && let Some(batch) = self.ready.front() {
            // A lease must be granted before the first key is attached to it.
            let unknown = batch.leases().find(|lease| !self.leases.contains(lease));
            return match unknown {
                Some(lease) => self.import_lease(lease).await,
                None => self.propose_next(),
            };
        }
        if self.watch.is_none() {
            self.partial = None;
            self.watch = Some(self.etcd.watch(self.received + 1).await?);
        }
        let Some(watch) = &mut self.watch else {
            return Ok(());
        };
        let next = match self.in_flight.front_mut() {
            Some(front) if full => Next::Applied((&mut front.proposal).await),
            Some(front) => tokio::select! {
                biased; // Outcomes free up capacity; events can wait in the stream.
                outcome = &mut front.proposal => Next::Applied(outcome),
                response = watch.message() => Next::Watch(response),
            },
            None => Next::Watch(watch.message().await),
        };
        match next {
            Next::Applied(outcome) => self.handle_outcome(outcome),
            Next::Watch(Ok(Some(response))) => self.handle_response(response),
            // The member failed or closed the stream. The next step opens a new watch.
            Next::Watch(Ok(None) | Err(_)) => {
                self.watch = None;
                Ok(())
            }
        }
    }

    fn handle_outcome(&mut self, outcome: Result<Outcome, NodeError>) -> Result<(), CodedError> {
        let Some(done) = self.in_flight.pop_front() else {
            return Ok(());
        };
        self.in_flight_bytes -= done.bytes;
        let outcome = map_proposal_error(outcome)?;
        let is_expected =
            outcome.revision.0 == done.revision && matches!(outcome.result, Ok(Reply::Txn { .. }));
        if !is_expected {
            return Err(diverged(done.revision, &outcome));
        }
        self.applied = done.revision;
        self.replicated += 1;
        Ok(())
    }

    /// Groups the events of a watch response by revision and queues the complete revisions.
    fn handle_response(&mut self, response: WatchResponse) -> Result<(), CodedError> {
        if response.compact_revision > 0 {
            return Err(compacted_error(format!(
                "{} has compacted its history before revision {}, but revision {} is needed",
                self.etcd.name,
                response.compact_revision,
                self.received + 1
            )));
        }
        if response.canceled {
            self.watch = None;
            return Ok(());
        }
        let source_revision = response.header.map_or(0, |header| header.revision);
        self.latest = self.latest.max(source_revision);
        for event in response.events {
            let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            if revision <= self.received {
                continue;
            }
            match &mut self.partial {
                Some(partial) if partial.revision == revision => partial.events.push(event),
                _ => {
                    self.complete_batch();
                    let events = vec![event];
                    self.partial = Some(EventBatch { revision, events });
                }
            }
        }
        if !response.fragment {
            self.complete_batch();
        }
        Ok(())
    }

    fn complete_batch(&mut self) {
        if let Some(partial) = self.partial.take() {
            self.received = partial.revision;
            self.latest = self.latest.max(partial.revision);
            self.ready.push_back(partial);
        }
    }

    fn propose_next(&mut self) -> Result<(), CodedError> {
        let Some(EventBatch { revision, events }) = self.ready.pop_front() else {
            return Ok(());
        };
        if revision != self.proposed + 1 {
            return Err(coded_error!(
                Unsupported,
                "revision {} of {} has no events and cannot be replicated",
                self.proposed + 1,
                self.etcd.name
            )
            .hint("remove the data directory and start over to import from a later revision"));
        }
        let mut bytes = 0;
        let mut operations = Vec::with_capacity(events.len());
        for event in events {
            let kind = event.r#type();
            let pair = event.kv.unwrap_or_default();
            bytes += pair.key.len() + pair.value.len() + 64;
            operations.push(match kind {
                EventType::Put => Operation::Put(Put {
                    key: pair.key,
                    value: pair.value,
                    lease: pair.lease,
                    prev_kv: false,
                    ignore_value: false,
                    ignore_lease: false,
                }),
                EventType::Delete => Operation::Delete(Delete {
                    keys: KeyRange::One(pair.key),
                    prev_kv: false,
                }),
            });
        }
        let txn = Command::Txn(Txn {
            then: operations,
            ..Txn::default()
        });
        // The first poll enqueues the proposal and so fixes its order. `unconstrained` prevents
        // tokio's cooperative scheduling from deferring that.
        let mut proposal: ProposalFuture =
            Box::pin(unconstrained(propose(self.target.node.clone(), txn)));
        let early = (&mut proposal).now_or_never();
        if let Some(outcome) = early {
            proposal = Box::pin(std::future::ready(outcome));
        }
        self.in_flight.push_back(PendingProposal {
            revision,
            bytes,
            proposal,
        });
        self.in_flight_bytes += bytes;
        self.proposed = revision;
        Ok(())
    }

    /// Grants a newly seen lease with its TTL from etcd. Idempotent.
    async fn import_lease(&mut self, lease: i64) -> Result<(), CodedError> {
        let source = self.etcd.lease(lease).await?;
        let ttl = source.map_or(EXPIRED_LEASE_TTL_S, |source| source.granted);
        grant(self.target, lease, ttl).await?;
        self.leases.insert(lease);
        Ok(())
    }
}

impl EventBatch {
    fn leases(&self) -> impl Iterator<Item = i64> {
        let pairs = self.events.iter().filter_map(|event| event.kv.as_ref());
        pairs.map(|pair| pair.lease).filter(|lease| *lease != 0)
    }
}

/// Grants a lease unless it already exists.
pub(super) async fn grant(target: &ImportNode, lease: i64, ttl: i64) -> Result<(), CodedError> {
    let grant = Command::GrantLease(GrantLease { lease, ttl });
    let outcome = target.execute(grant).await?;
    match outcome.result {
        Ok(Reply::Lease(LeaseReply::Granted { .. })) | Err(Refusal::LeaseExists) => Ok(()),
        Err(refusal) => Err(CodedError::new(
            refusal.code(),
            format!("cannot grant lease {lease:x}: {refusal}"),
        )),
        Ok(_) => Err(diverged(0, &outcome)),
    }
}

/// Returns the error for a store that has permanently diverged from etcd.
fn diverged(revision: i64, outcome: &Outcome) -> CodedError {
    let actual = match &outcome.result {
        Ok(_) => format!("revision {}", outcome.revision),
        Err(refusal) => refusal.to_string(),
    };
    coded_error!(
        Internal,
        "replicating etcd revision {revision} had an unexpected result: {actual}"
    )
    .hint("remove the data directory and start over; etcd was not modified")
}
