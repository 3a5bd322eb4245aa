//! Links that are half broken: they carry heartbeats, but delay or lose other traffic.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Net;
use crate::tail::Tail;

/// The largest frame that fits in a packet which a link with a wrong MTU carries.
const SMALL_FRAME_BYTES_MAX: usize = 1400;

#[derive(Default)]
pub(super) struct Degradation {
    pub(super) tail: Option<Tail>,
    /// Pairs of sender and receiver.
    drops_large: BTreeSet<(String, String)>,
    /// Whether both ends of a new connection send a large frame, as they do with TLS.
    has_large_handshakes: bool,
}

impl Net {
    /// Adds a random delay to every frame, until [`Net::heal`].
    pub fn add_delay_tail(&self, tail: Tail) {
        self.state().degradation.tail = Some(tail);
    }

    /// Makes every new connection take longer to open, until [`Net::heal`].
    pub fn delay_connections(&self, delay: Duration) {
        self.state().handshake += delay;
    }

    /// Loses the large packets in one direction, until [`Net::heal`]. The first large frame stalls
    /// its connection until that times out.
    pub fn drop_large_frames(&self, from: &str, to: &str) {
        let pair = (from.to_owned(), to.to_owned());
        self.state().degradation.drops_large.insert(pair);
    }

    /// Lets no connection open over a link that loses large packets, until [`Net::heal`].
    pub fn use_large_handshakes(&self) {
        self.state().degradation.has_large_handshakes = true;
    }

    pub(super) fn drops_frame(&self, from: &str, to: &str, bytes: usize) -> bool {
        let is_pair = |(sender, receiver): &(String, String)| sender == from && receiver == to;
        bytes > SMALL_FRAME_BYTES_MAX && self.state().degradation.drops_large.iter().any(is_pair)
    }

    pub(super) fn drops_handshake(&self, one: &str, other: &str) -> bool {
        let is_large = self.state().degradation.has_large_handshakes;
        is_large
            && (self.drops_frame(one, other, usize::MAX)
                || self.drops_frame(other, one, usize::MAX))
    }
}
