//! The messages in etcd's WAL and `.snap` files. Field numbers are etcd's; unused ones are omitted.

use bytes::Bytes;
use hstore_proto::etcdserverpb as pb;
use prost::{Message, Oneof};

pub(super) const RECORD_IDENTITY: i32 = 1;
pub(super) const RECORD_ENTRY: i32 = 2;
pub(super) const RECORD_HARD_STATE: i32 = 3;
pub(super) const RECORD_CRC: i32 = 4;
pub(super) const RECORD_SNAPSHOT: i32 = 5;

pub(super) const ENTRY_NORMAL: i32 = 0;
pub(super) const ENTRY_CONF_CHANGE: i32 = 1;

pub(super) const ADD_VOTER: i32 = 0;
pub(super) const REMOVE_MEMBER: i32 = 1;
pub(super) const UPDATE_MEMBER: i32 = 2;
pub(super) const ADD_LEARNER: i32 = 3;

/// A WAL record. Its CRC-32C covers its data and that of all earlier records.
#[derive(Message)]
pub(super) struct Record {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint32, tag = "2")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Identity {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster_id: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LogId {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
}

#[derive(Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

#[derive(Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

/// A `.snap` file. Its data is a [`Snapshot`].
#[derive(Message)]
pub(super) struct SnapFile {
    #[prost(uint32, tag = "1")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) v2_store_json: Bytes,
    /// Wraps a [`ConfState`].
    #[prost(message, required, tag = "2")]
    pub(super) metadata: Wrapper,
}

#[derive(Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
}

/// A message of which only the first field is needed.
#[derive(Message)]
pub(super) struct Wrapper {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) value: Bytes,
}

#[derive(Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) member_json: Bytes,
}

/// A normal entry, viewed as a v2 request (if it has a method) or as a change of cluster metadata.
#[derive(Message)]
pub(super) struct ClusterRequest {
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
    #[prost(message, optional, tag = "1300")]
    pub(super) version: Option<Wrapper>,
    #[prost(message, optional, tag = "1301")]
    pub(super) attributes: Option<Attributes>,
}

#[derive(Message)]
pub(super) struct Attributes {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) published: Published,
}

/// What a member announces whenever it starts.
#[derive(Message)]
pub(super) struct Published {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) client_urls: Vec<String>,
}

/// Any other normal entry.
#[derive(Message)]
pub(super) struct Request {
    #[prost(message, required, tag = "100")]
    pub(super) caller: Caller,
    #[prost(
        oneof = "Operation",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1012, 1013, 1100, 1101, 1102, 1103, \
                1104, 1105, 1106, 1107, 1200, 1201, 1202, 1203, 1204, 1302"
    )]
    pub(super) operation: Option<Operation>,
}

#[derive(Message)]
pub(super) struct Caller {
    #[prost(string, tag = "2")]
    pub(super) user: String,
    #[prost(uint64, tag = "3")]
    pub(super) auth_revision: u64,
}

#[derive(Oneof)]
pub(super) enum Operation {
    #[prost(message, tag = "3")]
    Range(()),
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(Checkpoints),
    #[prost(message, tag = "1000")]
    AuthEnable(()),
    #[prost(message, tag = "1011")]
    AuthDisable(()),
    #[prost(message, tag = "1012")]
    Authenticate(()),
    #[prost(message, tag = "1013")]
    AuthStatus(()),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1102")]
    UserGet(()),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1106")]
    UserList(()),
    #[prost(message, tag = "1107")]
    RoleList(()),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1202")]
    RoleGet(()),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1302")]
    Downgrade(()),
}

#[derive(Message)]
pub(super) struct Checkpoints {
    #[prost(message, repeated, tag = "1")]
    pub(super) leases: Vec<Checkpoint>,
}

#[derive(Message)]
pub(super) struct Checkpoint {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) remaining_ttl: i64,
}
