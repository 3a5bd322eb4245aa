//! Saves the state of repairs in the data directory, because a repair may restart the node.
//!
//! These files are advisory: one that is lost or damaged reads as its default.

use std::path::Path;

use bytes::Bytes;
use hstore_storage::disk::{Disk, read_file, write_file};
use prost::Message;

use crate::peer::{decode, encode};

/// A larger file is ignored.
const BYTES_MAX: u64 = 1 << 20;

pub(crate) fn load<T: Message + Default>(disk: &dyn Disk, path: &Path) -> T {
    let bytes = read_file(disk, path, BYTES_MAX).unwrap_or_default();
    from_bytes(&bytes).unwrap_or_default()
}

pub(crate) fn save(disk: &dyn Disk, path: &Path, state: &impl Message) {
    if let Err(error) = write_file(disk, path, &to_bytes(state)) {
        tracing::warn!(path = %path.display(), %error, "failed to save the state of repairs");
    }
}

fn to_bytes(state: &impl Message) -> Vec<u8> {
    let body = encode(state);
    [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat()
}

fn from_bytes<T: Message + Default>(bytes: &[u8]) -> Option<T> {
    let (body, checksum) = bytes.split_last_chunk()?;
    (crc32c::crc32c(body).to_le_bytes() == *checksum).then_some(())?;
    decode(&Bytes::copy_from_slice(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Damage, ScrubStatus};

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
        assert_eq!(from_bytes::<ScrubStatus>(&bytes), None);
    }
}
