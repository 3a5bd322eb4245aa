//! The buckets of etcd's database and the encoding of their contents. Names and field numbers are
//! etcd's.

use bytes::{Buf as _, BufMut as _, Bytes};
use hstore_core::id::Revision;
use hstore_core::record::{Meta, Position, Record};
use hstore_proto::authpb::{Permission, UserAddOptions};
use hstore_proto::mvccpb::KeyValue;
use prost::Message;

/// The records, by position.
pub(crate) const KEYS: &str = "key";
pub(crate) const META: &str = "meta";
/// The leases, by big-endian ID.
pub(crate) const LEASES: &str = "lease";
pub(crate) const AUTH: &str = "auth";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
/// The active alarms, encoded as keys.
pub(crate) const ALARMS: &str = "alarm";
pub(crate) const CLUSTER: &str = "cluster";
/// The members as JSON, by hexadecimal ID.
pub(crate) const MEMBERS: &str = "members";
pub(crate) const REMOVED_MEMBERS: &str = "members_removed";
/// The buckets that describe the old cluster. etcd needs them to exist.
pub(crate) const CLUSTER_BUCKETS: [&str; 4] = [ALARMS, CLUSTER, MEMBERS, REMOVED_MEMBERS];

/// The keys in [`META`] of the last completed and the last requested compaction, in key order.
pub(crate) const COMPACTION_KEYS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
/// The key in [`META`] of the schema version, which exists since etcd 3.6.
pub(crate) const STORAGE_VERSION: &str = "storageVersion";
/// The keys in [`META`] of the last applied entry. The term exists since etcd 3.5.
pub(crate) const APPLIED_INDEX: &str = "consistent_index";
pub(crate) const APPLIED_TERM: &str = "term";
pub(crate) const CLUSTER_VERSION: &str = "clusterVersion";
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
pub(crate) const AUTH_REVISION: &str = "authRevision";

/// A position is the big-endian revision, this separator and the big-endian index in the revision.
const SEPARATOR: u8 = b'_';
const POSITION_BYTES: usize = 17;
/// The suffix of a tombstone's position.
pub(crate) const TOMBSTONE: u8 = b't';

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// The remaining seconds at the last checkpoint, or 0 if there was none.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct User {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) password: Vec<u8>,
    /// Sorted, because etcd uses binary search.
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(crate) options: Option<UserAddOptions>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Role {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub(crate) permissions: Vec<Permission>,
}

pub(crate) fn encode_position(position: Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(POSITION_BYTES + 1);
    bytes.put_i64(position.revision.0);
    bytes.put_u8(SEPARATOR);
    bytes.put_u64(position.sub.into());
    bytes
}

pub(crate) fn decode_position(mut bytes: &[u8]) -> Option<Position> {
    if bytes.len() != POSITION_BYTES {
        return None;
    }
    let revision = Revision(bytes.get_i64());
    let separator = bytes.get_u8();
    let sub = bytes.get_u64();
    let sub = u32::try_from(sub).ok()?;
    // The store must be able to issue further revisions.
    let is_valid = separator == SEPARATOR && (0..i64::MAX).contains(&revision.0);
    is_valid.then_some(Position { revision, sub })
}

/// Returns whether a key in [`KEYS`] is that of a deletion.
pub(crate) fn is_tombstone(position: &[u8]) -> bool {
    position.len() > POSITION_BYTES
}

/// Returns the key and the value of a record in [`KEYS`].
pub(crate) fn encode_record(Record { key, value, meta }: Record) -> (Vec<u8>, Vec<u8>) {
    let mut position = encode_position(meta.position());
    let mut pair = KeyValue {
        key,
        ..KeyValue::default()
    };
    if meta.is_tombstone() {
        position.push(TOMBSTONE);
    } else {
        pair = KeyValue {
            create_revision: meta.create_revision.0,
            mod_revision: meta.mod_revision.0,
            version: meta.version,
            lease: meta.lease,
            value,
            ..pair
        };
    }
    (position, pair.encode_to_vec())
}

/// Decodes a key and a value in [`KEYS`]. An empty value is a placeholder that only raises the
/// revision, and becomes a record with an empty key.
pub(crate) fn decode_record(position: &[u8], value: Bytes, compacted: Revision) -> Option<Record> {
    let (position, suffix) = position.split_at_checked(POSITION_BYTES)?;
    let Position { revision, sub } = decode_position(position)?;
    let is_placeholder = value.is_empty();
    let pair = KeyValue::decode(value).ok()?;
    let is_valid = match suffix {
        // etcdutl always compacts up to its placeholder.
        [] if is_placeholder => revision <= compacted,
        [TOMBSTONE] if is_placeholder => true,
        _ if pair.key.is_empty() => false,
        [] => {
            pair.mod_revision == revision.0
                && (1..=revision.0).contains(&pair.create_revision)
                && (1..i64::MAX).contains(&pair.version)
        }
        [TOMBSTONE] => {
            (pair.version, pair.create_revision, pair.lease) == (0, 0, 0) && pair.value.is_empty()
        }
        _ => false,
    };
    is_valid.then_some(Record {
        key: pair.key,
        value: pair.value,
        meta: Meta {
            create_revision: Revision(pair.create_revision),
            mod_revision: revision,
            sub,
            version: pair.version,
            lease: pair.lease,
        },
    })
}
