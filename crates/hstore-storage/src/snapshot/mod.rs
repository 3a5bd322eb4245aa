//! Snapshot files, used to catch up followers, rebuild the store and take backups.
//!
//! A file consists of a header, opaque chunks defined by the store, and a footer, each with a
//! checksum. It is written locally ([`SnapshotWriter`]) or received from a peer ([`Receiver`])
//! under a temporary name, and renamed once it is complete and durable.
//!
//! A full snapshot contains the records. A manifest only lists the segment files that hold them.
//!
//! Invariants:
//! 1. A file with a snapshot name was complete and durable when it got that name.
//! 2. Corrupt data is never returned. It is reported as [`SnapshotError::Damaged`].
//!
//! See `docs/formats.md` for the layout.

mod copy;
mod directory;
mod error;
mod format;
mod reader;
mod receiver;
mod stream;
mod writer;

use bytes::Bytes;
use hstore_core::{
    id::{ClusterId, LogId, Revision},
    membership::Membership,
};

pub(crate) use self::copy::COPY;
pub use self::copy::repair_from_copy;
pub(crate) use self::copy::save_copy;
use self::directory::TEMPORARY_SUFFIX;
pub use self::directory::snapshots;
pub use self::format::MAGIC;
pub(crate) use self::reader::check_preamble;
pub(crate) use self::stream::{StreamDecoder, StreamEncoder, chunked_len};
pub use self::{
    directory::{
        Newest, file_name, newest_unverified, newest_valid, parse_file_name, remove_older,
        remove_unfinished,
    },
    error::SnapshotError,
    reader::SnapshotReader,
    receiver::Receiver,
    writer::SnapshotWriter,
};

/// The maximum size of a chunk payload.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The cluster that the snapshot belongs to.
    pub cluster_id: ClusterId,
    /// The last log entry included in the snapshot.
    pub last: LogId,
    /// The membership as of that entry.
    pub membership: Membership,
    /// The store's revision.
    pub revision: Revision,
    /// The revision up to which history has been compacted.
    pub compacted: Revision,
}

/// A chunk of snapshot data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The payload type, from 1 to 254, as defined by the store.
    pub kind: u8,
    /// The data, at most [`CHUNK_BYTES_MAX`] bytes.
    pub payload: Bytes,
}
