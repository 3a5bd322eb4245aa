//! The marker file next to an engine's directory. It records the owning cluster and how the last
//! process ended, which determine whether the engine can be trusted: it is not synced while in use.
//! This module must not depend on the engine.
//!
//! Invariants:
//! - A marker with `clean` set is saved only after the entire directory is synced.
//! - A marker without it is saved before the first write.
//! - Decoding never panics.
//!
//! See docs/formats.md for the byte layout.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use hstore_core::id::{ClusterId, LogId, LogIndex, NodeId, Term};

/// The current format version.
const VERSION: u8 = 4;

/// The version of an engine that holds all blocks itself. The marker's layout is the same.
const VERSION_WITHOUT_SEGMENTS: u8 = 2;

/// A marker with a longer boot ID is treated as damaged.
const BOOT_ID_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) cluster_id: ClusterId,
    /// The host's boot ID when the engine was last used.
    pub(crate) boot_id: String,
    /// Set if the engine was closed cleanly.
    pub(crate) clean: Option<CleanShutdown>,
}

/// The engine's state at a clean shutdown, verified at the next startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CleanShutdown {
    pub(crate) applied: Option<LogId>,
    /// Number of records in blocks.
    pub(crate) records: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkerError {
    Damaged,
    /// Written by a version with a different engine layout.
    OtherVersion,
}

impl Marker {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u8(VERSION);
        bytes.put_u64_le(self.cluster_id.0);
        bytes.put_u16_le(self.boot_id.len() as u16);
        bytes.put_slice(self.boot_id.as_bytes());
        bytes.put_u8(u8::from(self.clean.is_some()));
        if let Some(clean) = &self.clean {
            bytes.put_u8(u8::from(clean.applied.is_some()));
            let applied = clean.applied.unwrap_or_default();
            bytes.put_u64_le(applied.term.0);
            bytes.put_u64_le(applied.leader.0);
            bytes.put_u64_le(applied.index.0);
            bytes.put_u64_le(clean.records);
        }
        let checksum = crc32c::crc32c(&bytes);
        bytes.put_u32_le(checksum);
        bytes.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Marker, MarkerError> {
        match bytes.first() {
            None | Some(0) => return Err(MarkerError::Damaged),
            Some(&(VERSION | VERSION_WITHOUT_SEGMENTS)) => {}
            Some(_) => return Err(MarkerError::OtherVersion),
        }
        let (body, checksum) = bytes.split_last_chunk::<4>().ok_or(MarkerError::Damaged)?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return Err(MarkerError::Damaged);
        }
        parse(&body[1..]).ok_or(MarkerError::Damaged)
    }
}

fn parse(mut rest: &[u8]) -> Option<Marker> {
    let cluster_id = ClusterId(rest.try_get_u64_le().ok()?);
    let boot_id_bytes = usize::from(rest.try_get_u16_le().ok()?);
    if boot_id_bytes > BOOT_ID_BYTES_MAX {
        return None;
    }
    let (boot_id, mut rest) = rest.split_at_checked(boot_id_bytes)?;
    let boot_id = String::from_utf8(boot_id.to_vec()).ok()?;
    let clean = match rest.try_get_u8().ok()? {
        0 => None,
        1 => {
            let has_applied = rest.try_get_u8().ok()? == 1;
            let applied = LogId {
                term: Term(rest.try_get_u64_le().ok()?),
                leader: NodeId(rest.try_get_u64_le().ok()?),
                index: LogIndex(rest.try_get_u64_le().ok()?),
            };
            Some(CleanShutdown {
                applied: has_applied.then_some(applied),
                records: rest.try_get_u64_le().ok()?,
            })
        }
        _ => return None,
    };
    rest.is_empty().then_some(Marker {
        cluster_id,
        boot_id,
        clean,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn markers() -> Vec<Marker> {
        let applied = LogId {
            term: Term(2),
            leader: NodeId(3),
            index: LogIndex(4),
        };
        let closed = |applied, records| Some(CleanShutdown { applied, records });
        let clean = [None, closed(None, 0), closed(Some(applied), 5)];
        let marker = |clean| Marker {
            cluster_id: ClusterId(0x0102),
            boot_id: "boot".to_owned(),
            clean,
        };
        clean.into_iter().map(marker).collect()
    }

    #[test]
    fn marker_round_trips_and_detects_corruption() {
        for marker in markers() {
            let bytes = marker.encode();
            assert_eq!(Marker::decode(&bytes), Ok(marker));
            for offset in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[offset] ^= 0x10;
                assert!(Marker::decode(&flipped).is_err(), "byte {offset}");
                assert!(Marker::decode(&bytes[..offset]).is_err(), "length {offset}");
            }
        }
    }

    #[test]
    fn other_version_is_distinguished_from_corruption() {
        for version in [VERSION - 1, VERSION + 1] {
            let result = Marker::decode(&[version, 9, 9]);
            assert_eq!(result, Err(MarkerError::OtherVersion));
        }
        assert_eq!(Marker::decode(&[0, 9, 9]), Err(MarkerError::Damaged));
        assert_eq!(Marker::decode(&[]), Err(MarkerError::Damaged));
    }

    #[test]
    fn version_4_encoding_is_stable() {
        let bytes = markers()[2].encode();
        let golden = [
            4, 2, 1, 0, 0, 0, 0, 0, 0, 4, 0, b'b', b'o', b'o', b't', 1, 1, 2, 0, 0, 0, 0, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0,
        ];
        let (body, checksum) = bytes.split_last_chunk::<4>().unwrap();
        assert_eq!(body, golden);
        assert_eq!(*checksum, crc32c::crc32c(&golden).to_le_bytes());
    }
}
