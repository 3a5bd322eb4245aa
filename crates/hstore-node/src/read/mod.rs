//! Linearizable reads: how far the store has to be before a read may look at it.
//!
//! Reads that wait share one round: while a round is on its way, those that come later form the
//! next one, which waits for it unless the way is long.
//!
//! Invariants: (1) the index that a round brings serves only reads that were there when it began
//! (etcd issue 20418 is what happens otherwise); (2) a round is confirmed by a quorum, never by a
//! lease; (3) rounds are bounded by the number of reads that may wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hstore_core::id::LogIndex;
use hstore_core::planted::{self, Bug};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::NodeError;
use crate::peer::{Caller, decode, encode};
use crate::raft::wire::{FollowsWire, IndexWire};
use crate::raft::{Applied, Changes, Consensus, kind};
use crate::status::Role;
use crate::way::Way;

/// The pause after a round that brought nothing.
const PAUSE: Duration = Duration::from_millis(10);

/// The most reads that join a round at once; the others join the next.
const JOINED_MAX: usize = 4096;

/// Who waits for a read index.
type Waiter = oneshot::Sender<LogIndex>;

/// The door to the rounds. Clones are the same door.
#[derive(Clone)]
pub(crate) struct Reads {
    places: Arc<Semaphore>,
    places_max: usize,
    /// Reads of this node, which wait until the store has come far enough.
    here: mpsc::Sender<Waiter>,
    /// Reads of peers, which get the index alone.
    indexes: mpsc::Sender<Waiter>,
}

impl Reads {
    /// How many reads wait.
    pub(crate) fn waiting(&self) -> usize {
        self.places_max - self.places.available_permits()
    }

    /// Waits until the store may be read linearizably.
    pub(crate) async fn ready(&self, deadline: Instant) -> Result<(), NodeError> {
        self.wait(&self.here, deadline).await.map(|_index| ())
    }

    /// The read index, for a peer; only a leader has one.
    pub(crate) async fn index(&self, deadline: Instant) -> Result<LogIndex, NodeError> {
        match self.wait(&self.indexes, deadline).await {
            Err(NodeError::ShuttingDown) => Err(NodeError::NoQuorum),
            result => result,
        }
    }

    async fn wait(
        &self,
        line: &mpsc::Sender<Waiter>,
        deadline: Instant,
    ) -> Result<LogIndex, NodeError> {
        let Ok(_place) = self.places.try_acquire() else {
            return Err(NodeError::Overloaded);
        };
        let (waiter, wait) = oneshot::channel();
        let waiting = async {
            line.send(waiter).await.ok()?;
            wait.await.ok()
        };
        match timeout_at(deadline, waiting).await {
            Ok(index) => index.ok_or(NodeError::ShuttingDown),
            Err(_elapsed) => Err(NodeError::Timeout),
        }
    }
}

/// Who waits for a round.
#[derive(Default)]
struct Group {
    /// For this node's own reads.
    here: Vec<Waiter>,
    /// For those of peers.
    indexes: Vec<Waiter>,
}

/// A round that ended: who waited for it, when it began, and the index if it brought one.
type Ended = (Group, Instant, Option<LogIndex>);

/// Holds rounds.
pub(crate) struct Rounds {
    asker: Arc<Asker>,
    applied: watch::Receiver<Applied>,
    changes: Changes,
    here: mpsc::Receiver<Waiter>,
    indexes: mpsc::Receiver<Waiter>,
    released: mpsc::Sender<(LogIndex, Vec<Waiter>)>,
    /// Those that wait for the next round.
    waiting: Group,
    under_way: FuturesUnordered<BoxFuture<'static, Ended>>,
    way: Way,
    /// After a round that brought nothing.
    not_before: Instant,
    /// What the round before brought, for a planted bug.
    former: Option<LogIndex>,
}

/// Asks for the read index.
struct Asker {
    consensus: Consensus,
    caller: Caller,
}

