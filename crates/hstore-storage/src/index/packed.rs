//! The keys of a leaf: a short sorted list of prefix-compressed keys, each with a small payload.
//!
//! An entry omits the prefix that its key shares with the previous key. In `data`, it consists of
//! the payload length (one byte), the rest of the key (the suffix) and the payload.
//!
//! Invariants:
//! - Keys strictly increase.
//! - An entry omits the entire shared prefix, up to `SHARED_BYTES_MAX`. `search` relies on this.

use std::cmp::Ordering;
use std::ops::Range;

/// Maximum entries. A leaf has one bit for each in a `u64`.
const CAPACITY: usize = 64;

/// Size at which a list is split before it is full, so that an insert moves little data.
const SPLIT_BYTES: usize = 16 * 1024;

/// Maximum bytes of entries to prefetch: enough for a typical leaf.
const PREFETCH_BYTES_MAX: usize = 2048;

const SHARED_BYTES_MAX: usize = u8::MAX as usize;

#[derive(Clone, Debug)]
pub(super) struct PackedKeys {
    len: usize,
    data: Vec<u8>,
    /// The [`head`] of each entry.
    heads: [u16; CAPACITY],
    /// Entry `n` is `data[offsets[n]..offsets[n + 1]]`.
    offsets: [u32; CAPACITY + 1],
}

/// The position of a key, or the position at which to insert it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) index: usize,
    pub(super) is_occupied: bool,
    /// Number of bytes that the key's entry omits.
    shared: usize,
}

impl Default for PackedKeys {
    fn default() -> PackedKeys {
        PackedKeys {
            len: 0,
            data: Vec::new(),
            heads: [0; CAPACITY],
            offsets: [0; CAPACITY + 1],
        }
    }
}

