//! Limits the size of a command's response.
//!
//! A small transaction can read many large ranges, and every node builds its result, including
//! during log replay. Without a limit, one request could exhaust the memory of all nodes and
//! prevent them from restarting.
//!
//! Invariants:
//! - The returned records and the memory used to select them cost at most `RESPONSE_BYTES_MAX`.
//! - The limit affects only the response, never the writes.
//! - The accounting is identical on every node, regardless of cache contents.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::View;
use crate::id::Revision;
use crate::key::KeyRange;
use crate::record::Meta;

/// Maximum total cost of the records returned by one command. Must be the same on all nodes.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Overhead charged per record in addition to its key and value.
pub const RECORD_BYTES: usize = 128;

/// Tracks the bytes that one response may still use.
pub(super) struct ResponseLimit {
    remaining: Cell<Option<usize>>,
}

impl ResponseLimit {
    pub(super) fn new() -> ResponseLimit {
        ResponseLimit {
            remaining: Cell::new(Some(RESPONSE_BYTES_MAX)),
        }
    }

    /// Charges `bytes` and returns whether they fit. After one failure, all later charges fail.
    pub(super) fn charge(&self, bytes: usize) -> bool {
        let left = self
            .remaining
            .get()
            .and_then(|left| left.checked_sub(bytes));
        self.remaining.set(left);
        left.is_some()
    }

    pub(super) fn used(&self) -> usize {
        RESPONSE_BYTES_MAX - self.remaining.get().unwrap_or(0)
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.remaining.get().is_none()
    }
}

pub(super) enum ReadError<F> {
    LimitExceeded,
    Storage(F),
}

/// A read-only view that charges reads against a `ResponseLimit`.
pub(super) struct LimitedView<'t, V> {
    pub(super) view: &'t V,
    pub(super) limit: &'t ResponseLimit,
}

impl<V: View> View for LimitedView<'_, V> {
    type Fault = ReadError<V::Fault>;

    fn get(&self, key: &[u8], at: Revision) -> Option<Meta> {
        self.view.get(key, at)
    }

    fn scan(
        &self,
        keys: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Bytes, &Meta) -> ControlFlow<()>,
    ) {
        self.view.scan(keys, at, visit);
    }

    fn count(&self, keys: &KeyRange, at: Revision) -> u64 {
        self.view.count(keys, at)
    }

    fn attached(&self, lease: i64) -> Vec<Bytes> {
        self.view.attached(lease)
    }

    fn value(&self, key: &[u8], meta: &Meta) -> Result<Bytes, Self::Fault> {
        self.view.value(key, meta).map_err(ReadError::Storage)
    }

    fn hold(&self, bytes: usize) -> Result<(), Self::Fault> {
        if self.limit.charge(bytes) {
            self.view.hold(bytes).map_err(ReadError::Storage)
        } else {
            Err(ReadError::LimitExceeded)
        }
    }

    fn append(&mut self, _: Bytes, _: Bytes, _: impl FnOnce(Option<Meta>) -> Meta) {
        unreachable!("LimitedView is read-only")
    }
}
