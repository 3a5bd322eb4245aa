//! Records the writes that touch `audit-prefixes`.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Operation, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::options::Options;
use hstore_core::proposal::Command;
use hstore_core::reply::Reply;
use hstore_node::Node;
use hstore_runtime::dynamic_settings::options::{AUDIT_PREFIXES, OFF};
use serde_json::{Map, Value, json};

use super::fields::text;
use super::files::Kind;
use super::{AuditLog, Auditor, OK};
use crate::methods::Method;

/// Further writes of one transaction are only counted.
const WRITES_MAX: usize = 256;

/// Records the writes of one call under its caller, even those that the node makes to clean up.
#[derive(Clone, Debug)]
pub(crate) struct WriteAuditor(Box<(Arc<Auditor>, &'static Method, Principal)>);

/// A write that has been submitted. If it is dropped, its result is recorded as unknown.
pub(crate) struct PendingWrite {
    auditor: Arc<Auditor>,
    principal: Principal,
    action: &'static str,
    /// `None` once the write has been recorded.
    writes: Option<Writes>,
}

/// The writes of a command, without their values.
enum Writes {
    None,
    Put(Bytes),
    Delete(KeyRange),
    /// The operations of the two branches.
    Txn(Vec<Writes>, Vec<Writes>),
}

impl Auditor {
    /// Returns `None` if no writes are recorded.
    pub(crate) fn for_writes(
        self: &Arc<Auditor>,
        method: &'static Method,
        principal: &Principal,
    ) -> Option<WriteAuditor> {
        let settings = self.settings.borrow();
        let prefixes = settings.options().get(AUDIT_PREFIXES.name)?;
        (prefixes != OFF)
            .then(|| WriteAuditor(Box::new((Arc::clone(self), method, principal.clone()))))
    }
}

impl WriteAuditor {
    /// Starts to follow a command, if it writes keys.
    pub(crate) fn begin_command(self, command: &Command) -> Option<PendingWrite> {
        let writes = match command.without_options() {
            Command::Put(put) => Writes::Put(put.key.clone()),
            Command::Delete(delete) => Writes::Delete(delete.keys.clone()),
            Command::Txn(txn) => Writes::of_txn(txn),
            _ => return None,
        };
        Some(self.begin(writes))
    }

    /// Starts to follow a change of `key`.
    pub(crate) fn begin_change(self, key: Bytes) -> PendingWrite {
        self.begin(Writes::Put(key))
    }

    fn begin(self, writes: Writes) -> PendingWrite {
        let (auditor, method, principal) = *self.0;
        PendingWrite {
            auditor,
            principal,
            action: method.path,
            writes: Some(writes),
        }
    }
}

impl PendingWrite {
    /// Records an applied write. `reply` tells which branches of a transaction ran.
    pub(crate) fn applied(mut self, revision: Revision, reply: Option<&Reply>) {
        self.record(OK, Some(revision), reply);
    }

    /// Records a failed write, unless it cannot have been applied.
    pub(crate) fn failed(mut self, code: ErrorCode) {
        if code.definitely_not_applied() {
            self.writes = None;
        }
    }

    fn record(&mut self, result: &str, revision: Option<Revision>, reply: Option<&Reply>) {
        let Some(writes) = self.writes.take() else {
            return;
        };
        let options = Arc::clone(self.auditor.settings.borrow().options());
        let prefixes = audited_prefixes(&options);
        let mut found = Vec::new();
        writes.collect(&prefixes, reply, &mut found);
        if found.is_empty() {
            return;
        }
        let details = details(revision, found.len(), found.into_iter());
        self.auditor
            .record(Kind::Writes, &self.principal, self.action, result, details);
    }
}

impl AuditLog {
    /// Makes `node` record the keys that expired and revoked leases delete while it leads.
    pub(crate) fn record_lease_ends(self: &Arc<AuditLog>, node: &Node) {
        let log = Arc::downgrade(self);
        node.observe_lease_ends(move |store, end| {
            let (options, mut count, mut found) = (store.options(), 0, Vec::new());
            for prefix in audited_prefixes(&options) {
                let (all, first) =
                    store.lease_keys_under(end.lease, prefix, WRITES_MAX - found.len());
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
                    (end.revoked_by.unwrap_or(&Principal::Nobody), None),
                    action,
                    OK,
                    details,
                );
            }
        });
    }
}

/// Returns the prefixes in order, without those that another one covers.
fn audited_prefixes(options: &Options) -> Vec<&[u8]> {
    let setting = options
        .get(AUDIT_PREFIXES.name)
        .filter(|prefixes| *prefixes != OFF);
    let prefixes = setting.into_iter().flat_map(|prefixes| prefixes.split(','));
    let mut prefixes: Vec<_> = prefixes
        .map(|prefix| prefix.trim_end_matches('*').as_bytes())
        .collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}

/// Describes `count` writes, of which `writes` yields at least the first [`WRITES_MAX`].
fn details<'a>(
    revision: Option<Revision>,
    count: usize,
    writes: impl Iterator<Item = &'a Writes>,
) -> Map<String, Value> {
    let mut details = Map::new();
    details.extend(revision.map(|revision| ("revision".to_owned(), revision.0.into())));
    if count > WRITES_MAX {
        details.insert("more_writes".into(), (count - WRITES_MAX).into());
    }
    details.insert(
        "writes".into(),
        writes.take(WRITES_MAX).map(Writes::to_json).collect(),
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

    /// Finds the writes that touch `prefixes`. Without a reply, those of both branches count.
    fn collect<'a>(
        &'a self,
        prefixes: &[&[u8]],
        reply: Option<&Reply>,
        found: &mut Vec<&'a Writes>,
    ) {
        match (self, reply) {
            (Writes::Txn(then, otherwise), Some(Reply::Txn { succeeded, replies })) => {
                for (writes, reply) in if *succeeded { then } else { otherwise }
                    .iter()
                    .zip(replies)
                {
                    writes.collect(prefixes, Some(reply), found);
                }
            }
            (Writes::Txn(then, otherwise), _) => {
                for writes in then.iter().chain(otherwise) {
                    writes.collect(prefixes, None, found);
                }
            }
            _ => found.extend(
                prefixes
                    .iter()
                    .any(|prefix| self.touches(prefix))
                    .then_some(self),
            ),
        }
    }

    fn touches(&self, prefix: &[u8]) -> bool {
        let starts_in_time = |start: &Bytes| start.starts_with(prefix) || **start < *prefix;
        match self {
            Writes::Put(key) | Writes::Delete(KeyRange::One(key)) => key.starts_with(prefix),
            Writes::Delete(KeyRange::From(start)) => starts_in_time(start),
            Writes::Delete(KeyRange::Span { start, end }) => {
                starts_in_time(start) && **end > *prefix
            }
            Writes::None | Writes::Txn(..) => false,
        }
    }

    fn to_json(&self) -> Value {
        match self {
            Writes::Put(key) => json!({ "put": text(key) }),
            Writes::Delete(KeyRange::One(key)) => json!({ "delete": text(key) }),
            Writes::Delete(KeyRange::From(start)) => {
                json!({ "delete": text(start), "range_end": "\0" })
            }
            Writes::Delete(KeyRange::Span { start, end }) => {
                json!({ "delete": text(start), "range_end": text(end) })
            }
            Writes::None | Writes::Txn(..) => Value::Null,
        }
    }
}
