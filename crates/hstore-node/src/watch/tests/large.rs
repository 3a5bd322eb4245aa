//! Tests of revisions that delete many keys.

use hstore_core::command::Delete;

use super::*;

const KEYS: usize = 6000;
const DELETED_AT: i64 = KEYS as i64 + 2;

fn filled(node_bytes_max: usize) -> Fixture {
    let mut fixture = Fixture::with_limits(WatchLimits {
        node_bytes_max,
        ..test_limits()
    });
    fixture.fill(KEYS, 1);
    fixture
}

fn delete_and_put(fixture: &mut Fixture) {
    fixture.apply([
        Command::Delete(Delete {
            keys: prefix("k"),
            prev_kv: false,
        }),
        put("k7", "new"),
    ]);
    fixture.settle();
}

#[test]
fn large_revision_is_split_only_if_memory_is_low() {
    for (node_bytes_max, is_split) in [(64 << 20, false), (256 << 10, true)] {
        let mut fixture = filled(node_bytes_max);
        let early = fixture.watch([WatchRequest {
            previous: true,
            ..live(prefix("k"))
        }]);
        delete_and_put(&mut fixture);
        assert_eq!(fixture.hub.stats().waiting_bytes, 0);
        fixture.maintain();
        for (mut stream, has_previous) in [
            (early, true),
            (fixture.watch([watch_from(prefix("k"), DELETED_AT)]), false),
        ] {
            let mut events = fixture.all_events(&mut stream);
            assert_eq!(events.pop().unwrap().record.value, "new");
            assert!(
                events
                    .iter()
                    .map(|it| it.record.meta.sub as usize)
                    .eq(0..KEYS)
            );
            assert!(
                events
                    .iter()
                    .all(|it| it.previous().is_some() == has_previous)
            );
            assert_eq!(events.iter().any(|it| it.is_continued()), is_split);
            assert!(!events[KEYS - 1].is_continued());
        }
    }
}

#[test]
fn progress_follows_a_large_revision_and_filters_apply() {
    let mut fixture = filled(1 << 20);
    let mut stream = fixture.watch([
        live(one("k5999")),
        live(one("z")),
        WatchRequest {
            no_delete: true,
            ..live(prefix("k"))
        },
    ]);
    drain(&mut stream);
    delete_and_put(&mut fixture);
    stream.request_progress();
    fixture.expect(&mut stream, &["0: -k5999@6002"]);
    fixture.expect(&mut stream, &["2: k7@6003", "all @6003"]);
}

#[test]
fn compaction_during_a_large_revision_cancels_the_watch_once() {
    for is_canceled in [false, true] {
        let mut fixture = filled(1 << 20);
        let mut stream = fixture.watch([WatchRequest {
            fragment: true,
            ..live(prefix("k"))
        }]);
        drain(&mut stream);
        delete_and_put(&mut fixture);
        stream.next().now_or_never().unwrap().unwrap();
        if is_canceled {
            stream.cancel(0);
        }
        fixture.apply([compact(DELETED_AT + 1)]);
        fixture.expect(
            &mut stream,
            &["0 canceled Compacted { compacted: Revision(6003) }"],
        );
        assert_eq!(fixture.hub.stats().watches, 0);
    }
}
