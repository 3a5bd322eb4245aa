//! The wall clock, and its offset from those of the other members.

use hstore_node::Node;
use hstore_term::clock::host_time;

use super::text::{Kind, TextEncoder};

const OFFSET: &str = "hstore_peer_clock_offset_seconds";

pub(super) fn write(node: &Node, text: &mut TextEncoder) {
    text.gauge(
        "hstore_clock_timestamp_seconds",
        "The Unix time by this node's clock.",
        host_time().as_secs_f64(),
    );
    text.family(
        OFFSET,
        Kind::Gauge,
        "How far a member's clock is ahead of this node's.",
    );
    for (member, ahead_us) in node.clock_offsets_us() {
        let ahead_s = ahead_us as f64 / 1e6;
        text.sample(OFFSET, &[("member", &member.to_string())], ahead_s);
    }
}
