//! The wall clock, and its offset from those of the other members.

use super::text::{Kind, TextEncoder};
use crate::clock::{now_s, offsets};

const OFFSET: &str = "hstore_peer_clock_offset_seconds";

pub(super) fn write(text: &mut TextEncoder) {
    text.gauge(
        "hstore_clock_timestamp_seconds",
        "The Unix time by this node's clock.",
        now_s(),
    );
    text.family(
        OFFSET,
        Kind::Gauge,
        "How far a member's clock is ahead of this node's.",
    );
    for (member, ahead_s) in &*offsets() {
        text.sample(OFFSET, &[("member", &member.to_string())], ahead_s);
    }
}
