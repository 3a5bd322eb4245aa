//! Linearizable reads: obtains a read index and waits until the store has applied it.
//!
//! Concurrent reads share one ReadIndex round. Reads that arrive during a round join the next one,
//! which starts when [`Overlap`] allows it.
//!
//! Invariants:
//! - A round serves only reads that arrived before it started. See etcd issue 20418 for the
//!   consequences of violating this.
//! - A round is confirmed by a quorum, never by a lease.
//! - The number of rounds is bounded by the limit on waiting reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hstore_core::id::NodeId;
use hstore_core::injected_bugs::Bug;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::confirm::Confirmer;
use super::leader_client::LeaderClient;
use crate::error::NodeError;
use crate::peer::{Overlap, RpcClient};
use crate::raft::{AppliedState, Consensus, ReadIndex, StateChanges};
use crate::status::Role;
use crate::sync::expired;

/// The delay after a failed round.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Reads that wait this long for an uncommitted entry, while nothing is applied, get a new index.
/// The leader may have found that no follower has received that entry.
const STALLED_RETRY: Duration = Duration::from_secs(1);

/// The maximum number of reads that join a round from each queue. The rest join the next round.
const ROUND_READS_MAX: usize = 4096;

type Waiter = oneshot::Sender<ReadIndex>;

/// Submits reads to `ReadRounds`. Clones share the queue.
#[derive(Clone)]
pub(crate) struct ReadQueue {
    slots: Arc<Semaphore>,
    slots_max: usize,
    pub(crate) confirmer: Arc<Confirmer>,
    /// Local reads, which also wait until the read index is applied.
    local: mpsc::Sender<Waiter>,
    /// Requests from peers, which only need the read index.
    remote: mpsc::Sender<Waiter>,
}

impl ReadQueue {
    /// Returns the number of waiting reads.
    pub(crate) fn waiting(&self) -> usize {
        self.slots_max - self.slots.available_permits()
    }

    /// Waits until the store may be read linearizably.
    pub(crate) async fn ready(&self, deadline: Instant) -> Result<(), NodeError> {
        self.wait(&self.local, deadline).await.map(|_index| ())
    }

    /// Returns a read index for a peer. Only the leader can provide one.
    pub(crate) async fn index(&self, deadline: Instant) -> Result<ReadIndex, NodeError> {
        match self.wait(&self.remote, deadline).await {
            Err(NodeError::ShuttingDown) => Err(NodeError::NoQuorum),
            result => result,
        }
    }

    async fn wait(
        &self,
        queue: &mpsc::Sender<Waiter>,
        deadline: Instant,
    ) -> Result<ReadIndex, NodeError> {
        let Ok(_permit) = self.slots.try_acquire() else {
            return Err(NodeError::Overloaded);
        };
        let (waiter, rx) = oneshot::channel();
        let waiting = async {
            queue.send(waiter).await.ok()?;
            rx.await.ok()
        };
        match timeout_at(deadline, waiting).await {
            Ok(index) => index.ok_or(NodeError::ShuttingDown),
            Err(_elapsed) => Err(NodeError::Timeout),
        }
    }
}

/// The reads that share a round.
#[derive(Default)]
struct ReadGroup {
    local: Vec<Waiter>,
    remote: Vec<Waiter>,
}

/// A finished round's reads, its start time and, on success, the read index.
type RoundResult = (ReadGroup, Instant, Option<ReadIndex>);

/// The task that batches reads into ReadIndex rounds.
pub(crate) struct ReadRounds {
    source: Arc<IndexSource>,
    applied: watch::Receiver<AppliedState>,
    changes: StateChanges,
    local: mpsc::Receiver<Waiter>,
    remote: mpsc::Receiver<Waiter>,
    apply_tx: mpsc::Sender<(ReadIndex, Vec<Waiter>)>,
    /// The reads for the next round.
    waiting: ReadGroup,
    in_flight: FuturesUnordered<BoxFuture<'static, RoundResult>>,
    overlap: Overlap,
    retry_at: Instant,
    /// The previous round's index. Used only by an injected bug.
    previous_index: Option<ReadIndex>,
}

/// Obtains the read index from the local or remote leader.
struct IndexSource {
    consensus: Consensus,
    confirmer: Arc<Confirmer>,
    leader_client: LeaderClient,
}

/// The task that releases reads once their read index is applied.
pub(crate) struct ApplyWaiter {
    applied: watch::Receiver<AppliedState>,
    rx: mpsc::Receiver<(ReadIndex, Vec<Waiter>)>,
    retries: mpsc::Sender<Waiter>,
}

