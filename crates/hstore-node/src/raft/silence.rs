//! Detects a frozen or unreachable leader sooner than the election timeout does (ADR 0007).
//!
//! A voter pings its leader when a heartbeat is overdue, so a healthy cluster sends no additional
//! messages. The time allowed for the response follows the delays that the voter has measured.
//!
//! Invariants:
//! - A suspicion starts an election only if a majority shares it; see `fast_failover`.
//! - Any message from the leader ends a suspicion.
//! - A timeout that expires while this process is paused starts again.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_core::settings::SettingKey;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::consensus::Consensus;
use super::fast_failover::{FastFailover, leader_of};
use super::types::Vote;
use crate::peer::{CallError, MESH_VOTERS_MAX, kind};
use crate::sync::Mutex;

/// A heartbeat or a timer is overdue when it is this late.
const OVERDUE: Duration = Duration::from_millis(10);

/// Longer than the 100 ms for which a CPU quota suspends a container.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(120);

/// A ping may take this multiple of the longest recent delay.
const DELAY_FACTOR: u32 = 5;

/// A delay counts half after this time.
const HALF_LIFE: Duration = Duration::from_secs(10);

/// The interval between polls, because the voters reach their timeouts at different times.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest recent delay of a node, and when it was measured.
#[derive(Clone, Copy)]
struct Peak(Duration, Instant);

impl Peak {
    fn decayed(self) -> Duration {
        let halvings = self.1.elapsed().as_secs() / HALF_LIFE.as_secs();
        self.0 / (1 << halvings.min(31))
    }
}

#[derive(Default)]
pub(crate) struct Detector {
    pub(crate) is_enabled: AtomicBool,
    /// The elections that this node has started because of a silent leader.
    pub(crate) elections: AtomicU64,
    /// The delays of this node's timers and of recent leaders.
    peaks: Mutex<BTreeMap<NodeId, Peak>>,
    /// The leader that was probed last, and whether it consents to early elections.
    probed: Mutex<Option<(Vote, bool)>>,
    /// The suspected leader, and when the unanswered ping was sent.
    suspicion: Mutex<Option<(Vote, Instant)>>,
}

impl Consensus {
    pub(crate) fn detector(&self) -> &Detector {
        &self.detector
    }

    /// Returns whether this node takes part in early elections, as a voter or as their subject.
    pub(crate) fn is_adaptive(&self) -> bool {
        let settings = self.settings.borrow();
        self.detector.is_enabled.load(Relaxed)
            && settings
                .effective(self.node, SettingKey::Heartbeat)
                .is_none()
    }

    /// Records a peer's response to a probe.
    pub(crate) fn record_probe(&self, peer: NodeId, round_trip: Duration, is_adaptive: bool) {
        if let Some(vote) = self.leader_vote().filter(|vote| leader_of(vote) == peer) {
            let mut probed = self.detector.probed.lock();
            // The first probe may have waited for the end of the outage that caused the election.
            let counts = probed.is_some_and(|(previous, _)| previous == vote);
            if counts {
                self.record_delay(peer, round_trip);
            }
            *probed = Some((vote, counts && is_adaptive));
        }
    }

    fn record_delay(&self, node: NodeId, delay: Duration) {
        let mut peaks = self.detector.peaks.lock();
        // A longer delay is an outage, which no timeout would have covered.
        if delay < self.timing.lease && peaks.get(&node).is_none_or(|it| it.decayed() <= delay) {
            peaks.retain(|_node, peak| !peak.decayed().is_zero());
            peaks.insert(node, Peak(delay, Instant::now()));
        }
    }

    /// Returns the time allowed for a ping, or `None` if only the election timeout applies.
    fn ping_timeout(&self, vote: &Vote) -> Option<Duration> {
        let leader = leader_of(vote);
        let server = self.raft.server_metrics();
        let voters = server
            .borrow_watched()
            .membership_config
            .voter_ids()
            .count();
        let applies = voters <= MESH_VOTERS_MAX
            && self.is_adaptive()
            && *self.detector.probed.lock() == Some((*vote, true));
        let peaks = self.detector.peaks.lock();
        let delay = |node| peaks.get(&node).map_or(Duration::ZERO, |it| it.decayed());
        applies.then(|| PING_TIMEOUT_MIN.max(DELAY_FACTOR * delay(leader).max(delay(self.node))))
    }

