//! Polls cluster status once on behalf of all event subscribers.
//!
//! Only the latest view is retained. Each subscriber reads it when its connection is writable.
//!
//! Invariants:
//! - Without subscribers, only the timeline polls the members.
//! - A failed member is detected within [`POLL_INTERVAL`] plus the members' response timeout, which
//!   is under two seconds.
//! - The number of subscribers is bounded.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hstore_core::capacity::{self, Usage};
use hstore_core::id::{ClusterId, NodeId};
use hstore_node::{LeaderState, Node};
use hstore_proto::hstore::v1::ClusterDescription;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};

use super::status_json::{ClusterView, Election, Observations};
use crate::services::lifecycle::Lifecycle;
use crate::services::survey::describe;
use crate::stats::StatsHistory;

const POLL_INTERVAL: Duration = Duration::from_millis(600);

/// Further subscribers are rejected.
const SUBSCRIBERS_MAX: usize = 64;

/// Number of recent elections to retain.
const ELECTIONS_MAX: usize = 64;

/// Publishes cluster views to subscribers.
pub(in crate::web) struct Hub {
    node: Node,
    pub(in crate::web) lifecycle: Arc<dyn Lifecycle>,
    pub(crate) stats: Arc<StatsHistory>,
    views: watch::Sender<Option<Arc<ClusterView>>>,
    subscribed: Notify,
    slots: Arc<Semaphore>,
    history: Mutex<ClusterHistory>,
    /// Held while `doctor` probes the members.
    pub(super) diagnosing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct ClusterHistory {
    elections: VecDeque<Election>,
    last_contact: BTreeMap<u64, Instant>,
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub").finish_non_exhaustive()
    }
}

/// Holds a subscriber slot until dropped.
pub(super) struct Subscription {
    /// The latest view, or `None` before the first poll.
    pub(super) views: watch::Receiver<Option<Arc<ClusterView>>>,
    /// This node's role, term and leader.
    pub(super) leader_state: watch::Receiver<LeaderState>,
    _permit: OwnedSemaphorePermit,
}

impl Hub {
    /// Creates a hub, which is idle until [`Hub::run`] is polled.
    pub(in crate::web) fn new(
        node: Node,
        lifecycle: Arc<dyn Lifecycle>,
        stats: Arc<StatsHistory>,
    ) -> Arc<Hub> {
        Arc::new(Hub {
            node,
            lifecycle,
            stats,
            views: watch::Sender::new(None),
            subscribed: Notify::new(),
            slots: Arc::new(Semaphore::new(SUBSCRIBERS_MAX)),
            history: Mutex::default(),
            diagnosing: tokio::sync::Mutex::default(),
        })
    }

    /// Adds a subscriber. Returns `None` if the limit is reached.
    pub(super) fn subscribe(&self) -> Option<Subscription> {
        let permit = Arc::clone(&self.slots).try_acquire_owned().ok()?;
        let subscription = Subscription {
            views: self.views.subscribe(),
            leader_state: self.node.leader_state(),
            _permit: permit,
        };
        self.subscribed.notify_one();
        Some(subscription)
    }

    /// Records the timeline and serves the subscribers. Never returns.
    pub(in crate::web) async fn run(&self) {
        futures::future::join(self.stats.timeline.run(&self.node), self.publish()).await;
    }

    /// Records elections and, while there are subscribers, polls the members.
    async fn publish(&self) {
        let mut state = self.node.leader_state();
        self.record_election(&state.borrow_and_update());
        loop {
            if self.views.receiver_count() == 0 {
                // A future subscriber must not see a stale view.
                self.views.send_replace(None);
                tokio::select! {
                    () = self.subscribed.notified() => {}
                    changed = state.changed() => {
                        if changed.is_err() {
                            std::future::pending::<()>().await;
                        }
                        self.record_election(&state.borrow_and_update());
                        continue;
                    }
                }
            }
            self.stats.timeline.survey_now();
            let view = self.fetch_view().await;
            self.views.send_replace(Some(Arc::new(view)));
            let pause = sleep(POLL_INTERVAL);
            tokio::pin!(pause);
            loop {
                tokio::select! {
                    () = &mut pause => break,
                    () = self.subscribed.notified() => break,
                    changed = state.changed() => {
                        if changed.is_err() {
                            std::future::pending::<()>().await;
                        }
                        self.record_election(&state.borrow_and_update());
                    }
                }
            }
        }
    }

    /// Queries the members and returns the current view.
    pub(super) async fn fetch_view(&self) -> ClusterView {
        let cluster = self.describe().await;
        let now = Instant::now();
        let up = cluster.members.iter().filter(|member| member.reachable);
        let up = up.filter_map(|member| Some(member.member.as_ref()?.node_id));
        let mut history = self.history();
        for node in up {
            history.last_contact.insert(node, now);
        }
        // Node IDs are never reused, so removed members can be forgotten.
        let ids = cluster.members.iter().filter_map(|row| row.member.as_ref());
        let ids: Vec<u64> = ids.map(|member| member.node_id).collect();
        history.last_contact.retain(|node, _| ids.contains(node));
        let local = HubObservations {
            cluster: ClusterId(cluster.cluster_id),
            last_contact: history.last_contact.clone(),
            now,
            lifecycle: &*self.lifecycle,
        };
        let elections: Vec<Election> = history.elections.iter().copied().collect();
        drop(history);
        let mut view = ClusterView::new(&cluster, elections.into_iter(), &local);
        let events = self.stats.timeline.to_json(self.node.status().uptime);
        view.summary.insert("events".to_owned(), events);
        view
    }

    /// Queries all members for their status.
    pub(super) async fn describe(&self) -> ClusterDescription {
        describe(&self.node, true, None).await
    }

    fn record_election(&self, state: &LeaderState) {
        let Some(leader) = state.leader else {
            return;
        };
        let election = Election {
            at_ms: now_ms(),
            term: state.term.0,
            leader: leader.0,
        };
        let elections = &mut self.history().elections;
        if elections
            .back()
            .is_some_and(|last| last.term >= election.term)
        {
            return;
        }
        if elections.len() == ELECTIONS_MAX {
            elections.pop_front();
        }
        elections.push_back(election);
    }

    fn history(&self) -> std::sync::MutexGuard<'_, ClusterHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn usage(&self) -> Usage {
        let open = SUBSCRIBERS_MAX - self.slots.available_permits();
        capacity::DASHBOARDS.usage(open, SUBSCRIBERS_MAX)
    }
}

struct HubObservations<'a> {
    cluster: ClusterId,
    last_contact: BTreeMap<u64, Instant>,
    now: Instant,
    lifecycle: &'a dyn Lifecycle,
}

impl Observations for HubObservations<'_> {
    fn last_contact(&self, node: u64) -> Option<Duration> {
        let last_contact = self.last_contact.get(&node)?;
        Some(self.now.saturating_duration_since(*last_contact))
    }

    fn is_stopped_here(&self, node: u64) -> bool {
        self.lifecycle.is_stopped_here(self.cluster, NodeId(node))
    }
}

/// Returns the Unix time in milliseconds.
pub(super) fn now_ms() -> u64 {
    hstore_term::clock::now().as_millis() as u64
}