/// Creates the read queue and the two tasks that serve it.
pub(crate) fn pipeline(
    reads_max: usize,
    consensus: Consensus,
    rpc: RpcClient,
) -> (ReadQueue, ReadRounds, ApplyWaiter) {
    let (local_tx, local) = mpsc::channel(reads_max.max(1));
    let (remote_tx, remote) = mpsc::channel(reads_max.max(1));
    // When this channel is full, backpressure delays further rounds.
    let (apply_tx, rx) = mpsc::channel(64);
    let apply_waiter = ApplyWaiter {
        applied: consensus.apply.applied(),
        rx,
        retries: local_tx.clone(),
    };
    let confirmer = Arc::new(Confirmer::new(consensus.clone(), rpc.clone()));
    let rounds = ReadRounds {
        applied: consensus.apply.applied(),
        changes: consensus.replica.changes(),
        source: Arc::new(IndexSource {
            leader_client: LeaderClient::new(consensus.clone(), rpc),
            consensus,
            confirmer: confirmer.clone(),
        }),
        local,
        remote,
        apply_tx,
        waiting: ReadGroup::default(),
        in_flight: FuturesUnordered::new(),
        overlap: Overlap::new(1),
        retry_at: Instant::now(),
        previous_index: None,
    };
    let reads = ReadQueue {
        slots: Arc::new(Semaphore::new(reads_max)),
        slots_max: reads_max,
        confirmer,
        local: local_tx,
        remote: remote_tx,
    };
    (reads, rounds, apply_waiter)
}

impl ReadGroup {
    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }
}

impl ReadRounds {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            let now = Instant::now();
            let can_start = self.overlap.can_start(self.in_flight.len());
            let start_at = self
                .overlap
                .next_at(self.in_flight.len())
                .filter(|_| !can_start);
            let is_paused = now < self.retry_at;
            if can_start && !is_paused && !self.waiting.is_empty() {
                self.start_round(now);
                continue;
            }
            let is_empty = self.waiting.is_empty();
            // While no round can start, only the first read wakes this task, to set the timer.
            let receives = can_start || start_at.is_some() && is_empty;
            let ReadGroup { local, remote } = &mut self.waiting;
            let local_max = ROUND_READS_MAX.saturating_sub(local.len());
            let remote_max = ROUND_READS_MAX.saturating_sub(remote.len());
            tokio::select! {
                biased;
                Some(result) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.finish_round(result).await;
                }
                _ = self.local.recv_many(local, local_max), if receives && local_max > 0 => {}
                _ = self.remote.recv_many(remote, remote_max), if receives && remote_max > 0 => {}
                () = expired(start_at), if !is_empty => {}
                () = self.changes.next(), if is_paused => self.retry_at = now,
                () = sleep_until(self.retry_at), if is_paused => {}
            }
        }
    }

    /// Starts a round for the reads that have arrived so far. Later reads must not join it.
    fn start_round(&mut self, now: Instant) {
        let mut group = std::mem::take(&mut self.waiting);
        for (queue, joined) in [
            (&mut self.local, &mut group.local),
            (&mut self.remote, &mut group.remote),
        ] {
            while joined.len() < ROUND_READS_MAX
                && let Ok(waiter) = queue.try_recv()
            {
                joined.push(waiter);
            }
            joined.retain(|waiter| !waiter.is_closed());
        }
        if group.is_empty() {
            return;
        }
        // The index is fetched after all these reads began, so it covers every write that was
        // acknowledged before any of them. A read that arrives later could miss a newer write.
        let source = Arc::clone(&self.source);
        self.overlap.on_start(source.consensus.replica.round_trip());
        self.in_flight.push(Box::pin(async move {
            let read_index = source.fetch(!group.local.is_empty()).await;
            (group, now, read_index)
        }));
    }

    /// Delivers a round's index to its reads, or requeues them if the round failed.
    async fn finish_round(&mut self, (mut group, started_at, mut read_index): RoundResult) {
        if Bug::ReadIndexReused.is_enabled() {
            read_index = read_index.or(self.previous_index);
            self.previous_index = read_index;
        }
        if Bug::ReadJoinsRoundUnderWay.is_enabled() {
            group.local.append(&mut self.waiting.local);
            group
                .local
                .extend(std::iter::from_fn(|| self.local.try_recv().ok()));
        }
        let Some(index) = read_index else {
            // If this node is not the leader, fail the peers' requests so that they retry
            // elsewhere.
            if !self.source.consensus.election.leads_quorum() {
                group.remote.clear();
            }
            self.waiting.local.append(&mut group.local);
            self.waiting.remote.append(&mut group.remote);
            self.retry_at = Instant::now() + RETRY_DELAY;
            return;
        };
        self.overlap.on_success(started_at);
        release(group.remote, index);
        if index.is_reached(self.applied.borrow().last) {
            // Fast path: the index is usually applied already, so skip `ApplyWaiter`.
            release(group.local, index);
        } else if !group.local.is_empty() {
            // The receiver lives as long as the node.
            let _result = self.apply_tx.send((index, group.local)).await;
        }
    }
}

