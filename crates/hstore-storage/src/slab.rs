//! Packs the keys and values of records into shared buffers.
//!
//! A slab holds many records and is freed when the last one is dropped. This avoids two
//! allocations per record, which one thread would allocate and another would free.
//!
//! Invariants:
//! - Large records get their own allocation, so at most an eighth of a slab is wasted.
//! - A record that outlives its neighbors must be copied out of the slab with [`detach`].

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};

use hstore_core::record::Record;

/// Large enough for values of several KiB, and below the size at which glibc maps an allocation.
pub(crate) const SLAB_BYTES: usize = 120 * 1024;

/// Records of at least this size get their own allocation.
pub(crate) const LARGE_BYTES: usize = SLAB_BYTES / 8;

/// The unused part of the current slab.
#[derive(Debug, Default)]
pub(crate) struct Slab(BytesMut);

impl Slab {
    /// Copies a key and its value into the slab, unless they need their own allocation.
    pub(crate) fn alloc(&mut self, key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        let len = key.len() + value.len();
        if len >= LARGE_BYTES {
            return copy(&mut BytesMut::with_capacity(len), key, value);
        }
        if self.0.capacity() < len {
            self.0 = BytesMut::with_capacity(SLAB_BYTES);
        }
        copy(&mut self.0, key, value)
    }
}

/// The slabs that a pool remembers: enough for a page of 500 values of 8 KiB.
const POOL_LEN_MAX: usize = 36;

/// Reuses the slabs of reads. The allocator would return a page's worth to the kernel after each read,
/// and the page faults of the next one cost a sixth of its time.
#[derive(Debug, Default)]
pub(crate) struct SlabPool(Mutex<VecDeque<BytesMut>>);

impl SlabPool {
    /// Returns a slab of zeros. It is the oldest one, if all its values have been dropped.
    pub(crate) fn take(&self) -> BytesMut {
        let oldest = self.lock().pop_front_if(|it| it.try_reclaim(SLAB_BYTES));
        let mut slab = oldest.unwrap_or_else(|| BytesMut::with_capacity(SLAB_BYTES));
        slab.resize(SLAB_BYTES, 0);
        let mut slabs = self.lock();
        if slabs.len() == POOL_LEN_MAX {
            slabs.pop_front();
        }
        // An empty handle shares the allocation.
        slabs.push_back(slab.split_off(SLAB_BYTES));
        slab
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<BytesMut>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn copy(buffer: &mut BytesMut, key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
    buffer.extend_from_slice(key);
    buffer.extend_from_slice(value);
    let mut key_and_value = buffer.split().freeze();
    let value = key_and_value.split_off(key.len());
    (key_and_value, value)
}

/// Returns a copy of `record` that does not keep other records in memory.
pub fn detach(record: &Record) -> Record {
    let Record { key, value, meta } = record;
    let len = key.len() + value.len();
    if len >= LARGE_BYTES {
        return record.clone();
    }
    let (key, value) = copy(&mut BytesMut::with_capacity(len), key, value);
    let meta = *meta;
    Record { key, value, meta }
}

/// Returns a copy of `value` that keeps no slab alive. A large value still shares an allocation
/// with its key.
pub(crate) fn detach_value(value: &Bytes) -> Bytes {
    if value.len() >= LARGE_BYTES {
        value.clone()
    } else {
        Bytes::copy_from_slice(value)
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::record::Meta;

    use super::*;

    fn is_within(inner: &[u8], outer: &[u8]) -> bool {
        outer.as_ptr_range().contains(&inner.as_ptr())
    }

    #[test]
    fn small_records_are_contiguous() {
        let mut slab = Slab::default();
        let sizes = [0, 1, 300, LARGE_BYTES - 3, LARGE_BYTES, 3 * SLAB_BYTES, 7];
        let mut records = Vec::new();
        for (n, len) in sizes.into_iter().cycle().take(500).enumerate() {
            let key = n.to_le_bytes();
            let value = vec![n as u8; len];
            records.push((n, slab.alloc(&key[..3], &value)));
        }
        let mut adjacent = 0;
        for (index, (n, (key, value))) in records.iter().enumerate() {
            assert_eq!(key[..], n.to_le_bytes()[..3]);
            assert!(value.iter().all(|byte| *byte == *n as u8));
            assert_eq!(value.len(), sizes[n % sizes.len()]);
            let next = records.get(index + 1).map(|(_, (next, _))| next.as_ptr());
            adjacent += usize::from(next == Some(value.as_ptr_range().end));
        }
        assert!(adjacent > 100, "{adjacent}");
    }

    #[test]
    fn pool_reuses_a_slab_only_after_its_last_value_is_dropped() {
        let pool = SlabPool::default();
        let mut first = pool.take();
        let address = first.as_ptr();
        first[0] = 7;
        let value = first.split_to(1).freeze();
        drop(first);
        let second = pool.take();
        assert!(second.as_ptr() != address && value[0] == 7);
        drop(value);
        let third = pool.take();
        assert!(third.as_ptr() == address && third[..] == vec![0; SLAB_BYTES]);
        let held: Vec<_> = (0..100).map(|_| pool.take()).collect();
        assert_eq!((held.len(), pool.lock().len()), (100, POOL_LEN_MAX));
    }

    #[test]
    fn detach_copies_only_small_records() {
        let mut slab = Slab::default();
        for (len, is_copied) in [(0, true), (100, true), (LARGE_BYTES, false)] {
            let (key, value) = slab.alloc(b"key", &vec![7; len]);
            let meta = Meta::default();
            let record = Record { key, value, meta };
            let detached = detach(&record);
            assert_eq!(detached, record);
            assert_eq!(detached.key.as_ptr() != record.key.as_ptr(), is_copied);
            let value = detach_value(&record.value);
            assert_eq!(value, record.value);
            assert_eq!(is_within(&value, &record.value), !is_copied);
        }
    }
}
