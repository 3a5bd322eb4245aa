//! Digests of the latest revisions of a running etcd, computed from its watch events.

use std::collections::BTreeMap;

use hstore_core::id::Revision;
use hstore_core::record::Position;
use hstore_proto::mvccpb::{Event, KeyValue};
use prost::Message as _;

use super::checksums::{combine, crc};
use crate::schema;

/// The revisions of one member after a given one.
pub struct RecentWrites {
    pub(super) after: i64,
    pub(super) digests: BTreeMap<i64, u64>,
}

impl RecentWrites {
    /// Starts with no revision after `after`.
    pub fn new(after: i64) -> RecentWrites {
        RecentWrites {
            after,
            digests: BTreeMap::new(),
        }
    }

    /// Adds whole revisions. Responses may overlap, and arrive in any order.
    pub fn add(&mut self, events: Vec<Event>) {
        let pairs: Vec<_> = events.into_iter().filter_map(|it| it.kv).collect();
        for pairs in pairs.chunk_by(|one, other| one.mod_revision == other.mod_revision) {
            let digest = || combine((0..).zip(pairs).map(|(sub, pair)| stored_crc(sub, pair)));
            self.digests
                .entry(pairs[0].mod_revision)
                .or_insert_with(digest);
        }
    }

    /// Returns the last revision, once there are no gaps.
    pub fn revision(&self) -> i64 {
        self.after + self.digests.len() as i64
    }
}

fn stored_crc(sub: u32, pair: &KeyValue) -> u32 {
    let revision = Revision(pair.mod_revision);
    let mut pair = pair.clone();
    let mut position = schema::encode_position(Position { revision, sub });
    if pair.version == 0 {
        position.push(schema::TOMBSTONE);
        pair.mod_revision = 0;
    }
    crc(&position, &pair.encode_to_vec())
}
