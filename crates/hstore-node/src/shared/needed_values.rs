//! Keeps a write out of the log if this node could not apply it, because a value is damaged.

use hstore_core::command::{Delete, Operation, Put, Txn};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::proposal::{Command, Proposal};
use hstore_storage::store::{PageRequest, Store};
use tokio::time::Instant;

use super::Shared;
use super::scans::{PAGE_BYTES, PAGE_KEYS};
use crate::error::NodeError;

impl Shared {
    /// Reads every value that `proposal` may need, in any branch, and fails like such a read.
    pub(super) async fn check_needed_values(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let mut needed = Needed::default();
        match proposal.command.without_options() {
            Command::Change(command) => needed.add(KeyRange::One(command.change.key.clone())),
            Command::Delete(delete) => needed.add_delete(delete),
            Command::Put(put) => needed.add_put(put),
            Command::Txn(txn) => needed.add_txn(txn),
            _ => {}
        }
        while let Some((keys, revision)) = needed.0.pop() {
            let request = PageRequest {
                author: proposal.principal.clone(),
                keys: keys.clone(),
                revision,
                keys_max: PAGE_KEYS,
                bytes_max: PAGE_BYTES,
                keys_only: false,
            };
            let read = move |store: &Store| store.page(&request);
            // A refusal is left to the state machine.
            if let Ok(page) = self.read_long(deadline, read).await?.1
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
struct Needed(Vec<(KeyRange, Revision)>);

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
