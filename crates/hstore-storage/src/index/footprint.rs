//! The memory that a part of the index takes.

use std::ops::{Add, Sub};

/// The allocator's header and padding for one allocation.
pub(super) const ALLOCATION_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) bytes: usize,
    /// The estimated size without deleted keys and long histories.
    pub(crate) live_bytes: usize,
}

impl Add for Footprint {
    type Output = Footprint;

    fn add(self, other: Footprint) -> Footprint {
        Footprint {
            bytes: self.bytes + other.bytes,
            live_bytes: self.live_bytes + other.live_bytes,
        }
    }
}

impl Sub for Footprint {
    type Output = Footprint;

    fn sub(self, other: Footprint) -> Footprint {
        Footprint {
            bytes: self.bytes - other.bytes,
            live_bytes: self.live_bytes - other.live_bytes,
        }
    }
}
