//! Records the writes that touch `audit-prefixes`, and the deletes of any range.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Operation, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_node::Node;
use hstore_runtime::dynamic_settings::options::AUDIT_PREFIXES;
use serde_json::{Map, Value, json};

use super::fields::{range, text};
use super::files::Kind;
use super::prefixes::Prefixes;
use super::reads::{PendingRead, ReadKeys};
use super::{AuditLog, CallAuditor, ITEMS_MAX, OK};

/// A write that has been submitted. If it is dropped, its result is recorded as unknown.
pub(crate) struct PendingWrite {
    auditor: CallAuditor,
    /// `None` once the write has been recorded.
    writes: Option<Writes>,
    read: PendingRead,
}

/// The writes of a command, without their values.
enum Writes {
    None,
    Put(Bytes),
    Delete(KeyRange),
    /// The operations of the two branches.
    Txn(Vec<Writes>, Vec<Writes>),
}

impl CallAuditor {
    /// Starts to follow a command, if it concerns keys.
    pub(crate) fn begin_command(self, command: &Command) -> Option<PendingWrite> {
        let (writes, reads) = match command.without_options() {
            Command::Put(put) => (Writes::Put(put.key.clone()), ReadKeys::of_put(put)),
            Command::Delete(delete) => (
                Writes::Delete(delete.keys.clone()),
                ReadKeys::of_delete(delete),
            ),
            Command::Txn(txn) => (Writes::of_txn(txn), ReadKeys::of_txn(txn)),
            _ => return None,
        };
        Some(self.begin(writes, reads))
    }

    /// Starts to follow a change of `key`.
    pub(crate) fn begin_change(self, key: Bytes) -> PendingWrite {
        let reads = ReadKeys::examined(KeyRange::One(key.clone()));
        self.begin(Writes::Put(key), reads)
    }

    fn begin(self, writes: Writes, reads: ReadKeys) -> PendingWrite {
        PendingWrite {
            read: PendingRead::begin(Some(&self), || reads),
            auditor: self,
            writes: Some(writes),
        }
    }
}

impl PendingWrite {
    /// Records an applied command. `reply` tells which branches of a transaction ran.
    pub(crate) fn applied(mut self, revision: Revision, reply: &Reply) {
        self.read.replied(reply);
        self.record(OK, Some(revision), Some(reply));
    }

    /// Records a change whose function has run, and has written the key at `revision` or not at all.
    /// Even its failure tells something about the value.
    pub(crate) fn evaluated(mut self, revision: Option<Revision>) {
        self.read.succeeded([]);
        match revision {
            Some(revision) => self.record(OK, Some(revision), None),
            None => self.writes = None,
        }
    }

    /// Records the reads of a failed command, and its writes unless they cannot have been applied.
    pub(crate) fn failed(mut self, code: ErrorCode) {
        self.read.failed_with(code);
        if code.definitely_not_applied() {
            self.writes = None;
        }
    }

    fn record(&mut self, result: &str, revision: Option<Revision>, reply: Option<&Reply>) {
        let Some(writes) = self.writes.take() else {
            return;
        };
        let (auditor, method, principal) = &*self.auditor.0;
        let options = Arc::clone(auditor.settings.borrow().options());
        let prefixes = Prefixes::of(&options, &AUDIT_PREFIXES);
        let mut audited = Vec::new();
        let mut range_deletes = Vec::new();
        writes.visit(reply, &mut |write, reply| {
            if prefixes.is_some_and(|prefixes| write.touches(prefixes)) {
                audited.push(write);
            }
            // Deletes without effect would only push out the others.
            let is_empty = matches!(reply, Some(Reply::Delete { deleted: 0, .. }));
            if matches!(write, Writes::Delete(keys) if !keys.is_one()) && !is_empty {
                range_deletes.push(write);
            }
        });
        for (kind, found) in [(Kind::Writes, audited), (Kind::Deletes, range_deletes)] {
            if !found.is_empty() {
                let details = details(revision, found.len(), found.into_iter());
                auditor.record(kind, principal, method.path, result, details);
            }
        }
    }
}

