//! Incompressible test values.

use bytes::Bytes;

/// Returns `len` pseudorandom bytes determined by `seed`.
pub fn noise(seed: u64, len: usize) -> Bytes {
    let mut state = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    // In a debug build, an iterator over single bytes takes several times as long.
    let mut noise = Vec::with_capacity(len + 8);
    while noise.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        noise.extend_from_slice(&state.to_le_bytes());
    }
    noise.truncate(len);
    noise.into()
}
