//! The tail task's pause after a large fan-out.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::advance;

use super::*;
use crate::raft::AppliedState;
use crate::watch::run_tail;

#[tokio::test(start_paused = true)]
async fn revisions_share_a_delivery_only_after_a_large_fan_out() {
    // The number of deliveries after each of three writes, and after the longest pause.
    for (watchers, expected) in [(2, [2, 2, 2, 0]), (200, [200, 0, 0, 200])] {
        let mut fixture = Fixture::new();
        let mut stream = fixture.watch((0..watchers).map(|_| live(prefix("k"))));
        drain(&mut stream);
        let (applied, changes) = watch::channel(AppliedState::default());
        let (hub, history) = (fixture.hub.clone(), fixture.history());
        let mut tail = pin!(run_tail(hub, history, changes, Duration::from_mins(1)));
        let mut poll = || assert!(tail.as_mut().now_or_never().is_none());
        poll();
        let mut deliveries = Vec::new();
        for _ in 0..3 {
            fixture.put("k", "v");
            applied.send_modify(|_| ());
            poll();
            deliveries.push(drain(&mut stream).len());
        }
        advance(Duration::from_millis(4)).await;
        poll();
        deliveries.push(drain(&mut stream).len());
        assert_eq!(deliveries, expected);
    }
}
