//! Saves the scrub status in the data directory, because a repair may restart the node.
//!
//! The file is advisory: if it is lost or damaged, the node only forgets its last scrub.

use std::io;
use std::path::Path;

use bytes::Bytes;
use hstore_storage::disk::{Disk, OpenMode};

use crate::peer::{decode, encode};
use crate::shared::Shared;
use crate::shared::repair::ScrubStatus;

const FILE: &str = "last-scrub";

/// A larger file is ignored.
const BYTES_MAX: u64 = 1 << 20;

pub(super) async fn load(shared: &Shared) -> ScrubStatus {
    let (disk, path) = (shared.env.disk.clone(), shared.config.data_dir.join(FILE));
    let read = move || {
        let file = disk.open(&path, OpenMode::Read).ok()?;
        let mut bytes = vec![0; file.len().ok()?.min(BYTES_MAX) as usize];
        file.read_exact_at(0, &mut bytes).ok()?;
        from_bytes(&bytes)
    };
    let status = shared.repair.run(read).await;
    status.ok().flatten().unwrap_or_default()
}

/// Saves `status`. If it is running, the next start continues with a scrub.
pub(super) async fn save(shared: &Shared, status: &ScrubStatus) {
    let (disk, path) = (shared.env.disk.clone(), shared.config.data_dir.join(FILE));
    let bytes = to_bytes(status);
    if let Ok(Err(error)) = shared
        .repair
        .run(move || write(&*disk, &path, &bytes))
        .await
    {
        tracing::warn!(%error, "failed to save the result of the scrub");
    }
}

fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Create)?;
    file.write_at(0, bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}

fn to_bytes(status: &ScrubStatus) -> Vec<u8> {
    let body = encode(status);
    [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat()
}

fn from_bytes(bytes: &[u8]) -> Option<ScrubStatus> {
    let (body, checksum) = bytes.split_last_chunk()?;
    (crc32c::crc32c(body).to_le_bytes() == *checksum).then_some(())?;
    decode(&Bytes::copy_from_slice(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::repair::Damage;

    #[test]
    fn format_is_pinned_and_damage_is_detected() {
        let status = ScrubStatus {
            is_running: true,
            verified_bytes: 2,
            total_bytes: 3,
            finished_ms: 4,
            damage: vec![Damage {
                component: "w".to_owned(),
                description: "d".to_owned(),
                is_repaired: true,
                action: "a".to_owned(),
            }],
            skipped: vec!["s".to_owned()],
            repairs: 7,
        };
        let mut bytes = to_bytes(&status);
        let golden = b"\x01\x08\x01\x10\x02\x18\x03\x20\x04\
                       \x2a\x0b\x0a\x01w\x12\x01d\x18\x01\x22\x01a\x32\x01s\x38\x07";
        assert_eq!(bytes[..bytes.len() - 4], golden[..]);
        assert_eq!(from_bytes(&bytes), Some(status));
        bytes[4] ^= 1;
        assert_eq!(from_bytes(&bytes), None);
    }
}
