//! Tests whether this member has caught up; see `membership::readiness`.
//!
//! The test is a linearizable read, which fails in the same cases as a client's request: without
//! a leader, over a one-way link, and while the log or a snapshot has yet to be applied.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::Term;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::NodeError;
use crate::local_member::LocalMember;
use crate::membership::leader::Members;
use crate::peer::Monitor;
use crate::peer::RpcClient;
use crate::peer::kind;
use crate::raft::Consensus;
use crate::read::linearizable::ReadQueue;

pub(crate) struct CatchUp {
    pub(crate) consensus: Consensus,
    pub(crate) local: Arc<LocalMember>,
    pub(crate) monitor: Monitor,
    pub(crate) rpc: RpcClient,
    pub(crate) members: Arc<Members>,
    pub(crate) queue: ReadQueue,
    pub(crate) is_behind: watch::Sender<bool>,
}

impl CatchUp {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let timing = self.consensus.timing();
        let mut confirmed_by = None;
        loop {
            let limit = timing.with_election(timing.catch_up);
            let started_at = Instant::now();
            let was_caught_up = self.members.is_caught_up();
            let due = timing.next_tick(timing.catch_up_interval);
            let leader = self.leader_process();
            let is_confirmed = was_caught_up && leader == confirmed_by;
            let is_caught_up = is_confirmed && self.is_plainly_current()
                || match self.read(started_at + limit).await {
                    Ok(()) => {
                        confirmed_by = leader;
                        true
                    }
                    // A full queue shows nothing about the lag.
                    Err(NodeError::Overloaded) => was_caught_up,
                    Err(_) => false,
                };
            let next_result_by = Instant::now() + timing.catch_up_interval + limit;
            self.members
                .set_caught_up_until(is_caught_up.then_some(next_result_by));
            self.admit_clients(is_caught_up);
            if is_caught_up && !was_caught_up {
                self.notify_leader().await;
            }
            sleep_until(due).await;
        }
    }

    async fn read(&self, deadline: Instant) -> Result<(), NodeError> {
        // Without a leader, the read would keep retrying.
        let mut state = self.local.leader_state.clone();
        if timeout_at(deadline, state.wait_for(|it| it.quorum))
            .await
            .is_err()
        {
            return Err(NodeError::NoQuorum);
        }
        self.queue.ready(deadline).await
    }

    /// Identifies the leadership. After a rollback, another process can lead the same term.
    fn leader_process(&self) -> Option<(Term, Option<u64>)> {
        let report = self.monitor.report(self.consensus.election.leader()?);
        Some((self.consensus.replica.term(), report.map(|it| it.process)))
    }

    /// Returns whether this node has applied as much as its leader, which makes another read
    /// unnecessary. A read may cost the leader a heartbeat to every member.
    fn is_plainly_current(&self) -> bool {
        let Some(leader) = self.consensus.election.leader() else {
            return false;
        };
        let applied = self.consensus.apply.applied().borrow().index();
        let report = self.monitor.report(leader);
        leader == self.consensus.node()
            || report.is_some_and(|it| (1..=applied.0).contains(&it.applied))
    }

    /// A learner refuses clients while it is behind, and so does a voter that has stopped following.
    fn admit_clients(&self, is_caught_up: bool) {
        let is_learner = self.local.config.serves_as_learner && !self.local.is_voter();
        let is_behind = !is_caught_up && is_learner || self.consensus.election.is_out_of_memory();
        let update = |was: &mut bool| std::mem::replace(was, is_behind) != is_behind;
        match (self.is_behind.send_if_modified(update), is_behind) {
            (true, true) => tracing::warn!("this member is behind or cut off; refusing clients"),
            (true, false) => tracing::info!("this member has caught up; serving clients"),
            (false, _) => {}
        }
    }

    /// Spares a promotion the wait for the leader's next probe.
    async fn notify_leader(&self) {
        if let Some(leader) = self
            .consensus
            .election
            .leader()
            .filter(|it| *it != self.consensus.node())
        {
            let deadline = Instant::now() + self.consensus.timing().catch_up_interval;
            let _missed = self
                .rpc
                .call(leader, kind::PROBE_NOW, Bytes::new(), deadline)
                .await;
        }
    }
}
