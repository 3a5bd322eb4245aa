//! The use of every limit that can fill up.

use super::text::{Kind, TextEncoder};
use crate::stats::Limits;

pub(super) fn write(limits: &Limits, text: &mut TextEncoder) {
    let name = "hstore_limit_usage_ratio";
    text.family(
        name,
        Kind::Gauge,
        "Used share of each limit, without short bursts.",
    );
    for usage in limits.list() {
        let ratio = usage.used as f64 / usage.max as f64;
        text.sample(name, &[("limit", usage.limit.name)], ratio);
    }
}