impl AuditLog {
    /// Makes `node` record the keys that expired and revoked leases delete while it leads.
    pub(crate) fn record_lease_ends(self: &Arc<AuditLog>, node: &Node) {
        let log = Arc::downgrade(self);
        node.observe_lease_ends(move |store, end| {
            let options = store.options();
            let mut count = 0;
            let mut found = Vec::new();
            let prefixes = Prefixes::of(&options, &AUDIT_PREFIXES);
            for prefix in prefixes.into_iter().flat_map(Prefixes::disjoint) {
                let (all, first) =
                    store.lease_keys_under(end.lease, prefix, ITEMS_MAX - found.len());
                count += all;
                found.extend(first.into_iter().map(KeyRange::One).map(Writes::Delete));
            }
            if count > 0
                && let Some(log) = log.upgrade()
            {
                let mut details = details(Some(end.revision), count, found.iter());
                details.insert("lease".into(), end.lease.to_string().into());
                let action = end
                    .revoked_by
                    .map_or("Lease/Expire", |_| "Lease/LeaseRevoke");
                log.record(
                    Kind::Writes,
                    (end.revoked_by.unwrap_or(&Principal::Anonymous), None),
                    action,
                    OK,
                    details,
                );
            }
        });
    }
}

/// Describes `count` writes, of which `writes` yields at least the first [`ITEMS_MAX`].
fn details<'a>(
    revision: Option<Revision>,
    count: usize,
    writes: impl Iterator<Item = &'a Writes>,
) -> Map<String, Value> {
    let mut details = Map::new();
    details.extend(revision.map(|revision| ("revision".to_owned(), revision.0.into())));
    if count > ITEMS_MAX {
        details.insert("more_writes".into(), (count - ITEMS_MAX).into());
    }
    details.insert(
        "writes".into(),
        writes.take(ITEMS_MAX).map(Writes::to_json).collect(),
    );
    details
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.record(ErrorCode::OutcomeUnknown.as_str(), None, None);
    }
}

impl Writes {
    fn of_txn(txn: &Txn) -> Writes {
        let of = |operation: &Operation| match operation {
            Operation::Put(put) => Writes::Put(put.key.clone()),
            Operation::Delete(delete) => Writes::Delete(delete.keys.clone()),
            Operation::Txn(txn) => Writes::of_txn(txn),
            Operation::Range(_) => Writes::None,
        };
        Writes::Txn(
            txn.then.iter().map(of).collect(),
            txn.otherwise.iter().map(of).collect(),
        )
    }

    /// Visits each operation that ran, with its reply. Without a reply, both branches count.
    fn visit<'a>(&'a self, reply: Option<&Reply>, on: &mut impl FnMut(&'a Writes, Option<&Reply>)) {
        match (self, reply) {
            (Writes::Txn(then, otherwise), Some(Reply::Txn { succeeded, replies })) => {
                let branch = if *succeeded { then } else { otherwise };
                for (writes, reply) in branch.iter().zip(replies) {
                    writes.visit(Some(reply), on);
                }
            }
            (Writes::Txn(then, otherwise), _) => {
                for writes in then.iter().chain(otherwise) {
                    writes.visit(None, on);
                }
            }
            (Writes::None | Writes::Put(_) | Writes::Delete(_), _) => on(self, reply),
        }
    }

    fn touches(&self, prefixes: Prefixes<'_>) -> bool {
        match self {
            Writes::Put(key) => prefixes.contain(key),
            Writes::Delete(keys) => prefixes.overlap(keys),
            Writes::None | Writes::Txn(..) => false,
        }
    }

    fn to_json(&self) -> Value {
        match self {
            Writes::Put(key) => json!({ "put": text(key) }),
            Writes::Delete(keys) => range("delete", keys),
            Writes::None | Writes::Txn(..) => Value::Null,
        }
    }
}
