//! Tests of start revisions, compaction and the handover from catch-up to the tail.

use hstore_storage::disk::OpenMode;

use super::*;

#[test]
fn watch_from_now_receives_only_later_events() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    let mut stream = fixture.watch([live(prefix(""))]);
    fixture.put("a", "2");
    stream.create(live(one("a")));
    fixture.apply([put("a", "3"), put("b", "4")]);
    let expected = ["0 created @2", "1 created @3", "0: a@3 a@4 b@5", "1: a@4"];
    fixture.expect(&mut stream, &expected);
    fixture.apply([delete(prefix("")), put("b", "5")]);
    fixture.expect(&mut stream, &["0: -a@6 -b@6 b@7", "1: -a@6"]);
}

#[test]
fn catch_up_joins_tail_without_gaps_or_duplicates() {
    for flushed in [false, true] {
        let mut fixture = Fixture::new();
        for n in 0..100 {
            fixture.put(&format!("k{}", n % 10), &"x".repeat(100));
        }
        if flushed {
            fixture.maintain();
        }
        let mut stream = fixture.watch([]);
        // The first watch is live and pins the cursor; the others start behind it.
        stream.create(live(one("none")));
        stream.create(watch_from(prefix("k"), 2));
        stream.create(watch_from(one("k3"), 40));
        for revision in 102..140 {
            fixture.put("k3", "live");
            if revision % 3 == 0 {
                fixture.catch_up_step();
            }
            if revision % 2 == 0 {
                fixture.tail_step();
            }
        }
        fixture.settle();
        let mut seen: [Vec<String>; 3] = Default::default();
        for delivery in drain(&mut stream) {
            if let Delivery::Events { id, events, .. } = delivery {
                seen[id as usize].extend(format_events(&events));
            }
        }
        let key = |revision| {
            if revision < 102 {
                (revision - 2) % 10
            } else {
                3
            }
        };
        let text = |revision| format!("k{}@{revision}", key(revision));
        let k3 = (40..140).filter(|revision| key(*revision) == 3).map(text);
        let expected = [Vec::new(), (2..140).map(text).collect(), k3.collect()];
        assert_eq!(seen, expected, "flushed: {flushed}");
    }
}

#[test]
fn watch_waits_for_future_start_revision() {
    let mut fixture = Fixture::new();
    let mut stream = fixture.watch([watch_from(one("a"), 5)]);
    stream.request_progress();
    fixture.settle();
    for _write in 0..2 {
        fixture.put("a", "early");
        fixture.settle();
    }
    assert_eq!(drain_text(&mut stream), ["0 created @1"]);
    fixture.apply([put("a", "early"), put("a", "on time"), put("a", "later")]);
    fixture.expect(&mut stream, &["0: a@5 a@6", "all @6"]);
}

#[test]
fn compacted_start_reports_compaction_revision() {
    let mut fixture = Fixture::new();
    for _write in 0..10 {
        fixture.put("a", "v");
    }
    fixture.apply([compact(8)]);
    let mut stream = fixture.watch([watch_from(one("a"), 7), watch_from(one("a"), 8)]);
    let expected = [
        "0 created @11",
        "0 canceled Compacted { compacted: Revision(8) }",
        "1 created @11",
        "1: a@8 a@9 a@10 a@11",
    ];
    fixture.expect(&mut stream, &expected);
}

#[test]
fn compaction_cancels_only_watches_behind_it() {
    let mut fixture = Fixture::new();
    fixture.fill(50, 100);
    fixture.maintain();
    let mut stream = fixture.watch([
        live(prefix("")),
        watch_from(prefix(""), 2),
        watch_from(one("k9"), 2),
        watch_from(prefix(""), 45),
    ]);
    fixture.apply([compact(40)]);
    fixture.maintain();
    fixture.put("k9", "live");
    fixture.settle();
    let seen = drain_text(&mut stream);
    let canceled = "canceled Compacted { compacted: Revision(40) }";
    let count = |part: &str| seen.iter().filter(|text| text.contains(part)).count();
    assert_eq!(count(&format!("1 {canceled}")), 1, "{seen:?}");
    assert_eq!(count(&format!("2 {canceled}")), 1, "{seen:?}");
    assert_eq!((count("canceled"), count("3: k43@45")), (2, 1), "{seen:?}");
    assert!(seen.contains(&"0: k9@52".to_owned()), "{seen:?}");
}

#[test]
fn live_watcher_survives_compaction_right_after_write() {
    let mut fixture = Fixture::new();
    let mut stream = fixture.watch([live(prefix(""))]);
    fixture.apply([put("a", "1"), put("a", "2"), put("a", "3"), compact(4)]);
    fixture.expect(&mut stream, &["0 created @1", "0: a@2 a@3 a@4"]);
}

#[test]
fn watch_continues_after_snapshot_install_unless_compacted() {
    for is_compacted in [false, true] {
        // Another node wrote all this, and its snapshot is installed here.
        let mut ahead = Fixture::new();
        let mut fixture = Fixture::new();
        let mut stream = fixture.watch([live(prefix("k")), watch_from(prefix("k"), 30)]);
        ahead.fill(20, 1);
        fixture.fill(3, 1);
        if is_compacted {
            ahead.apply([compact(15)]);
        }
        let before = ["0 created @1", "1 created @1", "0: k0@2 k1@3 k2@4"];
        fixture.expect(&mut stream, &before);
        let (path, _header) = ahead.store.write_snapshot().unwrap();
        let from = ahead.disk.open(&path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; from.len().unwrap() as usize];
        from.read_exact_at(0, &mut bytes).unwrap();
        let to = fixture.disk.open(&path, OpenMode::CreateNew).unwrap();
        to.write_at(0, &bytes).unwrap();
        fixture.store.install_snapshot(&path).unwrap();
        if is_compacted {
            let canceled = "0 canceled Compacted { compacted: Revision(15) }";
            fixture.expect(&mut stream, &[canceled]);
        } else {
            fixture.settle();
            let rest: Vec<String> = (3..20).map(|n| format!("k{n}@{}", n + 2)).collect();
            let delivered = drain_text(&mut stream).join(" ").replace("0: ", "");
            assert_eq!(delivered, rest.join(" "));
        }
    }
}

#[test]
fn lagging_watcher_does_not_delay_new_watchers() {
    let mut fixture = Fixture::new();
    fixture.fill(100, 100);
    let mut lagging = fixture.watch([watch_from(prefix(""), 2)]);
    let mut live = fixture.watch([live(one("new"))]);
    fixture.put("new", "1");
    assert!(fixture.tail_step());
    assert_eq!(drain_text(&mut live)[1..], ["0: new@102"]);
    fixture.settle();
    assert_eq!(drain_events(&mut lagging).len(), 101);
}

#[test]
fn history_read_is_not_blocked_by_long_reads() {
    let mut fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.maintain();
    let (history, manual) = fixture.manual_history();
    let readers = history.readers.clone();
    let mut long: Vec<_> = (0..3).map(|_| Box::pin(readers.run_long(|| ()))).collect();
    for read in &mut long {
        assert!(read.as_mut().now_or_never().is_none());
    }
    let from = Revision(2);
    let read = move |store: &Store| store.changes_from(&[KeyRange::all()], from, 1000);
    let mut fetch = Box::pin(history.fetch(read));
    assert!(fetch.as_mut().now_or_never().is_none());
    let read = manual.0.lock().pop().unwrap();
    read();
    let Some(HistoryRead::Chunk(chunk)) = fetch.now_or_never().flatten() else {
        panic!("expected a history chunk");
    };
    assert_eq!(chunk.records.len(), 1);
}
