//! Owns every transfer of leadership: chooses the successor, tests it, and reports the result.
//! Other modules only state a [`Reason`].
//!
//! Invariant: the successor has just responded and synced its WAL. openraft cannot cancel a
//! transfer, so one to a node that cannot lead leaves the cluster without a leader.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use tokio::time::{Instant, timeout};

use super::op::OpError;
use super::priority::LeaderPriorities;
use super::readiness::is_ready;
use super::successor::{Candidate, Reason, View};
use crate::error::NodeError;
use crate::peer::{CallError, Monitor, RpcClient, decode, kind};
use crate::raft::{Consensus, Grade};

/// A node with a hung disk learns of its successor without an event from openraft.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const NOT_RESPONDING: &str = "the member is not responding, or its disk is hung";

/// Transfers this node's leadership.
#[derive(Clone)]
pub(crate) struct Transfers {
    consensus: Consensus,
    rpc: RpcClient,
    monitor: Monitor,
}

impl Transfers {
    pub(crate) fn new(consensus: &Consensus, rpc: &RpcClient, monitor: &Monitor) -> Transfers {
        Transfers {
            consensus: consensus.clone(),
            rpc: rpc.clone(),
            monitor: monitor.clone(),
        }
    }

    /// Transfers leadership and waits for the new leader. After [`OpError::Rejected`], no transfer
    /// was started.
    pub(crate) async fn hand_over(&self, reason: Reason<'_>) -> Result<NodeId, OpError> {
        if !self.consensus.is_leader() {
            return Err(OpError::Retry);
        }
        let disk_problem = self.consensus.disk().problem();
        let leader = match reason {
            Reason::Operator(Some(to)) => self.transfer_to_named(to).await?,
            _ => self.transfer_to_best(reason).await?,
        };
        match reason {
            Reason::Operator(_) | Reason::Departure => {
                tracing::info!(%leader, "transferred leadership");
            }
            Reason::Disk(_) => {
                self.consensus
                    .disk()
                    .handovers
                    .fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%leader, reason = disk_problem, "transferred leadership");
            }
            Reason::Learner => {
                tracing::info!(%leader, "transferred leadership from this learner to a voter");
            }
            Reason::Partition => {
                tracing::warn!(to = %leader, "partial partition: transferred leadership to a better connected voter");
            }
            Reason::Priority(preferred) if preferred.contains(&leader) => {
                tracing::info!(%leader, "transferred leadership to a voter of higher priority");
            }
            Reason::Priority(_) => {}
        }
        Ok(leader)
    }

    async fn transfer_to_named(&self, to: NodeId) -> Result<NodeId, OpError> {
        let membership = self.consensus.membership();
        if to == self.consensus.node() {
            return Ok(to);
        }
        if !membership.members.contains_key(&to) {
            return Err(NodeError::MemberNotFound(to).into());
        }
        if !membership.is_voter(to) {
            return Err(NodeError::CannotLead(to).into());
        }
        if !self.consensus.is_responsive(to) {
            if self.consensus.is_newly_elected() {
                return Err(OpError::Retry);
            }
            return Err(busy(NOT_RESPONDING));
        }
        match self.examine(to).await {
            Some(Grade::Healthy | Grade::Fast) => self.transfer_to(to).await,
            Some(Grade::Unhealthy) => Err(busy(
                "the member's disk is unhealthy; choose another member",
            )),
            None => Err(busy(NOT_RESPONDING)),
        }
    }

    async fn transfer_to_best(&self, reason: Reason<'_>) -> Result<NodeId, OpError> {
        let mut view = self.view();
        while let Some(to) = view.successor(reason)
            && let Some(mut candidate) = view.candidates.remove(&to)
        {
            if candidate.grade.is_some() {
                return self.transfer_to(to).await;
            }
            // A voter that has just exited still appears responsive, but fails this test.
            candidate.grade = self.examine(to).await;
            if candidate.grade.is_some() {
                view.candidates.insert(to, candidate);
            }
        }
        Err(busy("no other voter is responding"))
    }

    fn view(&self) -> View {
        let (leader, membership) = (self.consensus.node(), self.consensus.membership());
        let mut links = self.monitor.reported_links();
        links.insert(leader, self.monitor.links());
        let priorities = LeaderPriorities::read(self.consensus.settings().borrow().options());
        let candidate = |node| Candidate {
            lag: self.consensus.replication_lag(node).unwrap_or(u64::MAX),
            is_ready: is_ready(&self.consensus, &self.monitor, node),
            priority: priorities.of(membership.members.get(&node)),
            grade: None,
        };
        let voters = membership.voters.iter().flatten().copied();
        let others = voters.filter(|it| *it != leader && self.consensus.is_responsive(*it));
        View {
            candidates: others.map(|node| (node, candidate(node))).collect(),
            leader,
            membership,
            links,
        }
    }

    /// Returns the grade of a member's disk, or `None` if the member or its disk does not respond.
    async fn examine(&self, node: NodeId) -> Option<Grade> {
        let call = |kind, limit| {
            self.rpc
                .call(node, kind, Bytes::new(), Instant::now() + limit)
        };
        let test = async {
            match call(kind::TEST_DISK, self.consensus.timing().disk_test).await {
                Ok(body) => Ok([Grade::Unhealthy, Grade::Healthy, Grade::Fast]
                    .into_iter()
                    .find(|grade| decode(&body) == Some(*grade as u32))),
                // An earlier release. Its responses to heartbeats show that its disk is not hung.
                Err(CallError::Rejected(it)) if it.code == ErrorCode::Unsupported => {
                    Ok(Some(Grade::Healthy))
                }
                Err(error) => Err(error),
            }
        };
        let ping = call(kind::STATUS, self.consensus.timing().election);
        futures::future::try_join(ping, test).await.ok()?.1
    }

    async fn transfer_to(&self, to: NodeId) -> Result<NodeId, OpError> {
        assert_ne!(to, self.consensus.node(), "a successor is another node");
        self.consensus.transfer_leadership(to).await;
        let succeeded = async {
            let mut changes = self.consensus.changes();
            loop {
                match self.consensus.leader() {
                    Some(leader) if leader != self.consensus.node() => return leader,
                    _ => drop(timeout(POLL_INTERVAL, changes.next()).await),
                }
            }
        };
        let waiting = timeout(self.consensus.timing().lease, succeeded);
        waiting.await.map_err(|_elapsed| OpError::Retry)
    }
}

fn busy(reason: &str) -> OpError {
    OpError::Rejected(NodeError::MembershipBusy(reason.to_owned()))
}
