//! Applies archived entries, and checks that they lead to the state hashes that the cluster had.
//!
//! Invariant: after an entry that was archived without its secrets, or by a release that did not
//! record whether it was, the replay adopts the next known hash. All other hashes must match.

use std::ops::ControlFlow;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::id::{LogIndex, Revision};
use hstore_node::Replay;
use hstore_storage::wal::LogEntry;

use super::Archive;
use crate::format::{Entry, Segment, SegmentName};

/// A replay that follows one history.
pub(super) struct Chain<'a> {
    archive: &'a Archive,
    pub(super) replay: Replay,
    /// Whether the replay's state hash should equal the cluster's.
    is_comparable: bool,
}

impl<'a> Chain<'a> {
    /// Starts from a replay that has just loaded a snapshot.
    pub(super) fn new(archive: &'a Archive, replay: Replay) -> Chain<'a> {
        Chain {
            archive,
            replay,
            is_comparable: true,
        }
    }

    /// Like [`Replay::apply`], for an entry of `segment`.
    pub(super) fn apply(
        &mut self,
        name: SegmentName,
        segment: &Segment,
        entry: &Entry,
        until: Option<Revision>,
    ) -> Result<ControlFlow<()>, CodedError> {
        let id = entry.id;
        let payload = entry.payload.clone();
        if id.index < self.replay.next_index() {
            return Ok(ControlFlow::Continue(()));
        }
        let archive = self.archive;
        let revision = self.replay.store().revision();
        let previous = segment.link(LogIndex(id.index.0.saturating_sub(1)));
        if !self.matches(previous.state_hash) {
            // The requested state is complete without the other history.
            if until == Some(revision) {
                return Ok(ControlFlow::Break(()));
            }
            let object = archive.describe(name);
            let index = id.index;
            let error = coded_error!(
                DataCorrupt,
                "{object} continues a different history at log entry {index}"
            );
            return Err(error.hint(two_histories_hint(Some(revision))));
        }
        let flow = self.replay.apply(&LogEntry { id, payload }, until);
        let flow = flow.map_err(|error| {
            CodedError::new(error.code(), format!("{}: {error}", archive.describe(name)))
        })?;
        if flow.is_break() {
            return Ok(flow);
        }
        let link = segment.link(id.index);
        let reached = self.replay.store().revision();
        self.is_comparable &= link.is_verbatim;
        let result = if !self.matches(link.state_hash) {
            format!(
                "another state hash than the cluster had at log entry {}",
                id.index
            )
        } else if id.index == name.last.index && reached < name.last.revision {
            format!("revision {reached} instead of {}", name.last.revision)
        } else {
            return Ok(flow);
        };
        let error = coded_error!(DataCorrupt, "{} leads to {result}", archive.describe(name));
        Err(error.hint(MOVE_HINT))
    }

    /// Returns false if the cluster's state hash after the last applied entry contradicts the replay.
    pub(super) fn matches(&mut self, state_hash: Option<u64>) -> bool {
        let (Some(hash), store) = (state_hash, self.replay.store()) else {
            return true;
        };
        if !std::mem::replace(&mut self.is_comparable, true) {
            store.resume_state_hash(hash);
        }
        store.with_machine(|machine| machine.state_hash() == hash)
    }
}

/// The remedy for a segment that cannot be used.
pub(super) const MOVE_HINT: &str =
    "move it out of the archive; backup list then shows what can be restored";

/// Returns the remedy for an archive with two histories, of which one is intact up to `revision`.
pub(super) fn two_histories_hint(revision: Option<Revision>) -> String {
    let point = revision.map_or("an earlier point".to_owned(), |it| {
        format!("with --to-revision {it}")
    });
    format!("a copy of the cluster also wrote here; move its objects away, or restore {point}")
}
