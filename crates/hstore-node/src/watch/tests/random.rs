//! Property test over interleavings of writes, flushes, compaction, both watch tasks, and fast,
//! slow or disconnected clients.
//!
//! Every watcher must receive exactly the events in its range from its start revision, in order and
//! with no revision split, or be canceled by compaction.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;
use crate::watch::CancelReason;

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(u8, u8)>),
    DeleteAll(u8),
    Compact(u8),
    Flush,
    Maintain,
    Tail,
    CatchUp,
    Watch {
        stream: u8,
        key: u8,
        kind: u8,
        back: u8,
        filter: u8,
    },
    Cancel {
        stream: u8,
        id: u8,
    },
    Read {
        stream: u8,
        count: u8,
    },
    RequestProgress(u8),
    Disconnect(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => prop::collection::vec((0u8..6, 0u8..200), 1..6).prop_map(Step::Write),
        1 => (0u8..6).prop_map(Step::DeleteAll),
        1 => (0u8..100).prop_map(Step::Compact),
        1 => Just(Step::Flush),
        1 => Just(Step::Maintain),
        4 => Just(Step::Tail),
        4 => Just(Step::CatchUp),
        3 => (0u8..3, 0u8..6, 0u8..3, 0u8..120, 0u8..4).prop_map(
            |(stream, key, kind, back, filter)| Step::Watch { stream, key, kind, back, filter }
        ),
        1 => (0u8..3, 0u8..6).prop_map(|(stream, id)| Step::Cancel { stream, id }),
        4 => (0u8..3, 0u8..20).prop_map(|(stream, count)| Step::Read { stream, count }),
        1 => (0u8..3).prop_map(Step::RequestProgress),
        1 => (0u8..3).prop_map(Step::Disconnect),
    ];
    prop::collection::vec(step, 1..150)
}

fn name(key: u8) -> String {
    format!("k{key}")
}

/// The deliveries that one watch has received.
#[derive(Debug)]
struct WatchLog {
    request: WatchRequest,
    from: Revision,
    records: Vec<Record>,
    last: Revision,
    compacted: Option<Revision>,
}

struct TestClient {
    stream: WatchStream,
    pending: VecDeque<WatchRequest>,
    active: BTreeMap<i64, WatchLog>,
    canceled: Vec<WatchLog>,
}

impl TestClient {
    fn new(fixture: &Fixture) -> TestClient {
        TestClient {
            stream: fixture.watch([]),
            pending: VecDeque::new(),
            active: BTreeMap::new(),
            canceled: Vec::new(),
        }
    }

    fn receive(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Created { id, revision } => {
                let request = self.pending.pop_front().unwrap();
                let from = match request.start {
                    Revision(0) => revision.next(),
                    start => start,
                };
                let log = WatchLog {
                    request,
                    from,
                    records: Vec::new(),
                    last: Revision(0),
                    compacted: None,
                };
                assert!(self.active.insert(id, log).is_none());
            }
            Delivery::Refused { .. } => panic!("unexpected rejection"),
            Delivery::Events {
                id,
                events,
                revision,
                ..
            } => {
                let log = self.active.get_mut(&id).unwrap();
                assert!(!events.is_empty());
                let first = events[0].record.meta.mod_revision;
                assert!(first > log.last, "{first} after {}", log.last);
                for event in events.iter() {
                    assert!(event.record.meta.mod_revision <= revision);
                    log.records.push(event.record.clone());
                }
                // The small budget of this test splits revisions, which must be marked.
                log.last = match events.last().filter(|event| event.is_continued) {
                    Some(event) => Revision(event.record.meta.mod_revision.0 - 1),
                    None => revision,
                };
            }
            Delivery::Canceled { id, reason, .. } => {
                let mut log = self.active.remove(&id).unwrap();
                if let CancelReason::Compacted { compacted } = reason {
                    log.compacted = Some(compacted);
                }
                self.canceled.push(log);
            }
            Delivery::Progress { id, revision } => {
                assert_eq!(id, None);
                for log in self.active.values_mut() {
                    assert!(
                        log.from <= revision.next(),
                        "progress before the watch's start"
                    );
                    log.last = log.last.max(revision);
                }
            }
        }
    }
}

