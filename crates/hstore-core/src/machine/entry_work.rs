//! Limits the work of one log entry, whose commands are small but may process or return large
//! values. A command that finds a limit used up is not executed, and its node proposes it again.
//!
//! The totals are not stored, because the state is only saved between entries.

use crate::command::Command;
use crate::id::LogIndex;

/// The size of the values that the built-in changes of one entry may process.
const CHANGE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The size of the records that the commands of one entry may return or copy, from cluster version 3 on.
/// Every node holds them until the entry is applied.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntryWork {
    index: LogIndex,
    pub(super) change_bytes: usize,
    pub(super) response_bytes: usize,
}

impl EntryWork {
    /// Resets the totals if `index` starts a new entry.
    pub(super) fn enter(&mut self, index: LogIndex) {
        if self.index != index {
            *self = EntryWork {
                index,
                ..EntryWork::default()
            };
        }
    }

    pub(super) fn has_room_for_change(&self) -> bool {
        self.change_bytes < CHANGE_BYTES_MAX
    }

    pub(super) fn has_room_for(&self, command: &Command) -> bool {
        self.response_bytes < RESPONSE_BYTES_MAX || !command.loads_records()
    }

    /// Returns the totals of the entry at `index`.
    pub(super) fn bytes(&self, index: LogIndex) -> usize {
        if self.index == index {
            self.change_bytes + self.response_bytes
        } else {
            0
        }
    }
}
