//! An append-only log of encoded outcomes, indexed by idempotency key. It consists of chunks that
//! have the same form in memory and on disk, so capturing it copies nothing.
//!
//! Invariants:
//! - Only the newest chunk grows, and rewritten chunks get new numbers. A chunk's header and length
//!   therefore identify its contents.
//! - Chunk numbers are consecutive, and expiry times never decrease.
//! - The other fields derive from the chunks.
//!
//! See docs/formats.md for the byte layout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Buf as _, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use crate::id::LeaseTime;
use crate::write_options::IDEMPOTENCY_RETENTION_MS;

/// The length of the header of each of [`Machine::state_chunks`](super::Machine::state_chunks).
/// Headers are unique, and sort in the order of the chunks.
pub const CHUNK_HEADER_BYTES: usize = 17;

/// A chunk takes entries for this long, and they expire together.
const CHUNK_SPAN_MS: u64 = 10_000;

/// Identifies a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Label {
    pub(super) key: [u8; 12],
    pub(super) fingerprint: [u8; 4],
    pub(super) owner: u32,
}

#[derive(Clone, Debug)]
struct Chunk {
    expires: LeaseTime,
    number: u64,
    /// The header and the entries.
    bytes: Bytes,
}

impl Chunk {
    fn entries(&self) -> impl Iterator<Item = (Label, &[u8])> {
        let mut rest = &self.bytes[CHUNK_HEADER_BYTES..];
        std::iter::from_fn(move || take_entry(&mut rest))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct OutcomeLog {
    /// The first byte of each chunk.
    kind: u8,
    chunks: VecDeque<Chunk>,
    /// The prefix of each entry's key, the low bits of its chunk's number, and its offset.
    index: BTreeSet<(u32, u16, u16)>,
    /// The number of entries of each owner that has any.
    counts: BTreeMap<u32, u32>,
    bytes: usize,
}

impl OutcomeLog {
    pub(super) fn new(kind: u8) -> OutcomeLog {
        OutcomeLog {
            kind,
            ..OutcomeLog::default()
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Like `bytes`, without the expired chunks that await removal.
    pub(super) fn unexpired_bytes(&self, now: LeaseTime) -> usize {
        let expired = self.chunks.iter().take_while(|chunk| chunk.expires <= now);
        self.bytes - expired.map(|chunk| chunk.bytes.len()).sum::<usize>()
    }

    pub(super) fn count_of(&self, owner: u32) -> u32 {
        self.counts.get(&owner).copied().unwrap_or(0)
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = Bytes> {
        self.chunks.iter().map(|chunk| chunk.bytes.clone())
    }

    /// Returns the unexpired entries of all owners for `key`.
    pub(super) fn find(
        &self,
        key: [u8; 12],
        now: LeaseTime,
    ) -> impl Iterator<Item = (Label, &[u8])> {
        let candidates = (prefix(key), 0, 0)..=(prefix(key), u16::MAX, u16::MAX);
        self.index
            .range(candidates)
            .filter_map(move |(_, number, offset)| {
                let position = number.wrapping_sub(self.chunks.front()?.number as u16);
                let chunk = &self.chunks[usize::from(position)];
                let entry = take_entry(&mut &chunk.bytes[usize::from(*offset)..])?;
                (entry.0.key == key && now < chunk.expires).then_some(entry)
            })
    }

    pub(super) fn append(&mut self, label: Label, outcome: &[u8], now: LeaseTime) {
        let needed_until = now.0.saturating_add(IDEMPOTENCY_RETENTION_MS);
        let has_room = |chunk: &Chunk| {
            u16::try_from(chunk.bytes.len()).is_ok() && needed_until < chunk.expires.0
        };
        if !self.chunks.back().is_some_and(has_room) {
            let expires = LeaseTime(needed_until.saturating_add(CHUNK_SPAN_MS));
            self.start_chunk(expires, self.next_number());
        }
        self.push_entry(label, outcome);
    }

    /// Adds an entry to the newest chunk.
    fn push_entry(&mut self, label: Label, outcome: &[u8]) {
        let chunk = self.chunks.back_mut().expect("a chunk was started");
        // This copies the chunk only if a capture shares it.
        let mut bytes = Vec::from(std::mem::take(&mut chunk.bytes));
        let number = chunk.number;
        let offset = bytes.len();
        bytes.extend_from_slice(&label.key);
        bytes.extend_from_slice(&label.fingerprint);
        bytes.extend_from_slice(&label.owner.to_le_bytes());
        encode_varint(outcome.len() as u64, &mut bytes);
        bytes.extend_from_slice(outcome);
        self.bytes += bytes.len() - offset;
        chunk.bytes = bytes.into();
        self.add_to_index(label, number, offset as u16);
    }

    pub(super) fn outcomes(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.chunks.iter().flat_map(Chunk::entries);
        entries.map(|(_label, outcome)| outcome)
    }

    /// Replaces the outcomes for which `replace` returns one, which must not be longer.
    pub(super) fn rewrite(&mut self, replace: impl Fn(&[u8]) -> Option<Bytes>) {
        let mut number = self.next_number();
        let old = std::mem::replace(self, OutcomeLog::new(self.kind));
        for chunk in old.chunks {
            self.start_chunk(chunk.expires, number);
            number = number.wrapping_add(1);
            for (label, outcome) in chunk.entries() {
                self.push_entry(label, replace(outcome).as_deref().unwrap_or(outcome));
            }
        }
    }

    fn next_number(&self) -> u64 {
        let last = self.chunks.back();
        last.map_or(0, |last| last.number.wrapping_add(1))
    }

    fn start_chunk(&mut self, expires: LeaseTime, number: u64) {
        if let Some(last) = self.chunks.back_mut() {
            // Releases the spare capacity.
            last.bytes = Bytes::copy_from_slice(&last.bytes);
        }
        let header = [
            &[self.kind][..],
            &expires.0.to_be_bytes(),
            &number.to_be_bytes(),
        ];
        let bytes = header.concat().into();
        self.chunks.push_back(Chunk {
            expires,
            number,
            bytes,
        });
        self.bytes += CHUNK_HEADER_BYTES;
    }

    fn add_to_index(&mut self, label: Label, number: u64, offset: u16) {
        self.index
            .insert((prefix(label.key), number as u16, offset));
        *self.counts.entry(label.owner).or_default() += 1;
    }

    /// Removes at most one expired chunk, so that no log entry pays for a long idle period.
    /// Returns whether there was one.
    #[inline]
    pub(super) fn expire(&mut self, now: LeaseTime) -> bool {
        let is_due = self.chunks.front().is_some_and(|it| it.expires <= now);
        if is_due {
            self.remove_oldest();
        }
        is_due
    }

    pub(super) fn remove_oldest(&mut self) {
        let Some(chunk) = self.chunks.pop_front() else {
            return;
        };
        self.bytes -= chunk.bytes.len();
        for (label, offset) in labels(&chunk.bytes).expect("chunks are valid") {
            self.index
                .remove(&(prefix(label.key), chunk.number as u16, offset));
            if let Some(count @ 2..) = self.counts.remove(&label.owner) {
                self.counts.insert(label.owner, count - 1);
            }
        }
    }

    /// Adds a stored chunk. Returns `None` if it is invalid or does not follow the last one.
    pub(super) fn restore(&mut self, bytes: &[u8]) -> Option<()> {
        let mut header = bytes
            .get(..CHUNK_HEADER_BYTES)?
            .strip_prefix(&[self.kind])?;
        let expires = LeaseTime(header.get_u64());
        let number = header.get_u64();
        let follows =
            |last: &Chunk| last.expires <= expires && last.number.wrapping_add(1) == number;
        if !self.chunks.back().is_none_or(follows) || u16::try_from(self.chunks.len()).is_err() {
            return None;
        }
        for (label, offset) in labels(bytes)? {
            self.add_to_index(label, number, offset);
        }
        self.bytes += bytes.len();
        // Copy, because a slice would keep the whole encoded state in memory.
        let bytes = Bytes::copy_from_slice(bytes);
        self.chunks.push_back(Chunk {
            expires,
            number,
            bytes,
        });
        Some(())
    }
}

fn prefix(key: [u8; 12]) -> u32 {
    u32::from_le_bytes([key[0], key[1], key[2], key[3]])
}

/// Returns the label and the offset of each entry, or `None` if the chunk is invalid.
fn labels(chunk: &[u8]) -> Option<Vec<(Label, u16)>> {
    let mut rest = chunk.get(CHUNK_HEADER_BYTES..)?;
    let mut labels = Vec::new();
    while !rest.is_empty() {
        let offset = u16::try_from(chunk.len() - rest.len()).ok()?;
        labels.push((take_entry(&mut rest)?.0, offset));
    }
    Some(labels)
}

fn take_entry<'c>(bytes: &mut &'c [u8]) -> Option<(Label, &'c [u8])> {
    let label = Label {
        key: bytes.split_off(..12)?.try_into().ok()?,
        fingerprint: bytes.split_off(..4)?.try_into().ok()?,
        owner: bytes.try_get_u32_le().ok()?,
    };
    let len = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    Some((label, bytes.split_off(..len)?))
}
