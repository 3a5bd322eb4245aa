//! Work that visits any number of watchers. It is done in slices, between which the hub's lock and
//! the node's thread serve other requests.
//!
//! Invariants:
//! - While the state [is publishing](Sweeps::is_publishing), the cursor is ahead of some live
//!   watchers. No further history is published then, and no progress is reported.
//! - Until a permission sweep ends, each watcher is checked before it receives events.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use hstore_core::id::Revision;

use super::large::LargeRevision;
use super::outbox::batch_bytes;
use super::state::{Events, State, Status};
use super::types::{CancelReason, Delivery, WatcherKey};

/// The unfinished sweeps. Each `WatcherKey` is the next watcher to visit.
#[derive(Default)]
pub(super) struct Sweeps {
    pub(super) fan_out: Option<FanOut>,
    pub(super) large: Option<(Arc<LargeRevision>, WatcherKey)>,
    /// Cancels the live watchers that needed history below this revision.
    pub(super) compaction: Option<(Revision, WatcherKey)>,
    pub(super) permissions: Option<WatcherKey>,
    pub(super) tick: Option<Tick>,
    /// Closed streams that may still have watchers.
    pub(super) closed: BTreeSet<u64>,
}

/// A chunk of history on its way to the live watchers.
pub(super) struct FanOut {
    /// The events of each remaining range of the index.
    pub(super) ranges: VecDeque<(u64, Events)>,
    pub(super) next: WatcherKey,
    pub(super) up_to: Revision,
    /// The revision from which a watcher without capacity catches up.
    pub(super) resume_at: Revision,
}

/// A round of periodic progress notifications.
#[derive(Default)]
pub(super) struct Tick {
    next: WatcherKey,
    /// The current stream, and whether it had read its control messages when the round reached it.
    /// If not, it gets nothing, which bounds its queue.
    stream: (u64, bool),
    /// Whether the round also notifies the watchers that have had events since the last one.
    pub(super) notifies_all: bool,
}

impl Sweeps {
    pub(super) fn is_publishing(&self) -> bool {
        self.fan_out.is_some() || self.large.is_some() || self.compaction.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_publishing()
            && self.permissions.is_none()
            && self.tick.is_none()
            && self.closed.is_empty()
    }
}

impl State {
    /// Advances each sweep by up to `len` watchers.
    pub(super) fn sweep(&mut self, len: usize, revision: Revision) {
        self.sweep_closed(len);
        self.sweep_permissions(len, revision);
        self.sweep_compaction(len, revision);
        self.sweep_fan_out(len);
        self.sweep_large(len);
        if !self.sweeps.is_publishing() {
            self.sweep_tick(len);
        }
        self.report_progress();
    }

    /// Removes up to `len` watchers of closed streams.
    pub(super) fn sweep_closed(&mut self, mut len: usize) {
        while let Some(&stream) = self.sweeps.closed.first() {
            let mut rest = self.watchers.range(WatcherKey { stream, number: 0 }..);
            match rest.next().filter(|(key, _)| key.stream == stream) {
                Some(_) if len == 0 => return,
                Some((&key, _)) => {
                    self.remove(key);
                    len -= 1;
                }
                None => {
                    self.sweeps.closed.remove(&stream);
                }
            }
        }
    }

    pub(super) fn sweep_permissions(&mut self, len: usize, revision: Revision) {
        let Some(next) = self.sweeps.permissions else {
            return;
        };
        let (keys, next) = slice(self.watchers.range(next..).map(|(key, _)| *key), len);
        for key in keys {
            self.cancel_if_denied(key, revision);
        }
        self.sweeps.permissions = next;
    }

    fn sweep_compaction(&mut self, len: usize, revision: Revision) {
        let Some((compacted, next)) = self.sweeps.compaction else {
            return;
        };
        let (keys, next) = slice(self.watchers.range(next..).map(|(key, _)| *key), len);
        for key in keys {
            let watcher = &self.watchers[&key];
            if watcher.status == Status::Live && watcher.from < compacted {
                self.cancel(key, CancelReason::Compacted { compacted }, revision);
            }
        }
        self.sweeps.compaction = next.map(|next| (compacted, next));
    }

    fn sweep_large(&mut self, len: usize) {
        let Some((large, next)) = self.sweeps.large.take() else {
            return;
        };
        let (keys, next) = slice(self.watchers.range(next..).map(|(key, _)| *key), len);
        for key in keys {
            self.enqueue_large(key, &large, Status::Live);
        }
        self.sweeps.large = next.map(|next| (large, next));
    }

    fn sweep_fan_out(&mut self, mut len: usize) {
        let Some(mut fan_out) = self.sweeps.fan_out.take() else {
            return;
        };
        while let Some((range, events)) = fan_out.ranges.front() {
            let (keys, next) = slice(self.live.watchers(*range, fan_out.next), len);
            len -= keys.len();
            let bytes = batch_bytes(events);
            for key in keys {
                if !self.enqueue(key, events, bytes, fan_out.up_to) {
                    self.detach(key);
                    if let Some(watcher) = self.watchers.get_mut(&key) {
                        watcher.from = watcher.from.max(fan_out.resume_at);
                    }
                }
            }
            fan_out.next = next.unwrap_or_default();
            if next.is_some() {
                self.sweeps.fan_out = Some(fan_out);
                return;
            }
            fan_out.ranges.pop_front();
        }
    }

    /// Notifies the watchers that have been idle since the last round.
    fn sweep_tick(&mut self, len: usize) {
        let Some(mut tick) = self.sweeps.tick.take() else {
            return;
        };
        let revision = Revision(self.cursor.0 - 1);
        let (keys, next) = slice(self.periodic.range(tick.next..).copied(), len);
        for key in keys {
            let (Some(watcher), Some(stream)) =
                (self.watchers.get_mut(&key), self.streams.get(&key.stream))
            else {
                continue;
            };
            if tick.stream.0 != key.stream {
                tick.stream = (key.stream, stream.outbox.control_len() == 0);
            }
            let is_current = watcher.status == Status::Live && watcher.from <= self.cursor;
            if (watcher.is_idle || tick.notifies_all) && is_current && tick.stream.1 {
                let id = Some(watcher.id);
                stream
                    .outbox
                    .push_control(Delivery::Progress { id, revision });
            }
            watcher.is_idle = true;
        }
        self.sweeps.tick = next.map(|next| Tick { next, ..tick });
    }
}

/// Returns the first `len` keys, and the one after them.
pub(super) fn slice(
    mut keys: impl Iterator<Item = WatcherKey>,
    len: usize,
) -> (Vec<WatcherKey>, Option<WatcherKey>) {
    (keys.by_ref().take(len).collect(), keys.next())
}
