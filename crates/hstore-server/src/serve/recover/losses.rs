//! Tracks and describes the data that damaged files have lost.
//!
//! Invariants:
//! - A value that is unreadable, but that the log replaces or deletes, is not a loss.
//! - Memory usage is bounded by the distinct keys in the snapshot and the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

use hstore_core::auth::Principal;
use hstore_core::codec::Batch;
use hstore_core::command::{Command, Delete, Proposal, Put};
use hstore_core::id::{LogId, LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_core::record::{Meta, Record};
use hstore_storage::os::OsDisk;
use hstore_storage::store::{ApplyItem, Store, StoreError, StoreFault, salvage_records_after};
use hstore_term::output;
use serde_json::{Value, json};

use super::writes::{Effect, Writes};

/// The differences that a recovered state may have from the original one.
#[derive(Default)]
pub(super) struct Losses {
    /// The keys whose current values are unreadable. The store has empty values for them.
    pub(super) values: BTreeMap<Vec<u8>, Meta>,
    /// The revisions that have lost records with unknown keys, in order.
    pub(super) revisions: Vec<RangeInclusive<Revision>>,
    pub(super) entries: Vec<LostEntries>,
    /// Whether a file proves that the log had entries after its readable end.
    pub(super) is_tail_lost: bool,
    /// The number of writes of those entries that the segments have, and the last one's revision.
    restored: Option<(u64, Revision)>,
    /// The keys whose last write may be missing, or may have depended on lost data.
    suspects: BTreeSet<Vec<u8>>,
}

/// Consecutive log entries that no file has.
pub(super) struct LostEntries {
    pub(super) first: LogIndex,
    /// `None` if the end of the log is unknown.
    pub(super) last: Option<LogIndex>,
    /// The revision before the first entry.
    pub(super) after: Revision,
}

impl Losses {
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.is_exact()
    }

    /// Returns false if the only doubt is where the log ended.
    pub(super) fn is_certain(&self) -> bool {
        self.is_tail_lost
            || !self.values.is_empty()
            || !self.revisions.is_empty()
            || self.entries.iter().any(|it| it.last.is_some())
    }

    /// Returns whether the keys and their revisions are known to be the original ones.
    fn is_exact(&self) -> bool {
        self.revisions.is_empty() && self.entries.is_empty() && self.suspects.is_empty()
    }

    /// Forgets the lost values that are no longer current.
    pub(super) fn keep_current(&mut self, store: &Store) -> Result<(), StoreFault> {
        for (key, meta) in std::mem::take(&mut self.values) {
            if current(store, &key)?.is_some_and(|record| record.meta == meta) {
                self.values.insert(key, meta);
            }
        }
        Ok(())
    }

    /// Looks for the keys of the lost revisions in a command that the snapshot covers.
    pub(super) fn check_covered(
        &mut self,
        store: &Store,
        command: &Command,
    ) -> Result<(), StoreFault> {
        let end = self.revisions.last().map(|lost| *lost.end());
        for (key, effect) in Writes::of(command).keys {
            let record = current(store, key)?;
            let is_newer = record.as_ref().map(|it| it.meta.mod_revision) > end;
            self.set_suspect(key, !is_newer && !effect.matches(record.as_ref()));
        }
        Ok(())
    }

    /// Accounts for a command of the entry that was just applied.
    pub(super) fn check_applied(
        &mut self,
        store: &Store,
        command: &Command,
    ) -> Result<(), StoreFault> {
        let writes = Writes::of(command);
        let is_lost = |keys: &&KeyRange| {
            let mut later = self.values.range(keys.start().to_vec()..);
            later.next().is_some_and(|(key, _meta)| keys.contains(key))
        };
        let is_exact = self.is_exact() && !writes.compared_values.iter().any(is_lost);
        for (key, effect) in writes.keys {
            let is_suspect = if is_exact {
                matches!(effect, Effect::Derive) && self.values.contains_key(key)
            } else {
                writes.is_conditional || !effect.matches(current(store, key)?.as_ref())
            };
            self.set_suspect(key, is_suspect);
        }
        Ok(())
    }

    fn set_suspect(&mut self, key: &[u8], is_suspect: bool) {
        if is_suspect {
            self.suspects.insert(key.to_vec());
        } else {
            self.suspects.remove(key);
        }
    }

    /// Repeats the writes at the lost end of the log that had reached the segments in `snapshots`.
    pub(super) fn restore_tail(
        &mut self,
        store: &Store,
        snapshots: &Path,
    ) -> Result<(), StoreError> {
        // If later entries have written anything, the order of the two is unknown.
        if self
            .entries
            .first()
            .is_none_or(|lost| lost.after != store.revision())
        {
            return Ok(());
        }
        salvage_records_after(
            &OsDisk,
            snapshots,
            store.revision(),
            &mut |Record { key, value, meta }| {
                let command = if meta.is_tombstone() {
                    delete(&key)
                } else {
                    Command::Put(Put {
                        key: key.clone(),
                        value,
                        lease: meta.lease,
                        prev_kv: false,
                        ignore_value: false,
                        ignore_lease: false,
                    })
                };
                // The grant of its lease may be lost.
                let is_refused = apply(store, command)?.is_some();
                self.set_suspect(&key, is_refused);
                let count = self.restored.map_or(0, |(count, _)| count);
                self.restored = Some((count + u64::from(!is_refused), meta.mod_revision));
                Ok(())
            },
        )?;
        Ok(self.keep_current(store)?)
    }

    /// Deletes the keys whose values are lost, and lists all affected keys.
    pub(super) fn discard(&self, store: &Store) -> Result<(), StoreFault> {
        for key in self.values.keys() {
            if let Some(refusal) = apply(store, delete(key))? {
                let what = format!("cannot delete a lost key: {refusal}");
                return Err(StoreFault::Damaged { what });
            }
            output::eprint_line(format_args!("lost key: \"{}\"", key.escape_ascii()));
        }
        for key in &self.suspects {
            output::eprint_line(format_args!(
                "key may be missing or wrong; check it: \"{}\"",
                key.escape_ascii()
            ));
        }
        Ok(())
    }

    /// Describes each loss.
    pub(super) fn describe(&self) -> Vec<String> {
        let counts = [
            ("lost keys", self.values.len()),
            ("keys to check", self.suspects.len()),
        ];
        let counts = counts.into_iter().filter(|(_, count)| *count > 0);
        let mut lines: Vec<_> = counts
            .map(|(name, count)| format!("{name}: {count}"))
            .collect();
        lines.extend(self.revisions.iter().map(|lost| {
            format!(
                "writes of revisions {} to {} are lost",
                lost.start(),
                lost.end()
            )
        }));
        lines.extend(
            self.entries
                .iter()
                .map(|LostEntries { first, last, after }| match last {
                    Some(last) => {
                        format!("log entries {first} to {last} are lost, after revision {after}")
                    }
                    None => {
                        format!("any log entries from {first} on are lost, after revision {after}")
                    }
                }),
        );
        lines
    }

    /// Describes each loss, and the consequences of those whose keys are unknown.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut lines = self.describe();
        if let Some((count, last)) = self.restored {
            lines.push(format!("writes of those entries that were restored from the segments: {count}, up to revision {last}"));
        }
        if !self.revisions.is_empty() || !self.entries.is_empty() {
            let text = "the keys of the lost writes are missing or have older values, and keys \
                        that they deleted may be back";
            lines.push(text.to_owned());
        }
        if !self.entries.is_empty() {
            let text = "the lost entries may have changed users, permissions, leases or settings; \
                        check those";
            lines.push(text.to_owned());
        }
        lines
    }

    pub(super) fn json(&self) -> Value {
        let revisions = self.revisions.iter();
        let revisions = revisions.map(|it| json!({"first": it.start().0, "last": it.end().0}));
        let entries = self.entries.iter().map(|it| {
            let last = it.last.map(|last| last.0);
            json!({"first": it.first.0, "last": last, "after_revision": it.after.0})
        });
        json!({
            "keys": self.values.len(),
            "restored_writes": self.restored.map_or(0, |(count, _)| count),
            "keys_to_check": self.suspects.len(),
            "revisions": revisions.collect::<Vec<_>>(),
            "entries": entries.collect::<Vec<_>>(),
        })
    }
}

fn current(store: &Store, key: &[u8]) -> Result<Option<Record>, StoreFault> {
    let read = store.range(&Range::new(KeyRange::One(key.to_vec().into())))?;
    Ok(read.result.ok().and_then(|mut it| it.records.pop()))
}

fn delete(key: &[u8]) -> Command {
    let keys = KeyRange::One(key.to_vec().into());
    Command::Delete(Delete {
        keys,
        prev_kv: false,
    })
}

/// Applies a command as a further log entry. Returns the reason if it is refused.
fn apply(store: &Store, command: Command) -> Result<Option<String>, StoreFault> {
    let batch = Batch {
        time: store.lease_clock().0,
        proposals: vec![Proposal::new(Principal::Node, command).encode()],
    };
    let last = store.stats().applied.unwrap_or_default();
    let index = LogIndex(last.index.0 + 1);
    let outcomes = store.apply(LogId { index, ..last }, ApplyItem::Batch(batch.encode()))?;
    if store.needs_flush() {
        store.flush()?;
    }
    Ok(outcomes
        .into_iter()
        .find_map(|it| Some(it.result.err()?.to_string())))
}
