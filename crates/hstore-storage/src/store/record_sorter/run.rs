//! The encoding of a sorted run. It exists only in memory.
//!
//! A record is the length of the prefix that its key shares with the previous key, the length and
//! the bytes of the rest of the key, and the metadata. Integers are varints.

use hstore_core::id::Revision;
use hstore_core::record::Meta;

#[inline]
pub(super) fn put_meta(bytes: &mut Vec<u8>, meta: &Meta) {
    let age = meta.mod_revision.0.wrapping_sub(meta.create_revision.0);
    let sub = i64::from(meta.sub);
    for field in [meta.mod_revision.0, sub, age, meta.version, meta.lease] {
        put_varint(bytes, field as u64);
    }
}

/// Starts a record, and returns the number of key bytes that it stores. The metadata must follow.
#[inline]
pub(super) fn put_key(run: &mut Vec<u8>, previous_key: &[u8], key: &[u8]) -> usize {
    let shared = common_prefix_len(previous_key, key);
    put_varint(run, shared as u64);
    put_varint(run, (key.len() - shared) as u64);
    run.extend_from_slice(&key[shared..]);
    key.len() - shared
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
    let bytes = left[len..].iter().zip(&right[len..]);
    len + bytes.take_while(|(left, right)| left == right).count()
}

/// The current record of a run.
pub(super) struct Cursor<'r> {
    pub(super) key: Vec<u8>,
    pub(super) meta: Meta,
    rest: &'r [u8],
}

impl<'r> Cursor<'r> {
    /// Returns a cursor before the first record, with an empty key.
    pub(super) fn new(run: &'r [u8]) -> Cursor<'r> {
        Cursor {
            key: Vec::new(),
            meta: Meta::default(),
            rest: run,
        }
    }

    /// Moves to the next record, and returns the number of bytes that it shares with the previous
    /// key. Returns `None` at the end of the run.
    #[inline]
    pub(super) fn advance(&mut self) -> Option<usize> {
        let mut rest = self.rest;
        let shared = take_varint(&mut rest)? as usize;
        let suffix_len = take_varint(&mut rest)? as usize;
        self.key.truncate(shared);
        self.key.extend_from_slice(rest.split_off(..suffix_len)?);
        let mod_revision = take_varint(&mut rest)? as i64;
        self.meta = Meta {
            mod_revision: Revision(mod_revision),
            sub: take_varint(&mut rest)? as u32,
            create_revision: Revision(mod_revision.wrapping_sub(take_varint(&mut rest)? as i64)),
            version: take_varint(&mut rest)? as i64,
            lease: take_varint(&mut rest)? as i64,
        };
        self.rest = rest;
        Some(shared)
    }
}

#[inline]
fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Unlike prost's decoder, this is small enough to be inlined.
#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
}
