//! Parses and formats points in time, as microseconds since the Unix epoch.

#[doc(inline)]
pub use hstore_term::timestamp::{TimestampError, format, now, parse};
