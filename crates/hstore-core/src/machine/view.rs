//! The storage interface of the state machine.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::auth::Principal;
use crate::id::Revision;
use crate::key::KeyRange;
use crate::record::{Meta, Position, Record};

/// The MVCC store as seen by the state machine. An appended record is visible to the next read.
pub trait View {
    /// The error returned when a value cannot be read. A disk error stops the node.
    type Fault;

    /// Returns the metadata of `key` at revision `at`, or `None` if it was absent or deleted.
    fn get(&self, key: &[u8], at: Revision) -> Option<Meta>;

    /// Visits the live records in `keys` at revision `at` in key order, until `visit` breaks.
    fn scan(
        &self,
        keys: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    );

    /// Like `scan`, but visits only the records that were written after revision `since`.
    fn scan_written(
        &self,
        keys: &KeyRange,
        since: Revision,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        self.scan(keys, at, &mut |key, meta| {
            if meta.mod_revision > since {
                visit(key, meta)?;
            }
            ControlFlow::Continue(())
        });
    }

    /// Returns the number of live records in `keys` at revision `at`.
    fn count(&self, keys: &KeyRange, at: Revision) -> u64 {
        let mut count = 0;
        self.scan(keys, at, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        count
    }

    /// Returns the live keys currently attached to `lease`, in key order.
    fn attached(&self, lease: i64) -> Vec<Bytes>;

    /// Like `attached`, but returns at most `limit` keys that are not less than `from`.
    fn attached_from(&self, lease: i64, from: &[u8], limit: usize) -> Vec<Bytes> {
        let keys = self.attached(lease).into_iter();
        keys.filter(|key| **key >= *from).take(limit).collect()
    }

    /// Announces the author of the records that follow.
    fn begin_command(&mut self, _principal: &Principal) {}

    /// Announces that `revision` will delete the keys of `lease`, which has expired or was revoked.
    fn ends_lease(&self, _lease: i64, _revision: Revision, _revoked_by: Option<&Principal>) {}

    /// Loads the value of a record returned by `get` or `scan`.
    fn value(&self, key: &[u8], meta: &Meta) -> Result<Bytes, Self::Fault>;

    /// Loads the values of `records` in any order, and reserves their memory with `hold`.
    fn load_values(&self, records: &mut [Record]) -> Result<(), Self::Fault> {
        for record in records {
            record.value = self.value(&record.key, &record.meta)?;
            self.hold(record.value.len())?;
        }
        Ok(())
    }

    /// Reserves memory that a read retains until its response is sent. Fails if the memory budget
    /// is exhausted.
    fn hold(&self, _bytes: usize) -> Result<(), Self::Fault> {
        Ok(())
    }

    /// Appends a tombstone for each live key of `keys`, in key order, from position `next` on. Returns
    /// the position after them, or `None` if the caller must append them one by one.
    fn delete_range(&mut self, _keys: &KeyRange, _next: Position) -> Option<Position> {
        None
    }

    /// Appends a record at a position greater than all earlier ones. `meta` computes its metadata
    /// from the key's current live record, if any.
    ///
    /// `key` and `value` are slices of a log entry. Copy them for long-term storage, or they keep
    /// the whole entry in memory.
    fn append(&mut self, key: Bytes, value: Bytes, meta: impl FnOnce(Option<Meta>) -> Meta);
}