fn check(log: &WatchLog, all: &[Record], is_active: bool) {
    let wanted = |record: &&Record| {
        record.meta.mod_revision >= log.from
            && log.request.keys.contains(&record.key)
            && log.request.accepts(record)
    };
    let expected: Vec<&Record> = all.iter().filter(wanted).collect();
    let actual: Vec<&Record> = log.records.iter().collect();
    if is_active {
        assert_eq!(actual, expected, "{:?}", log.request);
        return;
    }
    assert!(actual.len() <= expected.len(), "{log:?}");
    assert_eq!(actual[..], expected[..actual.len()]);
    // The watch must have ended at a revision boundary.
    if let (Some(last), Some(next)) = (actual.last(), expected.get(actual.len())) {
        assert!(last.meta.mod_revision < next.meta.mod_revision);
    }
    if let Some(compacted) = log.compacted {
        assert!(log.from < compacted && log.last < compacted, "{log:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]
    #[test]
    fn every_watcher_receives_exactly_its_events(steps in steps()) {
        let mut fixture = Fixture::with_limits(WatchLimits {
            watch_bytes_max: 1500,
            watch_batches_max: 4,
            stream_bytes_max: 4000,
            node_bytes_max: 8000,
            chunk_bytes: 700,
            slice_len: 2,
            ..test_limits()
        });
        let mut clients: Vec<TestClient> = (0..3).map(|_| TestClient::new(&fixture)).collect();
        let mut all: Vec<Record> = Vec::new();
        for step in steps {
            match step {
                Step::Write(writes) => {
                    let commands: Vec<_> = writes
                        .iter()
                        .map(|(key, size)| put(&name(*key), &"v".repeat(usize::from(*size))))
                        .collect();
                    fixture.apply(commands);
                }
                Step::DeleteAll(key) => {
                    let start = Bytes::from(name(key));
                    fixture.apply([delete(KeyRange::From(start))]);
                }
                Step::Compact(percent) => {
                    let current = fixture.store.revision().0;
                    fixture.apply([compact(1 + current * i64::from(percent) / 100)]);
                }
                Step::Flush => fixture.store.flush().unwrap(),
                Step::Maintain => fixture.maintain(),
                Step::Tail => { fixture.tail_step(); }
                Step::CatchUp => { fixture.catch_up_step(); }
                Step::Watch { stream, key, kind, back, filter } => {
                    let text = name(key);
                    let keys = match kind {
                        0 => one(&text),
                        1 => prefix("k"),
                        _ => KeyRange::From(Bytes::from(text)),
                    };
                    let current = fixture.store.revision().0;
                    let start = match back {
                        0..20 => 0,
                        back => current * (i64::from(back) - 20) / 90,
                    };
                    let request = WatchRequest {
                        no_put: filter == 1,
                        no_delete: filter == 2,
                        previous: filter == 3,
                        ..watch_from(keys, start)
                    };
                    let client = &mut clients[usize::from(stream)];
                    client.pending.push_back(request.clone());
                    client.stream.create(request);
                }
                Step::Cancel { stream, id } => clients[usize::from(stream)].stream.cancel(id.into()),
                Step::RequestProgress(stream) => clients[usize::from(stream)].stream.request_progress(),
                Step::Read { stream, count } => {
                    let client = &mut clients[usize::from(stream)];
                    for _read in 0..count {
                        let Some(next) = client.stream.next().now_or_never() else {
                            break;
                        };
                        client.receive(next.unwrap());
                    }
                }
                Step::Disconnect(stream) => clients[usize::from(stream)] = TestClient::new(&fixture),
            }
            let written = all.last().map_or(Revision(2), |last| last.meta.mod_revision.next());
            // Newly applied records are still in memory; older ones were already collected.
            if let Some(chunk) = fixture.store.tail(written, usize::MAX) {
                all.extend(chunk.records);
            }
        }
        loop {
            fixture.settle();
            let mut more = false;
            for client in &mut clients {
                for delivery in drain(&mut client.stream) {
                    client.receive(delivery);
                    more = true;
                }
            }
            if !more {
                break;
            }
        }
        for client in &clients {
            for log in client.active.values() {
                check(log, &all, true);
            }
            for log in &client.canceled {
                check(log, &all, false);
            }
        }
        prop_assert_eq!(fixture.hub.stats().waiting_bytes, 0);
    }
}
