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
    // The number of deliveries after each of three writes, and after the first pause.
    for (watchers, expected) in [(2, [2, 2, 2, 0]), (200, [200, 0, 0, 200])] {
        let mut fixture = Fixture::new();
        let mut stream = fixture.watch((0..watchers).map(|_| live(prefix("k"))));
        drain(&mut stream);
        let (applied, changes) = watch::channel(AppliedState::default());
        let hub = fixture.hub.clone();
        let history = fixture.history();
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

#[tokio::test(start_paused = true)]
async fn pause_grows_only_while_writes_are_frequent() {
    let mut fixture = Fixture::new();
    let mut stream = fixture.watch((0..400).map(|_| live(prefix("k"))));
    drain(&mut stream);
    let (applied, changes) = watch::channel(AppliedState::default());
    let hub = fixture.hub.clone();
    let history = fixture.history();
    let mut tail = pin!(run_tail(hub, history, changes, Duration::from_mins(1)));
    let mut poll = || assert!(tail.as_mut().now_or_never().is_none());
    poll();
    for (writes, expected_ms) in [(1, 0), (5, 4), (5, 8), (5, 12), (1, 12), (1, 4)] {
        fixture.fill(writes, 1);
        applied.send_modify(|_| ());
        poll();
        for _ in 0..expected_ms {
            assert!(drain(&mut stream).is_empty());
            advance(Duration::from_millis(1)).await;
            poll();
        }
        assert_eq!(drain(&mut stream).len(), 400);
    }
}

#[test]
fn fan_out_is_the_largest_number_of_watchers_of_one_event() {
    let mut fixture = Fixture::new();
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    let _single = fixture.watch(keys.iter().map(|key| live(one(key))));
    let _overlapping = fixture.watch([live(prefix("k1")), live(prefix("k1"))]);
    fixture.apply(keys.iter().map(|key| put(key, "v")));
    fixture.settle();
    assert_eq!(fixture.hub.take_fan_out(), 3);
}

#[tokio::test(start_paused = true)]
async fn compaction_during_the_pause_cancels_no_watcher() {
    let mut fixture = Fixture::new();
    let mut stream = fixture.watch((0..200).map(|_| live(prefix("k"))));
    let (applied, changes) = watch::channel(AppliedState::default());
    let hub = fixture.hub.clone();
    let history = fixture.history();
    let mut tail = pin!(run_tail(hub, history, changes, Duration::from_mins(1)));
    let mut poll = || {
        applied.send_modify(|_| ());
        assert!(tail.as_mut().now_or_never().is_none());
    };
    poll();
    fixture.put("k", "starts the pause");
    poll();
    poll();
    drain(&mut stream);
    for key in ["k1", "k2"] {
        fixture.put(key, "v");
        poll();
    }
    fixture.maintain();
    fixture.apply([compact(fixture.store.revision().0)]);
    poll();
    assert!(drain(&mut stream).is_empty(), "the pause ended early");
    advance(Duration::from_millis(4)).await;
    poll();
    let expected: Vec<_> = (0..200).map(|id| format!("{id}: k1@3 k2@4")).collect();
    assert_eq!(drain_text(&mut stream), expected);
}
