//! HTTP tests that need the route tables or other private items. `tests/it` has the others.

mod access;
mod conditions;
mod hardening;
mod hostile_http2;
mod stalled_lists;
mod tls;