    /// Returns the time after a heartbeat at which this node would give up on its leader.
    pub(crate) fn leader_timeout(&self) -> Duration {
        let ping = self.leader_vote().and_then(|vote| self.ping_timeout(&vote));
        let (lease, overdue) = (self.timing.lease, self.timing.heartbeat + OVERDUE);
        ping.map_or(lease, |ping| lease.min(overdue + ping))
    }

    /// Returns whether this node follows the leader of `vote` and has found it silent.
    pub(super) fn suspects(&self, vote: &Vote) -> bool {
        let suspicion = *self.detector.suspicion.lock();
        let last_seen = self.contact.lock().last_seen;
        suspicion.is_some_and(|(suspect, since)| suspect == *vote && last_seen <= Some(since))
            && self.leader_vote() == Some(*vote)
    }

    /// Returns how long to wait for the results of requests to a leader that has been replaced.
    pub(crate) fn drain_timeout(&self, former: NodeId) -> Duration {
        match *self.detector.suspicion.lock() {
            Some((vote, _since)) if leader_of(&vote) == former => Duration::ZERO,
            _ => self.timing.election,
        }
    }
}

impl FastFailover {
    /// Pings the leader whenever a heartbeat is overdue. Runs until the node stops.
    pub(crate) async fn watch_heartbeats(self) {
        let consensus = &self.consensus;
        let mut checked_at = Instant::now();
        loop {
            let last = consensus.contact.lock().last_heartbeat;
            let since = last.map_or(checked_at, |last| last.max(checked_at));
            let due = since + consensus.timing.heartbeat + OVERDUE;
            let vote = consensus.leader_vote();
            if Instant::now() < due {
                sleep_until(due).await;
                if vote.is_some() {
                    consensus.record_delay(consensus.node, due.elapsed());
                }
                continue;
            }
            if let Some(vote) = vote.filter(|_| consensus.has_leader_contact())
                && let Some(timeout) = consensus.ping_timeout(&vote)
            {
                self.ping_leader(vote, timeout).await;
                *consensus.detector.suspicion.lock() = None;
            }
            checked_at = Instant::now();
        }
    }

    /// Waits for the response even after an election, to learn from a wrong suspicion.
    async fn ping_leader(&self, vote: Vote, timeout: Duration) {
        let (consensus, leader, sent_at) = (&self.consensus, leader_of(&vote), Instant::now());
        let deadline = sent_at + consensus.timing.lease;
        let suspect = async {
            // A late timer means that this process was paused, and the leader may have been too.
            let mut due = sent_at + timeout;
            sleep_until(due).await;
            while due.elapsed() > OVERDUE {
                due = Instant::now() + timeout;
                sleep_until(due).await;
            }
            *consensus.detector.suspicion.lock() = Some((vote, sent_at));
            self.replace_silent_leader(vote).await;
            pending::<()>().await;
        };
        let ping = self.rpc.call(leader, kind::PING, Bytes::new(), deadline);
        tokio::select! {
            // A response comes first. Earlier releases reject the request, which serves as well.
            biased;
            Ok(_) | Err(CallError::Rejected(_)) = ping => {
                consensus.record_delay(leader, sent_at.elapsed());
            }
            () = sleep_until(deadline) => {}
            () = suspect => {}
        }
    }

    async fn replace_silent_leader(&self, vote: Vote) {
        let (consensus, membership) = (&self.consensus, self.consensus.membership());
        while consensus.suspects(&vote) {
            if self
                .poll_voters(kind::LEADER_SILENT, &vote, &membership)
                .await
                && consensus.suspects(&vote)
            {
                let timeout_ms = consensus.leader_timeout().as_millis() as u64;
                let leader = leader_of(&vote);
                tracing::warn!(%leader, timeout_ms, "the leader is silent; starting an election");
                consensus.detector.elections.fetch_add(1, Relaxed);
                return consensus.assume_transfer(vote, consensus.node).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
