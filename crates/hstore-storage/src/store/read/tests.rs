//! Tests for the key limit of memory-only reads.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::cell::Cell;

use hstore_core::command::{Command, Delete};

use super::super::read_view::KEYS_IN_MEMORY_MAX;
use super::super::tests::world::{apply, empty_store, put};
use super::*;

const KEYS: u32 = 2 * KEYS_IN_MEMORY_MAX as u32;

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// An unlimited budget that tracks the reserved bytes.
#[derive(Default)]
struct CountingBudget(Cell<usize>);

impl ResponseBudget for CountingBudget {
    fn take(&self, bytes: usize) -> bool {
        self.0.set(self.0.get() + bytes);
        true
    }

    fn clear(&self) {
        self.0.set(0);
    }
}

#[test]
fn memory_read_defers_large_ranges() {
    let store = empty_store();
    apply(&store, 0, (0..KEYS).map(|number| put(&key(number), b"v")));
    let budget = CountingBudget::default();
    let try_read = |range: &Range| {
        store
            .try_range_within(&Principal::Node, range, &budget)
            .unwrap()
    };
    let all = Range::new(KeyRange::all());
    let counted = Range {
        limit: 10,
        ..all.clone()
    };
    let count = Range {
        count_only: true,
        ..all.clone()
    };
    let keys = Range {
        keys_only: true,
        ..all.clone()
    };
    for range in [&all, &keys] {
        assert_eq!(try_read(range), Attempt::TakesLong, "{range:?}");
        assert_eq!(budget.0.get(), 0, "a deferred read releases its budget");
        assert!(store.range(range).unwrap().result.is_ok());
    }
    let page = Range {
        uncounted: true,
        ..counted.clone()
    };
    let few = Range::new(KeyRange::Span {
        start: key(0),
        end: key(KEYS / 2),
    });
    for (range, expected) in [
        (&page, (10, 11)),
        (&counted, (10, KEYS)),
        (&count, (0, KEYS)),
        (&few, (KEYS / 2, KEYS / 2)),
    ] {
        let Attempt::Read(read) = try_read(range) else {
            panic!("{range:?} should be served from memory");
        };
        let result = read.result.unwrap();
        assert_eq!((result.records.len() as u32, result.count as u32), expected);
    }
    // Deleted keys among live ones also count toward the limit.
    let delete = |number| {
        Command::Delete(Delete {
            keys: KeyRange::One(key(number)),
            prev_kv: false,
        })
    };
    let deleted = (0..KEYS).filter(|number| number % 8 != 0);
    apply(&store, 1, deleted.map(delete));
    assert_eq!(try_read(&keys), Attempt::TakesLong);
}
