//! Detects a frozen or unreachable leader sooner than the election timeout does (ADR 0007).
//!
//! A voter pings its leader when a heartbeat is overdue, so a healthy cluster sends no additional
//! messages. The time allowed for the response follows the delays that the voter has measured.
//!
//! Invariants:
//! - A suspicion starts an election only if a majority shares it; see `fast_failover`.
//! - Any message from the leader ends a suspicion.
//! - A timeout that expires while this process is paused starts again.

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_core::settings::SettingKey;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::Election;
use super::detector::{Detector, Suspicion};
use super::fast_failover::{FastFailover, leader_of};
use crate::peer::{CallError, MESH_VOTERS_MAX, kind};
use crate::raft::types::Vote;

/// The interval between polls, because the voters reach their timeouts at different times.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Election {
    pub(crate) fn detector(&self) -> &Detector {
        &self.detector
    }

    /// Returns whether this node takes part in early elections, as a voter or as their subject.
    pub(crate) fn is_adaptive(&self) -> bool {
        let settings = self.apply.settings.borrow();
        self.detector.is_enabled.load(Relaxed)
            && settings
                .effective(self.replica.node, SettingKey::Heartbeat)
                .is_none()
    }

    /// Records a peer's response to a probe.
    pub(crate) fn record_probe(&self, peer: NodeId, round_trip: Duration, is_adaptive: bool) {
        let Some(vote) = self
            .replica
            .leader_vote()
            .filter(|vote| leader_of(vote) == peer)
        else {
            return;
        };
        // The first probe may have waited for the end of the outage that caused the election.
        let mut state = self.detector.state.lock();
        let is_first = state.probed.replace(vote) != Some(vote);
        state.has_consent = is_adaptive && !is_first;
        drop(state);
        if !is_first {
            self.record_delay(peer, round_trip);
        }
    }

    fn record_delay(&self, node: NodeId, delay: Duration) {
        // A longer delay is an outage, which no timeout would have covered.
        if delay < self.timing.lease {
            self.detector.state.lock().record_delay(node, delay);
        }
    }

    /// Returns the time allowed for a ping, or `None` if only the election timeout applies.
    fn ping_timeout(&self, vote: &Vote) -> Option<Duration> {
        let leader = leader_of(vote);
        let server = self.replica.raft.server_metrics();
        let voters = server
            .borrow_watched()
            .membership_config
            .voter_ids()
            .count();
        if voters > MESH_VOTERS_MAX || !self.is_adaptive() {
            return None;
        }
        let state = self.detector.state.lock();
        (state.probed == Some(*vote) && state.has_consent).then(|| {
            state
                .ping_timeout(self.replica.node, leader)
                .max(self.timing.ping_min)
        })
    }

    /// Returns the time after a heartbeat at which this node would give up on its leader.
    pub(crate) fn leader_timeout(&self) -> Duration {
        let ping = self
            .replica
            .leader_vote()
            .and_then(|vote| self.ping_timeout(&vote));
        let lease = self.timing.lease;
        let overdue = self.timing.heartbeat + self.timing.overdue;
        ping.map_or(lease, |ping| lease.min(overdue + ping))
    }

    /// Returns whether this node follows the leader of `vote` and has found it silent.
    pub(super) fn suspects(&self, vote: &Vote) -> bool {
        let suspicion = self.detector.state.lock().suspicion;
        let last_seen = self.contact.lock().last_seen;
        suspicion.is_some_and(|it| it.vote == *vote && last_seen <= Some(it.pinged_at))
            && self.replica.leader_vote() == Some(*vote)
    }

    /// Returns how long to wait for the results of requests to a leader that has been replaced.
    pub(crate) fn drain_timeout(&self, former: NodeId) -> Duration {
        match self.detector.state.lock().suspicion {
            Some(Suspicion { vote, .. }) if leader_of(&vote) == former => Duration::ZERO,
            _ => self.timing.election,
        }
    }
}

impl FastFailover {
    /// Pings the leader whenever a heartbeat is overdue. Runs until the node stops.
    pub(crate) async fn watch_heartbeats(self) {
        let election = &self.election;
        let mut checked_at = Instant::now();
        loop {
            let last = election.contact.lock().last_heartbeat;
            let since = last.map_or(checked_at, |last| last.max(checked_at));
            let due = since + election.timing.heartbeat + election.timing.overdue;
            let vote = election.replica.leader_vote();
            if Instant::now() < due {
                sleep_until(due).await;
                if vote.is_some() {
                    election.record_delay(election.replica.node, due.elapsed());
                }
                continue;
            }
            if let Some(vote) = vote
                && election.has_leader_contact()
                && let Some(timeout) = election.ping_timeout(&vote)
            {
                self.ping_leader(vote, timeout).await;
                election.detector.state.lock().suspicion = None;
            }
            checked_at = Instant::now();
        }
    }

    /// Waits for the response even after an election, to learn from a wrong suspicion.
    async fn ping_leader(&self, vote: Vote, timeout: Duration) {
        let election = &self.election;
        let leader = leader_of(&vote);
        let sent_at = Instant::now();
        let deadline = sent_at + election.timing.lease;
        let suspect = async {
            // A late timer means that this process was paused, and the leader may have been too.
            let mut due = sent_at + timeout;
            sleep_until(due).await;
            while due.elapsed() > election.timing.overdue {
                due = Instant::now() + timeout;
                sleep_until(due).await;
            }
            election.detector.state.lock().suspicion = Some(Suspicion {
                vote,
                pinged_at: sent_at,
            });
            self.replace_silent_leader(vote).await;
            pending::<()>().await;
        };
        let ping = self.rpc.call(leader, kind::PING, Bytes::new(), deadline);
        tokio::select! {
            // A response comes first. A rejection shows as well that the leader runs.
            biased;
            Ok(_) | Err(CallError::Rejected(_)) = ping => {
                election.record_delay(leader, sent_at.elapsed());
            }
            () = sleep_until(deadline) => {}
            () = suspect => {}
        }
    }

    async fn replace_silent_leader(&self, vote: Vote) {
        let election = &self.election;
        let membership = self.election.replica.membership();
        while election.suspects(&vote) {
            if self
                .poll_voters(kind::LEADER_SILENT, &vote, &membership)
                .await
                && election.suspects(&vote)
            {
                let timeout_ms = election.leader_timeout().as_millis() as u64;
                let leader = leader_of(&vote);
                tracing::warn!(%leader, timeout_ms, "the leader is silent; starting an election");
                election.detector.elections.fetch_add(1, Relaxed);
                return election.assume_transfer(vote, election.replica.node).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
