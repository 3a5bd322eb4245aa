//! The separators of a branch. There is one per leaf, so they favor search speed over size.
//!
//! Invariants:
//! - Separators strictly increase, and all start with `prefix`.
//! - `heads` has the eight bytes after `prefix` of each separator.

use super::footprint::ALLOCATION_BYTES;
use super::packed::common_prefix_len;

#[derive(Debug, Default)]
pub(super) struct Separators {
    keys: Vec<Box<[u8]>>,
    prefix: Vec<u8>,
    heads: Vec<u64>,
}

impl Separators {
    /// Returns the number of separators that are not greater than `key`.
    #[inline]
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        let common = common_prefix_len(&self.prefix, key);
        if let Some(byte) = self.prefix.get(common) {
            let is_greater = key.get(common) > Some(byte);
            return if is_greater { self.heads.len() } else { 0 };
        }
        let wanted = head(&key[common..]);
        let end = self.heads.partition_point(|head| *head <= wanted);
        if self.heads[..end].last() != Some(&wanted) {
            return end;
        }
        let start = self.heads[..end].partition_point(|head| *head < wanted);
        start + self.keys[start..end].partition_point(|other| **other <= *key)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|key| ALLOCATION_BYTES + key.len());
        keys.sum::<usize>() + self.keys.capacity() * size_of::<(Box<[u8]>, u64)>()
    }

    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        self.keys.get(index).map(|key| &**key)
    }

    pub(super) fn insert(&mut self, index: usize, key: Box<[u8]>) {
        match key.strip_prefix(&*self.prefix) {
            Some(rest) if !self.keys.is_empty() => {
                self.heads.insert(index, head(rest));
                self.keys.insert(index, key);
            }
            _ => self.edit(|keys| keys.insert(index, key)),
        }
    }

    /// Changes the separators, and then recomputes the prefix and the heads.
    pub(super) fn edit<T>(&mut self, edit: impl FnOnce(&mut Vec<Box<[u8]>>) -> T) -> T {
        let result = edit(&mut self.keys);
        self.prefix = match (self.keys.first(), self.keys.last()) {
            (Some(first), Some(last)) => first[..common_prefix_len(first, last)].to_vec(),
            _ => Vec::new(),
        };
        let heads = self.keys.iter().map(|key| head(&key[self.prefix.len()..]));
        self.heads = heads.collect();
        result
    }
}

/// Returns the shortest prefix of `right` that is greater than `left`, which must be less.
pub(super) fn between(left: &[u8], right: &[u8]) -> Box<[u8]> {
    right[..=common_prefix_len(left, right)].into()
}

/// Returns the first eight bytes, padded with zeros. A key with a lower head is less.
#[inline]
fn head(key: &[u8]) -> u64 {
    if let Some(bytes) = key.first_chunk() {
        return u64::from_be_bytes(*bytes);
    }
    let head = (key.iter().rev()).fold(0, |head, byte| head << 8 | u64::from(*byte));
    head.swap_bytes()
}
