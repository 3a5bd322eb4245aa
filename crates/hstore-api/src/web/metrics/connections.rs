//! The use of the connection limits.

use super::text::{Kind, TextEncoder};
use crate::descriptors::{SHARES, Share};

pub(super) fn write(text: &mut TextEncoder) {
    let mut family = |name, kind, help, value: fn(&Share) -> u64| {
        text.family(name, kind, help);
        for share in SHARES {
            text.sample(name, &[("kind", share.kind)], value(share));
        }
    };
    family(
        "hstore_connections",
        Kind::Gauge,
        "Open connections.",
        |share| share.open() as u64,
    );
    family(
        "hstore_connections_limit",
        Kind::Gauge,
        "The current connection limit.",
        |share| share.max() as u64,
    );
    family(
        "hstore_connection_limit_hits_total",
        Kind::Counter,
        "Times that the limit refused a request, or closed or delayed a connection.",
        |share| share.hits.get(),
    );
}
