//! The encoding of a short history, which a leaf stores next to its key. It exists only in memory.
//!
//! Records are ordered newest first. Each consists of 64-bit words:
//! - `mod_revision` (48 bits), `sub` (13 bits) and flags (3 bits);
//! - `create_revision` (48 bits) and `version` (16 bits), unless the record creates or deletes the
//!   key;
//! - `lease`, unless it is 0.
//!
//! A tombstone has no lease. Its lease flag selects 35 bits for `mod_revision` and 26 for `sub`, so
//! that a large delete adds only one word to each key. If the revision needs more, as after a
//! restore, those 35 bits are 0 and it follows in a word of its own.
//!
//! If a field is too large for this layout, the flags are followed by one word for each field.
//!
//! Invariant: every `Meta` is encoded without loss.

use hstore_core::id::Revision;
use hstore_core::record::Meta;

/// Maximum size of an encoded history: about four records. Longer ones would make a leaf slow to
/// update.
const HISTORY_BYTES_MAX: usize = 64;

const RECORD_BYTES_MAX: usize = 5 * 8;

/// The kind of a record, in its two lowest bits.
const KIND_MASK: u64 = 3;
const CREATES: u64 = 0;
const UPDATES: u64 = 1;
const DELETES: u64 = 2;
const WIDE: u64 = 3;

const HAS_LEASE: u64 = 4;

const SUB_SHIFT: u32 = 3;
const MOD_REVISION_SHIFT: u32 = 16;
const BULK_REVISION_SHIFT: u32 = 29;
const VERSION_BITS: u32 = 16;

/// Encodes a history, newest record first.
pub(super) struct Encoder {
    bytes: [u8; HISTORY_BYTES_MAX + RECORD_BYTES_MAX],
    len: usize,
}

impl Encoder {
    /// Starts a history. A single record always fits.
    #[inline]
    pub(super) fn new(newest: &Meta) -> Encoder {
        let mut encoder = Encoder {
            bytes: [0; _],
            len: 0,
        };
        encoder.push(newest);
        encoder
    }

    /// Appends an older record. Returns false if the history is now too long to be stored inline.
    #[inline]
    pub(super) fn push(&mut self, meta: &Meta) -> bool {
        let revision = meta.mod_revision.0 as u64;
        let created = meta.create_revision.0 as u64;
        let sub = u64::from(meta.sub) << SUB_SHIFT;
        let version = meta.version as u64;
        let is_tombstone = (version, created, meta.lease) == (0, 0, 0);
        let is_wide = revision >> (64 - MOD_REVISION_SHIFT) != 0 || sub >> MOD_REVISION_SHIFT != 0;
        if is_tombstone && is_wide && sub >> BULK_REVISION_SHIFT == 0 {
            if (1..1 << (64 - BULK_REVISION_SHIFT)).contains(&revision) {
                self.put(revision << BULK_REVISION_SHIFT | sub | DELETES | HAS_LEASE);
            } else {
                self.put(sub | DELETES | HAS_LEASE);
                self.put(revision);
            }
            return self.len <= HISTORY_BYTES_MAX;
        }
        let kind = if is_wide {
            WIDE
        } else if (version, created) == (1, revision) {
            CREATES
        } else if is_tombstone {
            DELETES
        } else if version >> VERSION_BITS == 0 && created >> (64 - VERSION_BITS) == 0 {
            UPDATES
        } else {
            WIDE
        };
        let flags = kind | if meta.lease == 0 { 0 } else { HAS_LEASE };
        if kind == WIDE {
            for word in [sub | flags, revision, created, version] {
                self.put(word);
            }
        } else {
            self.put(revision << MOD_REVISION_SHIFT | sub | flags);
        }
        if kind == UPDATES {
            self.put(created << VERSION_BITS | version);
        }
        if meta.lease != 0 {
            self.put(meta.lease as u64);
        }
        self.len <= HISTORY_BYTES_MAX
    }

    /// Like `push`, for records that are already encoded.
    pub(super) fn push_encoded(&mut self, older: &[u8]) -> bool {
        self.bytes[self.len..][..older.len()].copy_from_slice(older);
        self.len += older.len();
        self.len <= HISTORY_BYTES_MAX
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    #[inline]
    fn put(&mut self, word: u64) {
        self.bytes[self.len..][..8].copy_from_slice(&word.to_le_bytes());
        self.len += 8;
    }
}

/// Iterates over an encoded history, newest record first.
pub(super) struct Decoder<'b>(pub(super) &'b [u8]);

impl Decoder<'_> {
    #[inline]
    fn take(&mut self) -> Option<u64> {
        let (word, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*word))
    }
}

impl Iterator for Decoder<'_> {
    type Item = Meta;

    #[inline]
    fn next(&mut self) -> Option<Meta> {
        let first = self.take()?;
        let revision = first >> MOD_REVISION_SHIFT;
        let low = first % (1 << MOD_REVISION_SHIFT);
        let (sub, revision, created, version) = match first & KIND_MASK {
            CREATES => (low, revision, revision, 1),
            DELETES if first & HAS_LEASE != 0 => {
                let revision = match first >> BULK_REVISION_SHIFT {
                    0 => self.take()?,
                    revision => revision,
                };
                return Some(Meta {
                    mod_revision: Revision(revision as i64),
                    sub: (first % (1 << BULK_REVISION_SHIFT)) as u32 >> SUB_SHIFT,
                    ..Meta::default()
                });
            }
            DELETES => (low, revision, 0, 0),
            UPDATES => {
                let word = self.take()?;
                let created = word >> VERSION_BITS;
                let version = word % (1 << VERSION_BITS);
                (low, revision, created, version)
            }
            _ => (first, self.take()?, self.take()?, self.take()?),
        };
        let has_lease = first & HAS_LEASE != 0;
        Some(Meta {
            create_revision: Revision(created as i64),
            mod_revision: Revision(revision as i64),
            sub: (sub >> SUB_SHIFT) as u32,
            version: version as i64,
            lease: if has_lease { self.take()? as i64 } else { 0 },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_of_a_restored_cluster_stay_compact() {
        let revision = Revision(200_000_000_000_000);
        let meta = |create_revision, version, sub| Meta {
            create_revision,
            mod_revision: revision,
            sub,
            version,
            lease: 0,
        };
        for (meta, words) in [
            (meta(revision, 1, 0), 1),
            (meta(Revision(revision.0 - 1), 2, 0), 2),
            (meta(Revision(0), 0, 0), 1),
            (meta(Revision(0), 0, 1_000_000), 2),
        ] {
            let encoder = Encoder::new(&meta);
            assert_eq!(encoder.bytes().len(), 8 * words, "{meta:?}");
            assert_eq!(Decoder(encoder.bytes()).collect::<Vec<_>>(), [meta]);
        }
    }
}
