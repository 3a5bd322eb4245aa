//! Compares the data of two members without reading either member's files again.
//!
//! A running etcd offers its `HashKV`. A member that runs hstore publishes a [`Fingerprint`], which
//! unlike that hash can be compared after different compactions.
//!
//! Invariant: a difference counts only at a committed revision. Later entries may be overwritten.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;

use crc32c::{crc32c, crc32c_append};
use hstore_core::record::Record;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::groups::Groups;
use super::recent::RecentWrites;
use crate::{EtcdSnapshot, schema};

/// How many revisions before the committed one a fingerprint has samples, for members that lag.
const LAGS: [i64; 8] = [0, 1, 8, 64, 512, 4096, 32_768, 262_144];

/// A checksum of each record in an etcd directory, in 24 bytes per record.
#[derive(Default)]
pub struct Checksums {
    records: Vec<Checksum>,
    /// The position in `records` of each live key, by a hash of the key, while records are added.
    #[allow(clippy::disallowed_types, reason = "it is never iterated")]
    pub(super) live: std::collections::HashMap<u64, usize>,
    /// The first and the last revision whose records are complete.
    pub(super) compacted: i64,
    pub(super) last: i64,
    /// The last entry that is known to be committed, and the revision after it.
    pub(super) commit_index: u64,
    committed: i64,
    accounts: (u64, u32),
    pub(super) groups: Groups,
}

struct Checksum {
    revision: i64,
    /// The revision that overwrote or deleted the value. A tombstone ends at its own.
    ended: i64,
    len: u32,
    /// The CRC of the stored bytes, without the initial and final inversions.
    crc: u32,
}

/// Digests of a member's committed data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    commit_index: u64,
    revision: i64,
    /// The auth revision, and a digest of the users, roles and permissions.
    accounts: (u64, u32),
    /// A first and a last revision, and the digest of the records that are readable in between.
    samples: Vec<(i64, i64, u64)>,
    #[serde(default)]
    groups: Groups,
}

impl Fingerprint {
    /// Returns the revision up to which a match confirms the records of a later member, which has
    /// compacted up to `compacted`.
    pub fn covers_until(&self, compacted: i64) -> Option<i64> {
        let (first, ..) = *self.samples.first()?;
        // After different compactions, a match confirms only the values that were live at the end.
        let until = if first == compacted {
            self.revision
        } else {
            compacted
        };
        (first <= compacted && compacted <= self.revision).then_some(until)
    }
}

pub(super) fn crc(position: &[u8], stored: &[u8]) -> u32 {
    !crc32c_append(crc32c_append(!0, position), stored)
}

pub(super) fn combine(crcs: impl Iterator<Item = u32>) -> u64 {
    crcs.fold(0, |sum, crc| sum.wrapping_mul(31).wrapping_add(crc.into()))
}

impl Checksums {
    /// Adds the next record, which etcd stores under the key `position` with the value `stored`.
    pub(super) fn push(&mut self, record: &Record, position: &[u8], stored: &[u8]) {
        let key = self.live.hasher().hash_one(&record.key);
        let revision = record.meta.mod_revision.0;
        let (previous, ended) = if schema::is_tombstone(position) {
            (self.live.remove(&key), revision)
        } else {
            (self.live.insert(key, self.records.len()), i64::MAX)
        };
        if let Some(previous) = previous {
            self.records[previous].ended = revision;
        }
        self.records.push(Checksum {
            revision,
            ended,
            len: (position.len() + stored.len()) as u32,
            crc: crc(position, stored),
        });
    }

    /// Takes `state` as the last one that is known to be committed.
    pub(super) fn commit(&mut self, state: &EtcdSnapshot) {
        self.committed = state.contents.revision.0;
        let accounts = &state.accounts;
        if self.accounts.0 == accounts.revision {
            return;
        }
        // Each member of etcd 3.4 salts the passwords itself, and the order of permissions varies.
        let users = accounts.users.iter().map(|it| {
            [it.name.clone(), it.roles.join("\0")]
                .join("\0")
                .into_bytes()
        });
        let permissions = accounts.roles.iter().flat_map(|role| {
            role.permissions
                .iter()
                .map(|it| [role.name.as_bytes(), &it.encode_to_vec()].concat())
        });
        let items: BTreeSet<Vec<u8>> = users.chain(permissions).collect();
        self.accounts = (
            accounts.revision,
            items.iter().fold(0, |crc, it| crc32c_append(crc, it)),
        );
    }

