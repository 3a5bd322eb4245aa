//! Lists the keys that a command may write.

use hstore_core::command::{Command, CompareTarget, Delete, Operation, Put, Txn};
use hstore_core::key::KeyRange;
use hstore_core::record::Record;

/// The writes in all branches of a command. A range or a lease names no keys, and is left out.
#[derive(Default)]
pub(super) struct Writes<'a> {
    pub(super) keys: Vec<(&'a [u8], Effect<'a>)>,
    /// Whether a comparison selects the writes.
    pub(super) is_conditional: bool,
    /// The keys whose values are compared.
    pub(super) compared_values: Vec<&'a KeyRange>,
}

/// The effect of a write on its key.
#[derive(Clone, Copy)]
pub(super) enum Effect<'a> {
    Set(&'a [u8]),
    Delete,
    /// The new value depends on the old one.
    Derive,
}

impl Effect<'_> {
    /// Returns whether the key's `record` is known to be the result of this effect.
    pub(super) fn matches(self, record: Option<&Record>) -> bool {
        match self {
            Effect::Set(value) => record.is_some_and(|record| record.value == value),
            Effect::Delete => record.is_none(),
            Effect::Derive => false,
        }
    }
}

impl<'a> Writes<'a> {
    pub(super) fn of(command: &'a Command) -> Writes<'a> {
        let mut writes = Writes::default();
        match command.without_options() {
            Command::Change(command) => writes.keys.push((&command.change.key, Effect::Derive)),
            Command::Delete(delete) => writes.add_delete(delete),
            Command::EvaluatedCall(call) => writes.keys.push((&call.key, Effect::Derive)),
            Command::PreparedTxn(prepared) => writes.add_txn(&prepared.txn),
            Command::Put(put) => writes.add_put(put),
            Command::Txn(txn) => writes.add_txn(txn),
            _ => {}
        }
        writes
    }

    fn add_put(&mut self, put: &'a Put) {
        let effect = if put.ignore_value {
            Effect::Derive
        } else {
            Effect::Set(&put.value)
        };
        self.keys.push((&put.key, effect));
    }

    fn add_delete(&mut self, delete: &'a Delete) {
        if let KeyRange::One(key) = &delete.keys {
            self.keys.push((key, Effect::Delete));
        }
    }

    fn add_txn(&mut self, txn: &'a Txn) {
        for compare in &txn.compare {
            self.is_conditional = true;
            if matches!(compare.target, CompareTarget::Value(_)) {
                self.compared_values.push(&compare.keys);
            }
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                Operation::Delete(delete) => self.add_delete(delete),
                Operation::Put(put) => self.add_put(put),
                Operation::Range(_) => {}
                Operation::Txn(txn) => self.add_txn(txn),
            }
        }
    }
}
