//! Process-wide logging, metrics and request tracing for an hstore server.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

pub mod logging;
pub mod metrics;
pub mod otlp;
pub mod process;