impl PackedKeys {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.data.capacity()
    }

    /// Returns whether the list must be split before the next insert.
    pub(super) fn is_full(&self) -> bool {
        self.len == CAPACITY || (self.data.len() > SPLIT_BYTES && self.len > 1)
    }

    pub(super) fn has_room_for(&self, key: &[u8]) -> bool {
        self.len == 0 || self.data.len() + key.len() <= SPLIT_BYTES
    }

    /// Returns whether the list is small enough to look for a neighbor to merge with.
    pub(super) fn is_sparse(&self) -> bool {
        self.len < CAPACITY / 4
    }

    /// Returns whether the lists should be merged: one is empty, or the result has room to grow.
    pub(super) fn fits_with(&self, other: &PackedKeys) -> bool {
        let has_room = self.len + other.len <= CAPACITY * 3 / 4
            && self.data.len() + other.data.len() <= SPLIT_BYTES * 3 / 4;
        has_room || self.len == 0 || other.len == 0
    }

    /// Loads the list into the CPU cache. The misses of these loads overlap, whereas a search waits
    /// for each of its misses in turn.
    #[inline]
    pub(super) fn prefetch(&self) {
        let [heads, offsets] = [
            u32::from(self.heads[0] ^ self.heads[32] ^ self.heads[63]),
            self.offsets[15] ^ self.offsets[31] ^ self.offsets[47] ^ self.offsets[63],
        ];
        let data = &self.data[..self.data.len().min(PREFETCH_BYTES_MAX)];
        let data = data.chunks_exact(64).fold(0, |sum, line| sum ^ line[63]);
        std::hint::black_box(heads ^ offsets ^ u32::from(data));
    }

    /// Finds `key` without decompressing any entry.
    #[inline]
    pub(super) fn search(&self, key: &[u8]) -> Slot {
        let heads = &self.heads[..self.len];
        // The entries before `index` are less than `key`. The last shares `shared` bytes with it.
        let mut index = 0;
        let mut shared = 0;
        let is_occupied = loop {
            let rest = &key[shared..];
            let wanted = head(shared, rest);
            index += heads[index..]
                .iter()
                .take_while(|head| **head < wanted)
                .count();
            if heads.get(index) != Some(&wanted) {
                break false;
            }
            let suffix = self.entry(index).0;
            let common = common_prefix_len(suffix, rest);
            match suffix.get(common).cmp(&rest.get(common)) {
                Ordering::Less => shared = SHARED_BYTES_MAX.min(shared + common),
                order => break order.is_eq(),
            }
            index += 1;
        };
        Slot {
            index,
            is_occupied,
            shared,
        }
    }

    /// Returns the slot of `key`, which must be greater than `last`, the list's last key.
    pub(super) fn slot_after(&self, last: &[u8], key: &[u8]) -> Slot {
        let last = if self.len == 0 { &[] } else { last };
        Slot {
            index: self.len,
            is_occupied: false,
            shared: common_prefix_len(last, key).min(SHARED_BYTES_MAX),
        }
    }

    #[inline]
    pub(super) fn payload(&self, index: usize) -> &[u8] {
        self.entry(index).1
    }

    pub(super) fn key(&self, index: usize) -> Vec<u8> {
        let mut missing = self.shared(index);
        let suffix = self.entry(index).0;
        let mut key = Vec::with_capacity(missing + suffix.len());
        key.resize(missing, 0);
        key.extend_from_slice(suffix);
        for earlier in (0..index).rev() {
            let shared = self.shared(earlier);
            if shared < missing {
                key[shared..missing].copy_from_slice(&self.entry(earlier).0[..missing - shared]);
                missing = shared;
            }
        }
        key
    }

    /// Visits the index and key of each entry in `range`, until `visit` fails.
    #[inline]
    pub(super) fn try_for_each<E>(
        &self,
        range: Range<usize>,
        mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if range.is_empty() {
            return Ok(());
        }
        let mut key = self.key(range.start);
        for index in range {
            key.truncate(self.shared(index));
            key.extend_from_slice(self.entry(index).0);
            visit(index, &key)?;
        }
        Ok(())
    }

    /// Inserts `key` at its vacant `slot`.
    pub(super) fn insert(&mut self, slot: Slot, key: &[u8], payload: &[u8]) {
        let Slot { index, shared, .. } = slot;
        let suffix = &key[shared..];
        let start = self.offsets[index] as usize;
        // The next entry may share more with the new key than with its former predecessor.
        let mut omitted = 0;
        if index < self.len && self.heads[index] == head(shared, suffix) {
            let next = self.entry(index).0;
            omitted = common_prefix_len(next, suffix).min(SHARED_BYTES_MAX - shared);
            self.heads[index] = head(shared + omitted, &next[omitted..]);
            self.data[start + omitted] = self.data[start];
        }
        let size = 1 + suffix.len() + payload.len();
        let entry = self.resize(index, start..start + omitted, size);
        entry[0] = payload_len(payload);
        entry[1..=suffix.len()].copy_from_slice(suffix);
        entry[1 + suffix.len()..].copy_from_slice(payload);
        if index < self.len {
            self.heads.copy_within(index..self.len, index + 1);
            self.offsets.copy_within(index + 1..=self.len, index + 2);
        }
        self.heads[index] = head(shared, suffix);
        self.offsets[index + 1] = (start + size) as u32;
        self.len += 1;
    }

    pub(super) fn set_payload(&mut self, index: usize, payload: &[u8]) {
        let Range { start, end } = self.span(index);
        let old_len = std::mem::replace(&mut self.data[start], payload_len(payload));
        self.resize(index, end - usize::from(old_len)..end, payload.len())
            .copy_from_slice(payload);
    }

    pub(super) fn remove(&mut self, index: usize) {
        let mut removed = self.span(index);
        if index + 1 < self.len && self.shared(index + 1) > self.shared(index) {
            // The next entry takes over the part of the suffix that it omitted.
            self.data[removed.start] = self.data[removed.end];
            let inherited = self.shared(index + 1) - self.shared(index);
            removed = removed.start + 1 + inherited..removed.end + 1;
            self.heads[index + 1] = self.heads[index];
        }
        self.resize(index, removed, 0);
        self.heads.copy_within(index + 1..self.len, index);
        self.offsets.copy_within(index + 2..=self.len, index + 1);
        self.len -= 1;
    }

    /// Removes and returns the entries from `index` on, of which there must be at least one.
    pub(super) fn split_off(&mut self, index: usize) -> PackedKeys {
        let mut right = PackedKeys::default();
        right.extend(self, index);
        let len = self.offsets[index] as usize;
        self.data.truncate(len);
        self.data.shrink_to(len + spare_bytes(len));
        self.len = index;
        right
    }

    /// Appends the entries of `other` from `index` on. They must be greater than all of `self`.
    pub(super) fn extend(&mut self, other: &PackedKeys, index: usize) {
        if index == other.len {
            return;
        }
        let key = other.key(index);
        let rest = &other.data[other.span(index).end..];
        self.data
            .reserve_exact(key.len() + other.span(index).len() + rest.len());
        self.insert(self.search(&key), &key, other.payload(index));
        self.data.extend_from_slice(rest);
        for index in index + 1..other.len {
            self.heads[self.len] = other.heads[index];
            self.offsets[self.len + 1] = self.offsets[self.len] + other.span(index).len() as u32;
            self.len += 1;
        }
    }

    /// Moves the entries to a list without spare capacity, and keeps the buffer for reuse.
    pub(super) fn take(&mut self) -> PackedKeys {
        let taken = self.clone();
        self.len = 0;
        self.data.clear();
        taken
    }

    fn shared(&self, index: usize) -> usize {
        SHARED_BYTES_MAX - usize::from(self.heads[index] >> 8)
    }

    #[inline]
    fn span(&self, index: usize) -> Range<usize> {
        self.offsets[index] as usize..self.offsets[index + 1] as usize
    }

    /// Returns the suffix and the payload of an entry.
    #[inline]
    fn entry(&self, index: usize) -> (&[u8], &[u8]) {
        let entry = &self.data[self.span(index)];
        entry[1..].split_at(entry.len() - 1 - usize::from(entry[0]))
    }

    /// Replaces `range` of the data with `size` bytes for the caller to fill, and adjusts the
    /// offsets of the entries after `index`.
    fn resize(&mut self, index: usize, range: Range<usize>, size: usize) -> &mut [u8] {
        let old_len = self.data.len();
        let new_len = old_len - range.len() + size;
        assert!(u32::try_from(new_len).is_ok(), "keys are below 1 GiB");
        let spare = spare_bytes(new_len);
        if new_len > old_len {
            if new_len > self.data.capacity() {
                self.data.reserve_exact(new_len + spare - old_len);
            }
            self.data.resize(new_len, 0);
        }
        self.data
            .copy_within(range.end..old_len, range.start + size);
        if new_len < old_len {
            self.data.truncate(new_len);
            if self.data.capacity() > new_len + 2 * spare {
                self.data.shrink_to_fit();
            }
        }
        let growth = (new_len as u32).wrapping_sub(old_len as u32);
        for offset in &mut self.offsets[index + 1..=self.len] {
            *offset = offset.wrapping_add(growth);
        }
        &mut self.data[range.start..range.start + size]
    }
}

/// Summarizes a key relative to a smaller key with which it shares `shared` bytes. Of two keys
/// that are summarized relative to the same key, the one with the lower head is less: it either
/// shares more bytes, or continues with a lower byte.
#[inline]
fn head(shared: usize, suffix: &[u8]) -> u16 {
    u16::from_be_bytes([!(shared as u8), suffix.first().copied().unwrap_or(0)])
}

/// Returns the capacity to reserve beyond `len` bytes. Doubling, as `Vec` does, would waste a
/// quarter of the index.
fn spare_bytes(len: usize) -> usize {
    len.min(SPLIT_BYTES) / 8 + 64
}

fn payload_len(payload: &[u8]) -> u8 {
    u8::try_from(payload.len()).expect("a payload is below 256 bytes")
}

#[inline]
pub(super) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let mut len = 0;
    for (left, right) in left.as_chunks().0.iter().zip(right.as_chunks().0) {
        let difference = u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right);
        if difference != 0 {
            return len + difference.trailing_zeros() as usize / 8;
        }
        len += 8;
    }
    let rest = left[len..].iter().zip(&right[len..]);
    len + rest.take_while(|(left, right)| left == right).count()
}
