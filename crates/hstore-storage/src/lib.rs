//! Node storage: the write-ahead log (WAL), snapshot files, and the MVCC store on top of a
//! key-value engine.
//!
//! This crate is synchronous and deterministic. It accesses files through the [`disk::Disk`] trait;
//! code that uses real files is behind the `os` feature. It must not depend on sockets, an async
//! runtime or Raft logic.

pub mod backup;
mod blocks;
mod cache;
pub mod disk;
pub mod engine;
mod index;
#[cfg(any(test, feature = "micro"))]
pub mod micro;
#[cfg(feature = "os")]
pub mod os;
mod platform;
pub mod scrub;
mod segment;
mod slab;
pub mod snapshot;
pub mod store;
pub mod wal;
mod write_buffer;
