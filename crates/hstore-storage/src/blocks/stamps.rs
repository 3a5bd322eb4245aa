//! The stamps of a run of records. Consecutive revisions with equal stamps share one entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use hstore_core::id::Revision;
use hstore_core::stamp::Stamp;
use prost::encoding::{decode_varint, encode_varint};

static NO_STAMP: Stamp = Stamp {
    time_ms: 0,
    user: None,
    is_lease_end: false,
};

/// Each stamp with the first revision that it applies to, in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stamps(Vec<(Revision, Stamp)>);

impl Stamps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the stamp of a revision that has a record in this run.
    pub(crate) fn get(&self, revision: Revision) -> &Stamp {
        self.0[..self.count_until(revision)]
            .last()
            .map_or(&NO_STAMP, |it| &it.1)
    }

    fn count_until(&self, revision: Revision) -> usize {
        self.0.partition_point(|(first, _)| *first <= revision)
    }

    /// Records the stamp of the newest record, and returns the memory that this takes.
    #[inline]
    pub(crate) fn push(&mut self, revision: Revision, stamp: &Stamp) -> usize {
        if self.0.last().map_or(&NO_STAMP, |it| &it.1) == stamp {
            return 0;
        }
        self.0.push((revision, stamp.clone()));
        memory_bytes(stamp)
    }

    /// Appends the stamps that `other` has for `revisions`.
    pub(crate) fn copy_from(&mut self, other: &Stamps, [first, last]: [Revision; 2]) {
        self.push(first, other.get(first));
        self.0
            .extend_from_slice(&other.0[other.count_until(first)..other.count_until(last)]);
    }

    /// Keeps only the stamps from `revision` on, if any, and returns the memory that this frees.
    pub(crate) fn keep_from(&mut self, revision: Option<Revision>) -> usize {
        let count = revision.map_or(self.0.len(), |it| self.count_until(it).saturating_sub(1));
        self.0
            .drain(..count)
            .map(|(_, stamp)| memory_bytes(&stamp))
            .sum()
    }

    /// Appends the encoding to a block that starts at `revision`; see docs/formats.md.
    pub(super) fn encode(&self, mut revision: Revision, body: &mut Vec<u8>) {
        let mut time_ms = 0;
        let mut users = BTreeMap::new();
        for (first, stamp) in &self.0 {
            encode_varint(first.0.abs_diff(revision.0), body);
            encode_varint(stamp.time_ms.wrapping_sub(time_ms), body);
            revision = *first;
            time_ms = stamp.time_ms;
            let next = users.len() as u64 + 1;
            let number = stamp
                .user
                .as_ref()
                .map_or(0, |name| *users.entry(name).or_insert(next));
            encode_varint(2 * number + u64::from(stamp.is_lease_end), body);
            if let Some(name) = stamp.user.as_ref().filter(|_| number == next) {
                encode_varint(name.len() as u64, body);
                body.extend_from_slice(name.as_bytes());
            }
        }
    }

    /// Returns `None` if the encoding is malformed or has more stamps than `records`.
    pub(super) fn decode(
        mut revision: Revision,
        records: usize,
        mut bytes: &[u8],
    ) -> Option<Stamps> {
        let mut stamps = Vec::new();
        let mut time_ms = 0_u64;
        let mut users = vec![None];
        while !bytes.is_empty() && stamps.len() < records {
            revision.0 = revision
                .0
                .checked_add_unsigned(decode_varint(&mut bytes).ok()?)?;
            time_ms = time_ms.wrapping_add(decode_varint(&mut bytes).ok()?);
            let author = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
            if author / 2 == users.len() {
                let len = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                users.push(Some(Arc::from(
                    str::from_utf8(bytes.split_off(..len)?).ok()?,
                )));
            }
            let user = users.get(author / 2)?.clone();
            let is_lease_end = author % 2 == 1;
            stamps.push((
                revision,
                Stamp {
                    time_ms,
                    user,
                    is_lease_end,
                },
            ));
        }
        bytes.is_empty().then_some(Stamps(stamps))
    }
}

fn memory_bytes(stamp: &Stamp) -> usize {
    size_of::<(Revision, Stamp)>() + stamp.user.as_ref().map_or(0, |name| name.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_names_each_user_once() {
        let mut stamps = Stamps::default();
        for (revision, time_ms, user, is_lease_end) in [
            (6, 300, Some("ab"), false),
            (7, 300, Some("ab"), false),
            (9, 301, None, true),
            (10, 303, Some("ab"), false),
        ] {
            stamps.push(
                Revision(revision),
                &Stamp {
                    time_ms,
                    user: user.map(Arc::from),
                    is_lease_end,
                },
            );
        }
        let mut bytes = Vec::new();
        stamps.encode(Revision(5), &mut bytes);
        assert_eq!(bytes, b"\x01\xac\x02\x02\x02ab\x03\x01\x01\x01\x02\x02");
        let decode = |records, bytes| Stamps::decode(Revision(5), records, bytes).map(|it| it.0);
        assert_eq!(decode(3, &bytes), Some(stamps.0));
        assert_eq!(decode(2, &bytes), None);
        for malformed in [
            &bytes[..6],
            &bytes[..9],
            b"\x01\x01\x04",
            b"\x01\x01\x02\x01\xff",
        ] {
            assert_eq!(decode(3, malformed), None);
        }
    }
}