/// Releases reads when the store has come far enough.
pub(crate) struct Releases {
    applied: watch::Receiver<Applied>,
    arrivals: mpsc::Receiver<(LogIndex, Vec<Waiter>)>,
}

/// The rounds of a node and the door to them.
pub(crate) fn rounds(
    reads_max: usize,
    consensus: Consensus,
    caller: Caller,
) -> (Reads, Rounds, Releases) {
    let (here_tx, here) = mpsc::channel(reads_max.max(1));
    let (indexes_tx, indexes) = mpsc::channel(reads_max.max(1));
    // A round more than fits waits in the sender: then rounds wait for the store.
    let (released, arrivals) = mpsc::channel(64);
    let releases = Releases {
        applied: consensus.applied(),
        arrivals,
    };
    let rounds = Rounds {
        applied: consensus.applied(),
        changes: consensus.changes(),
        asker: Arc::new(Asker { consensus, caller }),
        here,
        indexes,
        released,
        waiting: Group::default(),
        under_way: FuturesUnordered::new(),
        way: Way::new(1, 1),
        not_before: Instant::now(),
        former: None,
    };
    let reads = Reads {
        places: Arc::new(Semaphore::new(reads_max)),
        places_max: reads_max,
        here: here_tx,
        indexes: indexes_tx,
    };
    (reads, rounds, releases)
}

impl Group {
    fn is_empty(&self) -> bool {
        self.here.is_empty() && self.indexes.is_empty()
    }
}

impl Rounds {
    /// Runs until the node ends.
    pub(crate) async fn run(mut self) {
        loop {
            let now = Instant::now();
            let is_free = self.way.is_free(self.under_way.len());
            let is_paused = now < self.not_before;
            if is_free && !is_paused && !self.waiting.is_empty() {
                self.begin(now);
                continue;
            }
            let Group { here, indexes } = &mut self.waiting;
            let here_max = JOINED_MAX.saturating_sub(here.len());
            let indexes_max = JOINED_MAX.saturating_sub(indexes.len());
            tokio::select! {
                biased;
                Some(ended) = self.under_way.next(), if !self.under_way.is_empty() => {
                    self.end(ended).await;
                }
                // Nobody wakes this task who would wait for a round on its way all the same.
                _ = self.here.recv_many(here, here_max), if is_free && here_max > 0 => {}
                _ = self.indexes.recv_many(indexes, indexes_max), if is_free && indexes_max > 0 => {}
                () = self.changes.next(), if is_paused => self.not_before = now,
                () = sleep_until(self.not_before), if is_paused => {}
            }
        }
    }

    /// Begins a round. Whoever is here now takes part; whoever comes later does not.
    fn begin(&mut self, now: Instant) {
        let mut group = std::mem::take(&mut self.waiting);
        for (line, joined) in [
            (&mut self.here, &mut group.here),
            (&mut self.indexes, &mut group.indexes),
        ] {
            while joined.len() < JOINED_MAX
                && let Ok(waiter) = line.try_recv()
            {
                joined.push(waiter);
            }
            joined.retain(|waiter| !waiter.is_closed());
        }
        if group.is_empty() {
            return;
        }
        let asker = Arc::clone(&self.asker);
        self.under_way.push(Box::pin(async move {
            let found = asker.round(!group.here.is_empty()).await;
            (group, now, found)
        }));
    }

    /// Serves those who waited for a round, or has them wait for another one.
    async fn end(&mut self, (mut group, began, mut found): Ended) {
        if planted::is(Bug::ReadIndexReused) {
            found = found.or(self.former);
            self.former = found;
        }
        if planted::is(Bug::ReadJoinsRoundUnderWay) {
            group.here.append(&mut self.waiting.here);
            group
                .here
                .extend(std::iter::from_fn(|| self.here.try_recv().ok()));
        }
        let Some(index) = found else {
            // Peers took this node for the leader: they ask whoever it is now.
            if self.asker.consensus.leader() != Some(self.asker.consensus.node()) {
                group.indexes.clear();
            }
            self.waiting.here.append(&mut group.here);
            self.waiting.indexes.append(&mut group.indexes);
            self.not_before = Instant::now() + PAUSE;
            return;
        };
        self.way.is_back(began);
        release(group.indexes, index);
        if index <= self.applied.borrow().index() {
            // The store is there already, which it mostly is: nobody else is woken for it.
            release(group.here, index);
        } else if !group.here.is_empty() {
            // The other end lives as long as the node.
            let _ended = self.released.send((index, group.here)).await;
        }
    }
}

