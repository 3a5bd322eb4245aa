//! Process-wide logging, metrics and request tracing for an hstore server.

pub mod logging;
pub mod metrics;
pub mod otlp;
pub mod process;