impl IndexSource {
    /// Runs one round and returns a read index confirmed after this call began.
    async fn fetch(&self, may_forward: bool) -> Option<ReadIndex> {
        if let Some(index) = self.injected_index() {
            return Some(index);
        }
        let leader = self.consensus.election.leader()?;
        let deadline = Instant::now() + self.consensus.timing().read_round;
        let round = async {
            if leader == self.consensus.node() {
                self.confirmer.read_index(deadline).await
            } else if may_forward {
                self.leader_client
                    .read_index(&self.confirmer, leader, deadline)
                    .await
            } else {
                // Only peers are waiting. They must retry at the actual leader.
                None
            }
        };
        // Stop waiting if the leader changes.
        tokio::select! {
            biased;
            index = round => index,
            () = leader_changed(&self.consensus, leader) => None,
        }
    }

    /// Returns the local applied index if an injected bug uses it as the read index.
    fn injected_index(&self) -> Option<ReadIndex> {
        if !Bug::ReadWithoutQuorum.is_enabled() && !Bug::FollowerReadsItself.is_enabled() {
            return None;
        }
        let is_leader = self.consensus.election.leader_state().role == Role::Leader;
        let is_affected = is_leader == Bug::ReadWithoutQuorum.is_enabled();
        is_affected.then(|| ReadIndex {
            index: self.consensus.apply.applied().borrow().index(),
            uncommitted_of: None,
        })
    }
}

/// Waits until `leader` is no longer the known leader.
pub(crate) async fn leader_changed(consensus: &Consensus, leader: NodeId) {
    let mut changes = consensus.replica.changes();
    loop {
        changes.next().await;
        if consensus.election.leader() != Some(leader) {
            return;
        }
    }
}

impl ApplyWaiter {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut waiting: BTreeMap<ReadIndex, Vec<Waiter>> = BTreeMap::new();
        let mut since_sweep = 0;
        let mut retry_at = None;
        loop {
            let applied = self.applied.borrow_and_update().last;
            while let Some(group) = waiting.first_entry()
                && (group.key().is_reached(applied) || Bug::ReadNotWaitingForApplied.is_enabled())
            {
                let (index, waiters) = group.remove_entry();
                release(waiters, index);
            }
            let is_uncommitted = |(index, _): (&ReadIndex, _)| index.uncommitted_of.is_some();
            if waiting.last_key_value().is_some_and(is_uncommitted) {
                retry_at.get_or_insert_with(|| Instant::now() + STALLED_RETRY);
            }
            tokio::select! {
                biased;
                () = expired(retry_at) => {
                    retry_at = None;
                    self.retry_uncommitted(&mut waiting);
                }
                arrival = self.rx.recv() => match arrival {
                    Some((index, waiters)) => {
                        since_sweep += waiters.len();
                        waiting.entry(index).or_default().extend(waiters);
                        // Drop canceled reads, which would accumulate while apply is stalled.
                        if since_sweep > ROUND_READS_MAX {
                            since_sweep = 0;
                            waiting.retain(|_index, waiters| {
                                waiters.retain(|waiter| !waiter.is_closed());
                                !waiters.is_empty()
                            });
                        }
                    }
                    // The sender is dropped only at shutdown.
                    None => std::future::pending().await,
                },
                changed = self.applied.changed(), if !waiting.is_empty() => {
                    retry_at = None;
                    if changed.is_err() {
                        // Raft has stopped, which `Shutdown` reports.
                        std::future::pending::<()>().await;
                    }
                }
            }
        }
    }

    fn retry_uncommitted(&self, waiting: &mut BTreeMap<ReadIndex, Vec<Waiter>>) {
        waiting.retain(|index, waiters| {
            while index.uncommitted_of.is_some()
                && !waiters.is_empty()
                && let Ok(slot) = self.retries.try_reserve()
                && let Some(waiter) = waiters.pop()
            {
                slot.send(waiter);
            }
            !waiters.is_empty()
        });
    }
}

fn release(waiters: impl IntoIterator<Item = Waiter>, index: ReadIndex) {
    for waiter in waiters {
        let _gone = waiter.send(index);
    }
}
