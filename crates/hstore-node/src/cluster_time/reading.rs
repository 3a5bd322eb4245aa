//! The encodings in which a node reports its clock to its peers.

use std::time::Duration;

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

/// The clock in a status note, which is the only one that releases before 0.5.0 send and read.
#[derive(Message)]
struct NoteField {
    /// When the node started, by its current clock. The report that carries the note has the uptime.
    #[prost(double, optional, tag = "2047")]
    started_s: Option<f64>,
}

impl ClockReading {
    pub(crate) fn from_note(note: &[u8], uptime: Duration) -> Option<ClockReading> {
        let clock_s = NoteField::decode(note).ok()?.started_s? + uptime.as_secs_f64();
        Some(ClockReading {
            clock_us: (clock_s * 1e6) as i64,
            correction_us: None,
        })
    }
}

/// Adds the host's clock to a status note, as a field that the note's other readers skip.
pub fn add_clock_to_note(note: &mut Vec<u8>, host_time: Duration, uptime: Duration) {
    let started_s = Some(host_time.as_secs_f64() - uptime.as_secs_f64());
    note.extend(NoteField { started_s }.encode_to_vec());
}
