//! Splits keys into digits: integers that compare several times faster than the bytes they hold.
//!
//! Invariant: keys are ordered like the sequences of their digits.

/// The key bytes in a digit.
pub(super) const DIGIT_BYTES: usize = 11;

/// The size of a digit.
pub(super) const DIGIT_BITS: usize = 8 * (DIGIT_BYTES + 1);

/// [`DIGIT_BYTES`] of a key, padded with zeros, followed by a byte with the remaining length of the
/// key, capped at one more than that. The length puts a key before its extensions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Digit(pub(super) u128);

impl Digit {
    #[inline]
    pub(super) fn first(key: &[u8]) -> Digit {
        let len = key.len().min(DIGIT_BYTES);
        // Two overlapping loads. Copying to a padded buffer would stall the load from it.
        let key_bytes = &key[..len];
        let bytes = match (key_bytes.first_chunk(), key_bytes.last_chunk()) {
            (Some(head), Some(tail)) => {
                let head = u128::from(u64::from_be_bytes(*head)) << (8 * (len - 8));
                head | u128::from(u64::from_be_bytes(*tail))
            }
            _ => u128::from(
                key.iter()
                    .fold(0, |word, byte| word << 8 | u64::from(*byte)),
            ),
        };
        Digit(bytes << (DIGIT_BITS - 8 * len) | key.len().min(DIGIT_BYTES + 1) as u128)
    }

    /// Returns whether the key ends in this digit.
    pub(super) fn is_last(self) -> bool {
        usize::from(self.0 as u8) <= DIGIT_BYTES
    }
}
