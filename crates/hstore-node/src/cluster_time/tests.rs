//! Follows one node's view of the cluster's time while clocks step and peers fall silent.

use std::sync::atomic::{AtomicI64, Ordering};

use tokio::time::advance;

use super::*;

const START_S: i64 = 1_700_000_000;

struct SkewedClock {
    started: Instant,
    skew_s: AtomicI64,
}

impl SkewedClock {
    fn at(&self, skew_s: i64) -> Duration {
        self.started.elapsed() + Duration::from_secs((START_S + skew_s).unsigned_abs())
    }
}

impl WallClock for SkewedClock {
    fn since_epoch(&self) -> Duration {
        self.at(self.skew_s.load(Ordering::Relaxed))
    }
}

/// The clock of node 1.
struct Fixture(ClusterClock, Arc<SkewedClock>);

impl Fixture {
    fn new(voters: &[u64]) -> Fixture {
        let started = Instant::now();
        let skew_s = AtomicI64::new(0);
        let wall = Arc::new(SkewedClock { started, skew_s });
        let clock = ClusterClock::new(NodeId(1), wall.clone());
        clock.state.lock().voters = voters.iter().copied().map(NodeId).collect();
        Fixture(clock, wall)
    }

    fn step_to(&self, skew_s: i64) {
        self.1.skew_s.store(skew_s, Ordering::Relaxed);
    }

    fn hear(&self, peer: u64, skew_s: i64, correction_s: Option<i64>) {
        let reading = ClockReading {
            clock_us: micros(self.1.at(skew_s)),
            correction_us: correction_s.map(|it| it * 1_000_000),
        };
        self.0.record(NodeId(peer), self.0.steady_us(), reading);
    }

    /// Returns the error of the next entry's time, and its status.
    fn stamp(&self) -> (i64, TimeStatus) {
        let (ms, status) = self.0.stamp();
        (
            (ms.cast_signed() - micros(self.1.at(0)) / 1000) / 1000,
            status,
        )
    }
}

#[tokio::test(start_paused = true)]
async fn own_step_counts_only_once_a_majority_has_made_it() {
    let node = Fixture::new(&[1, 2, 3]);
    assert_eq!(node.stamp(), (0, TimeStatus::Uncertain));
    assert!(!node.0.now().is_disputed);
    node.hear(2, 0, None);
    node.hear(3, 0, None);
    node.step_to(7200);
    assert_eq!(node.stamp(), (0, TimeStatus::Agreed));
    assert_eq!(node.0.now().own_ahead_us, 7_200_000_000);
    node.hear(2, 7200, None);
    assert_eq!(node.stamp(), (7200, TimeStatus::Stepped));
    assert_eq!(node.stamp(), (7200, TimeStatus::Agreed));
}

#[tokio::test(start_paused = true)]
async fn last_agreed_time_is_continued_for_a_while() {
    let node = Fixture::new(&[1, 2]);
    node.hear(2, 0, None);
    assert_eq!(node.stamp(), (0, TimeStatus::Agreed));
    node.step_to(-500);
    assert_eq!(node.stamp(), (0, TimeStatus::Uncertain));
    assert!(node.0.now().is_disputed);
    advance(2 * HOLDOVER_MAX).await;
    assert_eq!(node.stamp(), (-500, TimeStatus::Uncertain));
    assert!(!node.0.now().is_known);
}

#[tokio::test(start_paused = true)]
async fn learner_adopts_the_agreed_time_of_a_leader_with_a_wrong_clock() {
    let node = Fixture::new(&[2, 3, 4]);
    node.step_to(60);
    node.hear(2, 60, None);
    assert_eq!(node.stamp().1, TimeStatus::Uncertain);
    node.hear(2, 60, Some(-60));
    assert_eq!(node.stamp(), (0, TimeStatus::Agreed));
}
