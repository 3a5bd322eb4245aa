//! Owns every transfer of leadership: chooses the successor, tests it, and reports the result.
//! Other modules only state a [`Reason`].
//!
//! Invariants:
//! - The successor has just passed its examination. openraft cannot cancel a transfer, so one to a
//!   node that cannot lead pauses the writes and ends in an election.
//! - After a successor has failed to take over, only a transfer that cannot wait chooses it again
//!   within `Timing::successor_pause`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use tokio::time::{Instant, timeout};

use super::examination::{Examiner, Unfit};
use super::op::OpError;
use super::priority::LeaderPriorities;
use super::readiness::is_ready;
use super::successor::{Candidate, Reason, View};
use crate::error::NodeError;
use crate::peer::{Monitor, RpcClient};
use crate::raft::{Consensus, Grade};
use crate::sync::Mutex;

/// A node with a hung disk learns of its successor without an event from openraft.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Transfers this node's leadership. Clones share the state.
#[derive(Clone)]
pub(crate) struct Transfers {
    consensus: Consensus,
    monitor: Monitor,
    pub(crate) examiner: Examiner,
    /// The successors that have failed to take over, and until when they are avoided.
    failed: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl Transfers {
    pub(crate) fn new(consensus: &Consensus, rpc: &RpcClient, monitor: &Monitor) -> Transfers {
        Transfers {
            consensus: consensus.clone(),
            monitor: monitor.clone(),
            examiner: Examiner {
                consensus: consensus.clone(),
                rpc: rpc.clone(),
            },
            failed: Arc::default(),
        }
    }

    /// Gives up the leadership, and returns the new leader if one is elected in time. After an
    /// error, this call has changed nothing.
    pub(crate) async fn hand_over(&self, reason: Reason<'_>) -> Result<Option<NodeId>, OpError> {
        if !self.consensus.election.is_leader() {
            return Err(OpError::Retry);
        }
        let term = self.consensus.replica.term();
        let disk_problem = self.consensus.log.disk().problem().map(|it| it.to_string());
        let to = match reason {
            Reason::Operator(Some(to)) if to == self.consensus.node() => return Ok(Some(to)),
            Reason::Operator(Some(to)) => self.check_named(to).await?,
            _ => self.choose(reason).await?,
        };
        assert_ne!(to, self.consensus.node(), "a successor is another node");
        // The examination takes time, and a reason holds only for the term in which it was given.
        if !self.consensus.election.is_leader() || self.consensus.replica.term() != term {
            return Err(OpError::Retry);
        }
        // A new leader may have learned meanwhile that the other disks are just as slow.
        if matches!(reason, Reason::Disk(_)) && !self.consensus.log.disk().is_worse_than_others() {
            return Err(OpError::Retry);
        }
        if reason == Reason::Stalled {
            tracing::warn!(%term, "stepping down: this leader's entries reach no majority, but the other voters reach each other");
            self.consensus.election.give_way().await;
            return Ok(self.next_leader().await);
        }
        self.consensus.replication.transfer_leadership(to).await;
        let leader = self.next_leader().await;
        if leader == Some(to) {
            self.report(reason, to, disk_problem.as_deref());
        } else {
            tracing::warn!(%to, "the successor did not take over the leadership in time");
            let mut failed = self.failed.lock();
            let now = Instant::now();
            failed.retain(|_node, until| now < *until);
            let timing = self.consensus.timing();
            failed.insert(to, now + timing.with_election(timing.successor_pause));
        }
        Ok(leader)
    }

    fn report(&self, reason: Reason<'_>, leader: NodeId, disk_problem: Option<&str>) {
        match reason {
            Reason::Operator(_) | Reason::Departure | Reason::Stalled => {
                tracing::info!(%leader, "transferred leadership");
            }
            Reason::Disk(_) => {
                self.consensus
                    .log
                    .disk()
                    .handovers
                    .fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%leader, reason = disk_problem, "transferred leadership");
            }
            Reason::Memory => {
                tracing::warn!(%leader, reason = "too little memory", "transferred leadership");
            }
            Reason::Clock(_) => {
                tracing::warn!(%leader, reason = "the backup fails, and this host's clock is wrong", "transferred leadership");
            }
            Reason::FaultyLinks => {
                tracing::warn!(%leader, reason = "faulty links to a majority", "transferred leadership");
            }
            Reason::Learner => {
                tracing::info!(%leader, "transferred leadership from this learner to a voter");
            }
            Reason::Partition => {
                tracing::warn!(to = %leader, "partial partition: transferred leadership to a better connected voter");
            }
            Reason::Priority(_) => {
                tracing::info!(%leader, "transferred leadership to a voter of higher priority");
            }
        }
    }

