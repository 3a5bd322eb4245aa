//! Metrics of the scrub and of self-replacement.

use hstore_node::Node;

use super::text::TextEncoder;

pub(super) fn write(node: &Node, text: &mut TextEncoder) {
    let status = node.scrub_status();
    let (total, recent) = node.replacements();
    text.gauge(
        "hstore_scrub_running",
        "Whether a scrub or a repair is in progress.",
        u8::from(status.is_running),
    );
    text.gauge(
        "hstore_scrub_last_finished_timestamp_seconds",
        "When the last scrub finished, or 0 if none has.",
        status.finished_ms / 1000,
    );
    text.gauge(
        "hstore_scrub_unrepaired",
        "Findings of the last scrub that are not repaired.",
        status.damage.iter().filter(|it| !it.is_repaired).count(),
    );
    text.counter(
        "hstore_scrub_repairs_total",
        "Findings repaired in this data directory.",
        status.repairs,
    );
    text.counter(
        "hstore_self_replacements_total",
        "Times that this data directory has rejoined under a new member ID.",
        total,
    );
    text.gauge(
        "hstore_self_replacements_recent",
        "Self-replacements within the last day.",
        recent.len(),
    );
    text.gauge(
        "hstore_self_replacement_pending",
        "Whether this node has lost its data and waits for a new member ID.",
        u8::from(node.pending_replacement().is_some()),
    );
}
