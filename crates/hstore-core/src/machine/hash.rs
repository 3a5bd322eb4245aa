//! A running hash that detects divergence between replicas.
//!
//! Each proposal mixes its log index and the CRC32C and length of the encoded proposal and outcome
//! into 64 bits. The hash detects faults, not tampering. A difference is missed with probability
//! 2^-32, and persists once it has entered the hash.

use crate::id::{LeaseTime, LogIndex};

/// Takes the place of the log index in clock updates. No real index is this large.
const CLOCK: u64 = u64::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct StateHash(u64);

impl StateHash {
    pub(super) fn resume(value: u64) -> StateHash {
        StateHash(value)
    }

    pub(super) fn value(&self) -> u64 {
        self.0
    }

    /// Mixes in an encoded proposal, which is empty if it failed to decode.
    pub(super) fn add_proposal(&mut self, index: LogIndex, proposal: &[u8]) {
        self.0 = mix(mix(self.0, index.0), digest(proposal));
    }

    pub(super) fn add_time(&mut self, now: LeaseTime) {
        self.0 = mix(mix(self.0, CLOCK), now.0);
    }

    pub(super) fn add_outcome(&mut self, outcome: &[u8]) {
        self.0 = mix(self.0, digest(outcome));
    }
}

fn digest(bytes: &[u8]) -> u64 {
    ((bytes.len() as u64) << 32) ^ u64::from(crc32c::crc32c(bytes))
}

/// Two xorshift-multiply rounds with odd constants, so every input bit affects every output bit.
fn mix(hash: u64, word: u64) -> u64 {
    let mut x = hash.rotate_left(23) ^ word;
    x = (x ^ (x >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    x = (x ^ (x >> 32)).wrapping_mul(0xa0b4_28db_2c1e_9f67);
    x ^ (x >> 32)
}

#[cfg(test)]
mod tests {

    use super::*;

    fn step(initial: u64, index: u64, proposal: &[u8], outcome: &[u8]) -> u64 {
        let mut hash = StateHash::resume(initial);
        hash.add_proposal(LogIndex(index), proposal);
        hash.add_outcome(outcome);
        hash.value()
    }

    #[test]
    fn every_input_affects_hash() {
        let baseline = step(1, 2, b"proposal", b"outcome");
        assert_eq!(baseline, step(1, 2, b"proposal", b"outcome"));
        let others = [
            step(0, 2, b"proposal", b"outcome"),
            step(1, 1, b"proposal", b"outcome"),
            step(1, 2, b"proposed", b"outcome"),
            step(1, 2, b"", b"outcome"),
            step(1, 2, b"proposal", b"outcomes"),
        ];
        assert!(!others.contains(&baseline), "{baseline:x} {others:x?}");
    }
}
