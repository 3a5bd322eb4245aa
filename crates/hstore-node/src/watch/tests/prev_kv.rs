//! Tests of fragmentation and memory accounting for previous values.

use super::*;

/// Creates 20 keys with 300-byte values, a few of which fill a part.
fn populated() -> Fixture {
    let mut fixture = Fixture::with_limits(WatchLimits {
        watch_bytes_max: 2000,
        chunk_bytes: 64 * 1024,
        ..test_limits()
    });
    fixture.apply((0..20).map(|n| put(&format!("k{n:02}"), &"x".repeat(300))));
    fixture
}

fn with_previous(fragment: bool) -> WatchRequest {
    WatchRequest {
        previous: true,
        fragment,
        ..live(prefix("k"))
    }
}

/// Returns each delivery's event count and whether its last revision is continued.
fn sizes(stream: &mut WatchStream) -> Vec<(usize, bool)> {
    let mut sizes = Vec::new();
    while let Some(next) = stream.next().now_or_never() {
        let Delivery::Events { events, .. } = next.unwrap() else {
            continue;
        };
        assert!(events.iter().all(|event| event.previous().is_some()));
        let continued = events.last().unwrap().is_continued();
        sizes.push((events.len(), continued));
        // No response may be interleaved between two parts of a revision.
        assert!(!continued || stream.control_backlog() == usize::MAX);
    }
    assert_eq!(stream.control_backlog(), 0);
    sizes
}

#[test]
fn large_revision_is_split_only_with_fragment() {
    let mut fixture = populated();
    let mut whole = fixture.watch([with_previous(false)]);
    let mut fragmented = fixture.watch([with_previous(true)]);
    fixture.apply([delete(prefix("k"))]);
    fixture.settle();
    assert_eq!(sizes(&mut whole), [(20, false)]);
    let parts = sizes(&mut fragmented);
    let (last, others) = parts.split_last().unwrap();
    assert!(others.len() > 2 && !last.1, "{parts:?}");
    assert!(others.iter().all(|(_, continued)| *continued), "{parts:?}");
    assert_eq!(parts.iter().map(|(events, _)| events).sum::<usize>(), 20);
}

#[test]
fn large_delivery_is_split_at_revision_boundaries() {
    let mut fixture = populated();
    let mut stream = fixture.watch([with_previous(false)]);
    fixture.apply((0..20).map(|n| put(&format!("k{n:02}"), "")));
    fixture.settle();
    let parts = sizes(&mut stream);
    assert!(parts.len() > 3, "{parts:?}");
    assert!(parts.iter().all(|(_, continued)| !continued), "{parts:?}");
    assert_eq!(parts.iter().map(|(events, _)| events).sum::<usize>(), 20);
}

#[test]
fn previous_values_are_held_only_for_requester_until_sent() {
    let mut fixture = populated();
    let mut with_prev = fixture.watch([with_previous(false)]);
    let mut plain = fixture.watch([live(prefix("k"))]);
    assert_eq!(drain(&mut with_prev).len(), 1);
    assert_eq!(drain(&mut plain).len(), 1);
    fixture.apply([delete(prefix("k"))]);
    fixture.settle();
    let before = fixture.hub.stats().waiting_bytes;
    let delivery = with_prev.next().now_or_never().unwrap().unwrap();
    let after = fixture.hub.stats().waiting_bytes;
    assert!(after > before, "{after} after {before}");
    drop(delivery);
    assert!(with_prev.next().now_or_never().is_none());
    let events = drain_events(&mut plain);
    assert!(events.len() == 20 && events.iter().all(|event| event.previous().is_none()));
    assert_eq!(fixture.hub.stats().waiting_bytes, 0);
}

#[test]
fn canceling_next_does_not_restart_lookup() {
    let mut fixture = populated();
    let (history, manual) = fixture.manual_history();
    let mut stream = WatchStream::open(&fixture.hub, history).unwrap();
    stream.create(with_previous(false));
    assert_eq!(drain(&mut stream).len(), 1);
    fixture.put("k00", "new");
    fixture.settle();
    // Without a cache, the lookup needs the read pool.
    fixture.store.set_cache_bytes(0);
    fixture.store.flush().unwrap();
    // The server drops this future whenever a request arrives.
    for _request in 0..3 {
        assert!(stream.next().now_or_never().is_none());
    }
    assert_eq!(manual.run_all(), 1);
    assert_eq!(sizes(&mut stream), [(1, false)]);
}
