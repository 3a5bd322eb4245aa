//! Metrics of the per-user limits. They name no user, because `/metrics` needs no login.

use hstore_runtime::dynamic_settings::options::{USER_LEASES, USER_REQUEST_RATE, USER_WATCHES};

use super::text::{Kind, TextEncoder};
use crate::pipeline::meter::{LEASES_REFUSED, REQUESTS_REFUSED, WATCHES_REFUSED};

pub(super) fn write(text: &mut TextEncoder) {
    let name = "hstore_user_limit_refusals_total";
    text.family(name, Kind::Counter, "Requests over a per-user limit.");
    for (limit, refused) in [
        (USER_LEASES, &LEASES_REFUSED),
        (USER_REQUEST_RATE, &REQUESTS_REFUSED),
        (USER_WATCHES, &WATCHES_REFUSED),
    ] {
        text.sample(name, &[("limit", limit.name)], refused.get());
    }
}
