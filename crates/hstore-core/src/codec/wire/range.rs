//! The messages of range reads and records.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyRange {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) start: Bytes,
    /// Present only for `KeyRange::Span`.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) end: Option<Bytes>,
    /// Set only for `KeyRange::From`.
    #[prost(bool, tag = "3")]
    pub(crate) unbounded: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Range {
    #[prost(message, optional, tag = "1")]
    pub(crate) keys: Option<KeyRange>,
    #[prost(int64, tag = "2")]
    pub(crate) revision: i64,
    #[prost(uint64, tag = "3")]
    pub(crate) limit: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) sort_target: u32,
    #[prost(bool, tag = "5")]
    pub(crate) descending: bool,
    #[prost(bool, tag = "6")]
    pub(crate) keys_only: bool,
    #[prost(bool, tag = "7")]
    pub(crate) count_only: bool,
    #[prost(int64, tag = "8")]
    pub(crate) mod_revision_min: i64,
    #[prost(int64, tag = "9")]
    pub(crate) mod_revision_max: i64,
    #[prost(int64, tag = "10")]
    pub(crate) create_revision_min: i64,
    #[prost(int64, tag = "11")]
    pub(crate) create_revision_max: i64,
    #[prost(bool, tag = "12")]
    pub(crate) uncounted: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeResult {
    #[prost(message, repeated, tag = "1")]
    pub(crate) records: Vec<Record>,
    #[prost(bool, tag = "2")]
    pub(crate) more: bool,
    #[prost(uint64, tag = "3")]
    pub(crate) count: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
    #[prost(int64, tag = "3")]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = "4")]
    pub(crate) mod_revision: i64,
    #[prost(uint32, tag = "5")]
    pub(crate) sub: u32,
    #[prost(int64, tag = "6")]
    pub(crate) version: i64,
    #[prost(int64, tag = "7")]
    pub(crate) lease: i64,
}