    /// Returns the last revision that is known to be committed, and the revision at the log's end.
    pub fn revisions(&self) -> (i64, i64) {
        (self.committed, self.last)
    }

    /// Returns the digests that another member passes to [`Checksums::matches`].
    pub fn fingerprint(&self) -> Fingerprint {
        let states = LAGS.map(|lag| (self.committed - lag, self.committed - lag));
        let ranges = [(self.compacted, self.committed)].into_iter().chain(states);
        let samples =
            ranges.filter_map(|(first, last)| Some((first, last, self.digest(first, last)?)));
        Fingerprint {
            commit_index: self.commit_index,
            revision: self.committed,
            accounts: self.accounts,
            samples: samples.collect(),
            groups: self.groups.clone(),
        }
    }

    /// Returns whether another member has the same data, or `None` without a common revision.
    pub fn matches(&self, other: &Fingerprint) -> Option<bool> {
        // A member that has skipped its last writes agrees at every revision that it has.
        let revisions = self.committed.cmp(&other.revision);
        if revisions.is_ne() && revisions != self.commit_index.cmp(&other.commit_index) {
            return Some(false);
        }
        let common = self.commit_index.min(other.commit_index);
        if self.accounts.0 == other.accounts.0 && self.accounts != other.accounts
            || self.groups.differ(&other.groups, common)
        {
            return Some(false);
        }
        let mut samples = other.samples.iter();
        samples.find_map(|&(first, last, digest)| Some(self.digest(first, last)? == digest))
    }

    /// Returns whether every committed record is the same in `recent`, or in all of `earlier`.
    pub fn is_confirmed_by(&self, earlier: &[Fingerprint], recent: &RecentWrites) -> bool {
        let confirms = |it: &Fingerprint| {
            it.revision <= self.committed
                && it.covers_until(self.compacted) >= Some(recent.after)
                && self.matches(it) == Some(true)
        };
        let start = self
            .records
            .partition_point(|it| it.revision <= recent.after);
        let revisions = self.records[start..].chunk_by(|one, other| one.revision == other.revision);
        let own = revisions.map(|all| (all[0].revision, combine(all.iter().map(|it| it.crc))));
        let theirs = recent
            .digests
            .iter()
            .map(|(revision, digest)| (*revision, *digest));
        recent.revision() >= self.committed
            && own.take(theirs.len()).eq(theirs)
            && earlier.iter().all(confirms)
    }

    /// Returns whether etcd's `HashKV` of this data would be `hash`, or `None` if that is unknown.
    pub fn matches_etcd(&self, compacted: i64, revision: i64, hash: u32) -> Option<bool> {
        static ZEROS: [u8; 4096] = [0; 4096];
        if compacted.max(0) < self.compacted || revision > self.last {
            return None;
        }
        let mut own = crc32c(schema::KEYS.as_bytes());
        let mut has_keys = false;
        for record in self
            .up_to(revision)
            .filter(|it| it.revision > compacted || it.ended > revision)
        {
            // A CRC is linear: appending bytes equals appending zeros and adding their own CRC.
            let len = record.len as usize;
            for start in (0..len).step_by(ZEROS.len()) {
                own = crc32c_append(own, &ZEROS[..ZEROS.len().min(len - start)]);
            }
            own ^= record.crc;
            has_keys |= record.ended > revision;
        }
        // Without live keys, etcd also hashes the records that its compaction has yet to remove.
        let is_certain = revision <= self.committed && (has_keys || compacted <= 0);
        (own == hash || is_certain).then_some(own == hash)
    }

    fn digest(&self, first: i64, last: i64) -> Option<u64> {
        let readable = self.up_to(last).filter(|record| record.ended > first);
        (first >= self.compacted && (1..=self.committed).contains(&last))
            .then(|| combine(readable.map(|it| it.crc)))
    }

    fn up_to(&self, revision: i64) -> impl Iterator<Item = &Checksum> {
        self.records
            .iter()
            .take_while(move |record| record.revision <= revision)
    }
}
