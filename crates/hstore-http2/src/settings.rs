//! `SETTINGS` parameters (RFC 9113, section 6.5).

use bytes::Buf as _;

use crate::frame;
use crate::reason::Reason;

pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// The default flow-control window size.
pub(crate) const WINDOW_BYTES: u32 = 65_535;

/// The default HPACK dynamic table size.
pub(crate) const TABLE_BYTES: u32 = 4096;

pub(crate) const WINDOW_BYTES_MAX: u32 = 0x7fff_ffff;

/// The largest legal value of `MAX_FRAME_SIZE`.
const FRAME_BYTES_MAX: u32 = (1 << 24) - 1;

/// The largest payload we send, even if the client allows more. It is large enough to amortize
/// frame headers and small enough to interleave streams.
const SEND_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The client settings that affect this server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerSettings {
    /// The initial send window of a stream.
    pub(crate) window_bytes: u32,
    /// The largest frame payload to send.
    pub(crate) frame_bytes_max: usize,
    /// Whether the client has ever set its HPACK table size below the default.
    pub(crate) has_small_table: bool,
}

impl Default for PeerSettings {
    fn default() -> PeerSettings {
        PeerSettings {
            window_bytes: WINDOW_BYTES,
            frame_bytes_max: frame::PAYLOAD_BYTES_MAX,
            has_small_table: false,
        }
    }
}

impl PeerSettings {
    /// Returns the settings after applying a `SETTINGS` payload.
    pub(crate) fn apply(mut self, mut payload: &[u8]) -> Result<PeerSettings, Reason> {
        if !payload.len().is_multiple_of(6) {
            return Err(Reason::FRAME_SIZE_ERROR);
        }
        while payload.has_remaining() {
            let id = payload.get_u16();
            let value = payload.get_u32();
            match id {
                ENABLE_PUSH if value > 1 => return Err(Reason::PROTOCOL_ERROR),
                INITIAL_WINDOW_SIZE if value > WINDOW_BYTES_MAX => {
                    return Err(Reason::FLOW_CONTROL_ERROR);
                }
                INITIAL_WINDOW_SIZE => self.window_bytes = value,
                MAX_FRAME_SIZE => {
                    if !(frame::PAYLOAD_BYTES_MAX as u32..=FRAME_BYTES_MAX).contains(&value) {
                        return Err(Reason::PROTOCOL_ERROR);
                    }
                    self.frame_bytes_max = (value as usize).min(SEND_FRAME_BYTES_MAX);
                }
                HEADER_TABLE_SIZE => self.has_small_table |= value < TABLE_BYTES,
                // The other limits do not matter, since we never push and our headers are small.
                // Unknown settings are ignored.
                _other => {}
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_valid_settings_and_rejects_invalid_ones() {
        let applied = |id: u16, value: u32| {
            let payload = [&id.to_be_bytes()[..], &value.to_be_bytes()].concat();
            let applied = PeerSettings::default().apply(&payload);
            applied.map(|peer| (peer.window_bytes, peer.frame_bytes_max))
        };
        let defaults = Ok((65_535, 16_384));
        assert_eq!(applied(INITIAL_WINDOW_SIZE, 7), Ok((7, 16_384)));
        assert_eq!(
            applied(INITIAL_WINDOW_SIZE, 1 << 31),
            Err(Reason::FLOW_CONTROL_ERROR)
        );
        assert_eq!(applied(MAX_FRAME_SIZE, 20_000), Ok((65_535, 20_000)));
        assert_eq!(applied(MAX_FRAME_SIZE, 1 << 20), Ok((65_535, 65_536)));
        assert_eq!(applied(MAX_FRAME_SIZE, 16_383), Err(Reason::PROTOCOL_ERROR));
        assert_eq!(
            applied(MAX_FRAME_SIZE, 1 << 24),
            Err(Reason::PROTOCOL_ERROR)
        );
        assert_eq!(applied(ENABLE_PUSH, 1), defaults);
        assert_eq!(applied(ENABLE_PUSH, 2), Err(Reason::PROTOCOL_ERROR));
        assert_eq!(applied(HEADER_TABLE_SIZE, u32::MAX), defaults);
        assert_eq!(applied(0xabc, 1), defaults);
        let truncated = PeerSettings::default().apply(&[0; 5]);
        assert_eq!(truncated.map(|_| ()), Err(Reason::FRAME_SIZE_ERROR));
    }
}