impl Asker {
    /// One round: the read index as of some moment after this call began.
    async fn round(&self, may_ask: bool) -> Option<LogIndex> {
        if let Some(index) = self.unasked() {
            return Some(index);
        }
        let leader = self.consensus.leader()?;
        let deadline = Instant::now() + self.consensus.timing().read_round();
        if leader == self.consensus.node() {
            return timeout_at(deadline, self.consensus.read_index())
                .await
                .ok()
                .flatten();
        }
        if !may_ask {
            // Only peers wait, and they took this node for the leader: they have to ask again.
            return None;
        }
        let term = self.consensus.follows(leader).await.unwrap_or_default().0;
        let question = encode(&FollowsWire { term });
        let asked = self
            .caller
            .call(leader, kind::READ_INDEX, question, deadline);
        // A question to a leader that lost its place is not worth waiting for.
        let answer = tokio::select! {
            biased;
            answer = asked => answer.ok()?,
            () = lost(&self.consensus, leader) => return None,
        };
        let index: IndexWire = decode(&answer)?;
        Some(LogIndex(index.index))
    }

    /// The index that this node has applied, where a planted bug takes it for the read index.
    fn unasked(&self) -> Option<LogIndex> {
        if !planted::is(Bug::ReadWithoutQuorum) && !planted::is(Bug::FollowerReadsItself) {
            return None;
        }
        let leads = self.consensus.standing().role == Role::Leader;
        let is_here = leads == planted::is(Bug::ReadWithoutQuorum);
        is_here.then(|| self.consensus.applied().borrow().index())
    }
}

/// Resolves when somebody else leads, or nobody.
async fn lost(consensus: &Consensus, leader: hstore_core::id::NodeId) {
    let mut changes = consensus.changes();
    while consensus.leader() == Some(leader) {
        changes.next().await;
    }
}

impl Releases {
    /// Runs until the node ends.
    pub(crate) async fn run(mut self) {
        let mut waiting: BTreeMap<LogIndex, Vec<Waiter>> = BTreeMap::new();
        let mut came = 0;
        loop {
            let applied = self.applied.borrow_and_update().index();
            while let Some(group) = waiting.first_entry()
                && (*group.key() <= applied || planted::is(Bug::ReadNotWaitingForApplied))
            {
                let (index, waiters) = group.remove_entry();
                release(waiters, index);
            }
            tokio::select! {
                biased;
                arrival = self.arrivals.recv() => match arrival {
                    Some((index, waiters)) => {
                        came += waiters.len();
                        waiting.entry(index).or_default().extend(waiters);
                        // While the store does not get on, those go away that wait no more.
                        if came > JOINED_MAX {
                            came = 0;
                            waiting.retain(|_index, waiters| {
                                waiters.retain(|waiter| !waiter.is_closed());
                                !waiters.is_empty()
                            });
                        }
                    }
                    // The rounds end with the node.
                    None => std::future::pending().await,
                },
                changed = self.applied.changed(), if !waiting.is_empty() => {
                    if changed.is_err() {
                        // Consensus has stopped; the node's fate says the rest.
                        std::future::pending::<()>().await;
                    }
                }
            }
        }
    }
}

/// Lets reads go on with this index.
fn release(waiters: impl IntoIterator<Item = Waiter>, index: LogIndex) {
    for waiter in waiters {
        let _gone = waiter.send(index);
    }
}

/// The answer to a peer that asks for the read index.
pub(crate) fn index_answer(index: LogIndex) -> Bytes {
    encode(&IndexWire { index: index.0 })
}
