//! Stores the state machine's chunks under engine keys of their own, so that a flush writes only
//! those that changed (ADR 0030).
//!
//! Invariant: the chunks change in the same batch as the state, which records their total size.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::machine::CHUNK_HEADER_BYTES;

use super::metadata::{CHUNK_PREFIX, encode_chunk};
use crate::engine::WriteBatch;

/// The engine key and the length of each chunk in the engine.
#[derive(Debug, Default)]
pub(super) struct StoredChunks(BTreeMap<Bytes, usize>);

impl StoredChunks {
    pub(super) fn new(chunks: &[Bytes]) -> StoredChunks {
        StoredChunks(chunks.iter().map(|it| (engine_key(it), it.len())).collect())
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        self.0.keys().cloned().collect()
    }

    /// Adds the changes to `batch` that leave exactly `chunks` in the engine.
    pub(super) fn replace(mut self, chunks: &[Bytes], batch: &mut WriteBatch) {
        for chunk in chunks {
            let key = engine_key(chunk);
            if self.0.remove(&key) != Some(chunk.len()) {
                batch.put(key, encode_chunk(chunk));
            }
        }
        self.0.into_keys().for_each(|key| batch.delete(key));
    }
}

fn engine_key(chunk: &[u8]) -> Bytes {
    [CHUNK_PREFIX, &chunk[..CHUNK_HEADER_BYTES]].concat().into()
}
