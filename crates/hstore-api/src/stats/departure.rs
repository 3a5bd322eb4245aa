//! Tells the other members, in the status note, that this one is about to stop.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use hstore_node::Node;
use prost::Message;

/// Follows `Vitals` in the note, as a field that its readers skip. The last occurrence counts.
#[derive(Message)]
struct Flag {
    #[prost(bool, optional, tag = "2045")]
    is_departing: Option<bool>,
}

/// Counts the announcements, and serializes the changes of the note.
#[derive(Debug, Default)]
pub(crate) struct Departure(Mutex<i32>);

/// Withdraws an announcement when it is dropped.
pub(crate) struct Announcement<'a>(&'a Departure, &'a Node);

impl Departure {
    /// Every status report after this call has the flag.
    pub(crate) fn announce<'a>(&'a self, node: &'a Node) -> Announcement<'a> {
        self.update(node, None, 1);
        Announcement(self, node)
    }

    pub(super) fn write_note(&self, node: &Node, note: Bytes) {
        self.update(node, Some(note), 0);
    }

    pub(crate) fn is_announced(note: &[u8]) -> bool {
        Flag::decode(note).is_ok_and(|flag| flag.is_departing())
    }

    fn update(&self, node: &Node, note: Option<Bytes>, change: i32) {
        let mut count = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *count += change;
        let mut note = Vec::from(note.unwrap_or_else(|| node.note()));
        let is_departing = Some(*count > 0);
        note.extend(Flag { is_departing }.encode_to_vec());
        node.write_note(note.into());
    }
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        self.0.update(self.1, None, -1);
    }
}
