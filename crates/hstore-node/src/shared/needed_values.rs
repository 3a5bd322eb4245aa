//! Keeps a write out of the log if this node could not apply it, because a value is damaged.

use std::sync::atomic::Ordering;

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Delete, Operation, Put, Txn};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_storage::store::{PageRequest, Store};
use tokio::time::Instant;

use super::Shared;
use super::scans::{PAGE_BYTES, PAGE_KEYS};
use crate::error::NodeError;

impl Shared {
    /// Returns the values that `command` may need in any branch, if this node knows of damage. A node
    /// without peers could not repair the value later, so it always checks uncached single keys.
    pub(super) fn values_to_check(&self, command: &Command) -> Option<Needed> {
        let mut needed = Needed::default();
        match command.without_options() {
            Command::Change(command) => needed.add(KeyRange::One(command.change.key.clone())),
            Command::Delete(delete) => needed.add_delete(delete),
            Command::Put(put) => needed.add_put(put),
            Command::Txn(txn) => needed.add_txn(txn),
            _ => {}
        }
        if !needed.0.is_empty() && !self.shutdown.has_damaged_values.load(Ordering::Relaxed) {
            let is_alone = !self.files.history.lock().has_peers;
            needed.0.retain(|&(ref keys, revision)| {
                let range = || Range {
                    revision,
                    ..Range::new(keys.clone())
                };
                is_alone
                    && keys.is_one()
                    && !matches!(self.store().try_range(&range()), Ok(Some(_)))
            });
        }
        (!needed.0.is_empty()).then_some(needed)
    }

    /// Reads the values, and fails like such a read.
    pub(super) async fn check_values(
        &self,
        principal: &Principal,
        mut needed: Needed,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        while let Some((keys, revision)) = needed.0.pop() {
            let request = PageRequest {
                principal: principal.clone(),
                keys: keys.clone(),
                revision,
                keys_max: PAGE_KEYS,
                bytes_max: PAGE_BYTES,
                keys_only: false,
            };
            let read = move |store: &Store| store.page(&request);
            let (_, page) = if keys.is_one() {
                self.read_short(deadline, read).await?
            } else {
                self.read_long(deadline, read).await?
            };
            // A refusal is left to the state machine.
            if let Ok(page) = page
                && let Some(last) = page.records.last().filter(|_| page.more)
            {
                let rest = keys.starting_at([&last.key[..], &[0]].concat().into());
                needed.0.push((rest, revision));
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Needed(Vec<(KeyRange, Revision)>);

impl Needed {
    fn add(&mut self, keys: KeyRange) {
        self.0.push((keys, Revision(0)));
    }

    fn add_put(&mut self, put: &Put) {
        if put.prev_kv || put.ignore_value {
            self.add(KeyRange::One(put.key.clone()));
        }
    }

    fn add_delete(&mut self, delete: &Delete) {
        if delete.prev_kv {
            self.add(delete.keys.clone());
        }
    }

    fn add_txn(&mut self, txn: &Txn) {
        for compare in txn.compare.iter().filter(|it| it.needs_value()) {
            self.add(compare.keys.clone());
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                Operation::Delete(delete) => self.add_delete(delete),
                Operation::Put(put) => self.add_put(put),
                Operation::Range(range) if range.count_only => {}
                Operation::Range(range) => self.0.push((range.keys.clone(), range.revision)),
                Operation::Txn(nested) => self.add_txn(nested),
            }
        }
    }
}
