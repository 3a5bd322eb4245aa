//! The file that records the newest entry that was both applied and synced at a flush.
//!
//! A log that ends earlier has lost acknowledged entries, although its tail may look like a torn
//! write. The store's own position does not prove that: other members can commit an entry before
//! it is synced here, and the engine does not survive a power loss.
//!
//! Invariant: every value ever written stays true, so a lost or torn write only loses evidence.

use std::io;

use hstore_core::id::LogIndex;

use super::{Store, StoreConfig};
use crate::disk::{OpenMode, read_file};

const FILE: &str = "watermark";
const VERSION: u8 = 1;
const FILE_BYTES: u64 = 13;

impl Store {
    /// Makes each flush raise the watermark. `synced` returns the last durable entry of the log.
    #[must_use]
    pub fn with_watermark(
        mut self,
        synced: impl Fn() -> Option<LogIndex> + Send + Sync + 'static,
    ) -> Store {
        self.synced_index = Some(Box::new(synced));
        self
    }

    /// Returns an index that the log or a snapshot has durably reached, if the file is intact.
    pub fn watermark(setup: &StoreConfig) -> Option<LogIndex> {
        let bytes = read_file(&*setup.disk, &setup.snapshots.join(FILE), FILE_BYTES).ok()?;
        let index = LogIndex(u64::from_le_bytes(*bytes.get(1..)?.first_chunk()?));
        (bytes == encode(index)).then_some(index)
    }

    /// Durably raises the watermark to `index`.
    pub fn raise_watermark(setup: &StoreConfig, index: LogIndex) -> io::Result<()> {
        let disk = &*setup.disk;
        let path = setup.snapshots.join(FILE);
        let current = Store::watermark(setup);
        if current >= Some(index) {
            return Ok(());
        }
        // In place, which needs no free space and only one sync.
        let file = disk.open(&path, OpenMode::Create)?;
        if current.is_none() {
            // A file system cannot update a block that it cannot read.
            file.set_len(0)?;
            disk.sync_dir(&setup.snapshots)?;
        }
        file.write_at(0, &encode(index))?;
        file.sync_data()
    }

    /// Called before the entries up to `applied` are flushed.
    pub(super) fn update_watermark(&self, applied: Option<LogIndex>) {
        if let Some(synced) = &self.synced_index
            && let Some(index) = applied.min(synced())
            && let Err(error) = Store::raise_watermark(&self.setup, index)
        {
            tracing::warn!(%error, "failed to update the watermark of the log");
        }
    }
}

fn encode(index: LogIndex) -> Vec<u8> {
    let body = [&[VERSION][..], &index.0.to_le_bytes()].concat();
    [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_encoding_is_stable() {
        assert_eq!(
            encode(LogIndex(0x0102)),
            [1, 2, 1, 0, 0, 0, 0, 0, 0, 109, 104, 160, 181]
        );
    }
}