    /// Checks an operator's choice like any other successor, and names what it lacks.
    async fn check_named(&self, to: NodeId) -> Result<NodeId, OpError> {
        let view = self.view();
        let reason = Reason::Operator(Some(to));
        if !view.membership.members.contains_key(&to) {
            return Err(NodeError::MemberNotFound(to).into());
        }
        if !view.membership.is_voter(to) {
            return Err(NodeError::CannotLead(to).into());
        }
        let Some(candidate) = view.candidates.get(&to) else {
            if self.consensus.election.is_newly_elected() {
                return Err(OpError::Retry);
            }
            return Err(refusal(Unfit::Silent));
        };
        if self.has_failed(to) {
            return Err(refusal(Unfit::RecentFailure));
        }
        self.examiner.examine(to, reason).await.map_err(refusal)?;
        if !candidate.is_ready {
            return Err(refusal(Unfit::Behind));
        }
        view.successor(reason).ok_or(refusal(Unfit::Links))
    }

    /// Returns the best successor that is acceptable for `reason`, and passes its examination.
    async fn choose(&self, reason: Reason<'_>) -> Result<NodeId, OpError> {
        let mut view = self.view();
        let has_candidates = !view.candidates.is_empty();
        while let Some(to) = view.successor(reason)
            && let Some(mut candidate) = view.candidates.remove(&to)
        {
            if candidate.grade.is_some() {
                return Ok(to);
            }
            // A voter that has just exited still appears responsive, but fails this test.
            match self.examiner.examine(to, reason).await {
                Ok(grade) => candidate.grade = Some(grade),
                Err(Unfit::Silent) => continue,
                // It can still vote for another successor.
                Err(_) => candidate.grade = Some(Grade::Unhealthy),
            }
            view.candidates.insert(to, candidate);
        }
        if has_candidates && matches!(reason, Reason::Operator(_)) {
            return Err(waiting("no other voter has caught up and is healthy"));
        }
        Err(busy("no other voter is responding"))
    }

    fn view(&self) -> View {
        let leader = self.consensus.node();
        let membership = self.consensus.replica.membership();
        let mut links = self.monitor.reported_links();
        links.insert(leader, self.monitor.links());
        let priorities = LeaderPriorities::read(self.consensus.apply.settings().borrow().options());
        let candidate = |node| Candidate {
            lag: self
                .consensus
                .replica
                .replication_lag(node)
                .unwrap_or(u64::MAX),
            is_ready: is_ready(&self.consensus, &self.monitor, node) && !self.has_failed(node),
            priority: priorities.of(membership.members.get(&node)),
            grade: None,
        };
        let voters = membership.voters.iter().flatten().copied();
        let others = voters.filter(|it| *it != leader && self.consensus.replica.is_responsive(*it));
        View {
            candidates: others.map(|node| (node, candidate(node))).collect(),
            leader,
            membership,
            links,
        }
    }

    fn has_failed(&self, node: NodeId) -> bool {
        self.failed
            .lock()
            .get(&node)
            .is_some_and(|until| Instant::now() < *until)
    }

    async fn next_leader(&self) -> Option<NodeId> {
        let elected = async {
            let mut changes = self.consensus.replica.changes();
            loop {
                match self.consensus.election.leader() {
                    Some(leader) if leader != self.consensus.node() => return leader,
                    _ => drop(timeout(POLL_INTERVAL, changes.next()).await),
                }
            }
        };
        let timing = self.consensus.timing();
        timeout(timing.with_election(timing.lease), elected)
            .await
            .ok()
    }
}

/// An operator's request waits for a condition that passes by itself, and fails at once otherwise.
fn refusal(cause: Unfit) -> OpError {
    match cause {
        Unfit::Silent | Unfit::Disk => busy(&cause.to_string()),
        Unfit::Behind | Unfit::Links | Unfit::RecentFailure => waiting(&cause.to_string()),
    }
}

fn waiting(cause: &str) -> OpError {
    let reason =
        format!("the leader has not changed: {cause}; try again later, or run hstore-cli doctor");
    OpError::Waiting(NodeError::refused(ErrorCode::Timeout, reason))
}

fn busy(reason: &str) -> OpError {
    OpError::Rejected(NodeError::MembershipBusy(reason.to_owned()))
}
