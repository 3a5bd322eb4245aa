//! The form in which a node reports its clock to its peers.

use prost::Message;

/// A node's clock, in its response to a probe.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ClockReading {
    /// Microseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub(crate) clock_us: i64,
    /// The cluster's time minus that clock, if the node has derived it from the voters.
    #[prost(sint64, optional, tag = "2")]
    pub(crate) correction_us: Option<i64>,
}
