//! The state of the detection of silent leaders: the measured delays, and the timeout that follows
//! from them. `silence` drives it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use hstore_core::id::NodeId;
use tokio::time::Instant;

use crate::raft::types::Vote;
use crate::sync::Mutex;

/// A ping may take this multiple of the longest recent delay.
const DELAY_FACTOR: u32 = 5;

/// A delay counts half after this time.
const HALF_LIFE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Detector {
    pub(crate) is_enabled: AtomicBool,
    /// The elections that this node has started because of a silent leader.
    pub(crate) elections: AtomicU64,
    pub(super) state: Mutex<DetectorState>,
}

#[derive(Default)]
pub(super) struct DetectorState {
    /// The delays of this node's timers and of recent leaders.
    peaks: BTreeMap<NodeId, Peak>,
    /// The leader that was probed last.
    pub(super) probed: Option<Vote>,
    /// Whether that leader consents to early elections.
    pub(super) has_consent: bool,
    pub(super) suspicion: Option<Suspicion>,
}

/// A leader that has not responded to a ping in time.
#[derive(Clone, Copy)]
pub(super) struct Suspicion {
    pub(in crate::raft) vote: Vote,
    pub(super) pinged_at: Instant,
}

/// The longest recent delay of a node.
#[derive(Clone, Copy)]
struct Peak {
    delay: Duration,
    measured_at: Instant,
}

impl Peak {
    fn decayed(self) -> Duration {
        let halvings = self.measured_at.elapsed().as_secs() / HALF_LIFE.as_secs();
        self.delay / (1 << halvings.min(31))
    }
}

impl DetectorState {
    pub(super) fn record_delay(&mut self, node: NodeId, delay: Duration) {
        if self.peak(node) <= delay {
            self.peaks.retain(|_node, peak| !peak.decayed().is_zero());
            let measured_at = Instant::now();
            self.peaks.insert(node, Peak { delay, measured_at });
        }
    }

    /// Returns the time that the delays of two nodes require for a ping between them.
    pub(super) fn ping_timeout(&self, from: NodeId, to: NodeId) -> Duration {
        DELAY_FACTOR * self.peak(from).max(self.peak(to))
    }

    fn peak(&self, node: NodeId) -> Duration {
        self.peaks
            .get(&node)
            .map_or(Duration::ZERO, |it| it.decayed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_follows_the_longest_delay_of_either_node_and_decays() {
        let mut state = DetectorState::default();
        let [own, leader, other] = [1, 2, 3].map(NodeId);
        for (node, delay_ms) in [(leader, 100), (leader, 30), (own, 60), (other, 400)] {
            state.record_delay(node, Duration::from_millis(delay_ms));
        }
        for expected_ms in [500, 250, 125, 62] {
            assert_eq!(state.ping_timeout(own, leader).as_millis(), expected_ms);
            tokio::time::advance(HALF_LIFE).await;
        }
    }
}
