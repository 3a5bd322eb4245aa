//! A range read from disk that gives up early on large results, so that it does not delay other
//! short reads.

use std::cell::Cell;

use hstore_core::auth::Principal;
use hstore_core::range::Range;
use hstore_storage::store::{Attempt, ResponseBudget, Store, StoreFault, ValueUse};

/// The result size at which a read counts as long.
const SHORT_BYTES_MAX: usize = 1024 * 1024;

/// Reads a range within `budget`, unless it turns out to be a long read. A single record is always
/// a short read.
pub(crate) fn read(
    store: &Store,
    principal: &Principal,
    range: &Range,
    budget: &dyn ResponseBudget,
) -> Result<Attempt, StoreFault> {
    let capped = CappedBudget {
        budget,
        bytes: Cell::new(0),
    };
    if let Some(read) = store.range_within(principal, range, &capped)? {
        return Ok(Attempt::Read(read));
    }
    let takes_long = capped.bytes.get() >= SHORT_BYTES_MAX;
    // Release the reservation while the read waits to be retried as a long one.
    capped.clear();
    Ok(if takes_long {
        Attempt::TakesLong
    } else {
        Attempt::OverBudget
    })
}

/// A response budget that also stops the read at [`SHORT_BYTES_MAX`].
struct CappedBudget<'r> {
    budget: &'r dyn ResponseBudget,
    /// The bytes requested so far.
    bytes: Cell<usize>,
}

impl ResponseBudget for CappedBudget<'_> {
    fn take(&self, bytes: usize) -> bool {
        let before = self.bytes.get();
        self.bytes.set(before + bytes);
        before < SHORT_BYTES_MAX && self.budget.take(bytes)
    }

    fn take_value(&self, index: usize, bytes: usize) -> ValueUse {
        if self.bytes.replace(self.bytes.get() + bytes) >= SHORT_BYTES_MAX {
            return ValueUse::Refused;
        }
        self.budget.take_value(index, bytes)
    }

    fn clear(&self) {
        self.bytes.set(0);
        self.budget.clear();
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use bytes::Bytes;
    use hstore_core::id::LogId;
    use hstore_core::key::KeyRange;
    use hstore_storage::disk::memory::MemoryDisk;
    use hstore_storage::store::Unbounded;

    use super::*;
    use crate::testing::{batch, open_store, put};

    /// Creates a store with three keys, one of which has a value of `value_bytes`.
    fn store(value_bytes: usize) -> Arc<Store> {
        let store = open_store(Arc::new(MemoryDisk::new()));
        let puts = [("a", 1), ("b", value_bytes), ("c", 1)];
        let puts = puts.map(|(key, bytes)| put(key, &"v".repeat(bytes)));
        store.apply(LogId::default(), batch(puts)).unwrap();
        store
    }

    #[test]
    fn few_keys_with_large_values_are_a_long_read() {
        let completes = |store: &Store, keys: KeyRange| {
            let attempt = read(store, &Principal::Node, &Range::new(keys), &Unbounded).unwrap();
            assert!(matches!(attempt, Attempt::Read(_) | Attempt::TakesLong));
            attempt != Attempt::TakesLong
        };
        let small = store(1000);
        let large = store(SHORT_BYTES_MAX);
        assert!(completes(&small, KeyRange::all()));
        assert!(!completes(&large, KeyRange::all()));
        let one = KeyRange::One(Bytes::from_static(b"b"));
        assert!(completes(&large, one), "a single record is a short read");
    }
}
