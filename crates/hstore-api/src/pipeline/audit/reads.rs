//! Records who obtains a value under `audit-read-prefixes`.
//!
//! Invariants:
//! - A read is recorded before its response is sent, by the setting at that time.
//! - A request that may have been evaluated is recorded even if it fails or is canceled. Its error
//!   can depend on a value, and its result can be fetched later with its request ID. That retry
//!   may name any key, so only the first attempt tells which one was read.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::command::{CompareTarget, Delete, Operation, Put, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::{Range, SortTarget};
use hstore_core::record::Record;
use hstore_proto::mvccpb::KeyValue;
use hstore_proto::status;
use hstore_runtime::dynamic_settings::options::AUDIT_READ_PREFIXES;
use serde_json::{Map, Value, json};
use tonic::Status;

use super::fields::{range, text};
use super::files::Kind;
use super::prefixes::Prefixes;
use super::{CallAuditor, ITEMS_MAX, OK, is_denial};
use crate::methods::Reads;

/// A value in a response: its key, and the revision that wrote it.
pub(crate) struct Read<'a>(pub(crate) &'a Bytes, pub(crate) Revision);

impl<'a> Read<'a> {
    /// Returns `None` if there is no value, as in a deletion or a list of keys.
    pub(crate) fn of_record(record: &'a Record) -> Option<Read<'a>> {
        let read = Read(&record.key, record.meta.mod_revision);
        (!record.value.is_empty()).then_some(read)
    }

    /// Like [`Read::of_record`].
    pub(crate) fn of_pair(pair: &'a KeyValue) -> Option<Read<'a>> {
        let read = Read(&pair.key, Revision(pair.mod_revision));
        (!pair.value.is_empty()).then_some(read)
    }
}

/// The keys whose values a request needs, in any branch.
#[derive(Default)]
pub(crate) struct ReadKeys {
    /// Their values decide the result.
    examined: Vec<KeyRange>,
    /// The response would contain their values.
    requested: Vec<KeyRange>,
}

impl ReadKeys {
    pub(crate) fn requested(keys: KeyRange) -> ReadKeys {
        ReadKeys {
            examined: Vec::new(),
            requested: vec![keys],
        }
    }

    pub(super) fn examined(keys: KeyRange) -> ReadKeys {
        ReadKeys {
            examined: vec![keys],
            requested: Vec::new(),
        }
    }

    pub(crate) fn of_range(range: &Range) -> ReadKeys {
        if range.sort.target == SortTarget::Value {
            ReadKeys::examined(range.keys.clone())
        } else if range.keys_only || range.count_only {
            ReadKeys::default()
        } else {
            ReadKeys::requested(range.keys.clone())
        }
    }

    pub(super) fn of_put(put: &Put) -> ReadKeys {
        if put.prev_kv {
            ReadKeys::requested(KeyRange::One(put.key.clone()))
        } else {
            ReadKeys::default()
        }
    }

    pub(super) fn of_delete(delete: &Delete) -> ReadKeys {
        if delete.prev_kv {
            ReadKeys::requested(delete.keys.clone())
        } else {
            ReadKeys::default()
        }
    }

    pub(crate) fn of_txn(txn: &Txn) -> ReadKeys {
        let compares = txn.compare.iter();
        let compares = compares.filter(|it| matches!(it.target, CompareTarget::Value(_)));
        let mut all = ReadKeys::default();
        all.examined.extend(compares.map(|it| it.keys.clone()));
        for operation in txn.then.iter().chain(&txn.otherwise) {
            let keys = match operation {
                Operation::Delete(delete) => ReadKeys::of_delete(delete),
                Operation::Put(put) => ReadKeys::of_put(put),
                Operation::Range(range) => ReadKeys::of_range(range),
                Operation::Txn(nested) => ReadKeys::of_txn(nested),
            };
            all.examined.extend(keys.examined);
            all.requested.extend(keys.requested);
        }
        all
    }
}

/// A request that may be evaluated. If it is dropped, its result is recorded as unknown.
/// It is empty once it has been recorded, or if its call is not audited.
pub(crate) struct PendingRead(Option<Box<(CallAuditor, ReadKeys)>>);

impl PendingRead {
    pub(crate) fn begin(
        auditor: Option<&CallAuditor>,
        keys: impl FnOnce() -> ReadKeys,
    ) -> PendingRead {
        PendingRead(auditor.map(|auditor| Box::new((auditor.clone(), keys()))))
    }

    /// Records a success with the values that it has `returned`.
    pub(crate) fn succeeded<'a>(&mut self, returned: impl IntoIterator<Item = Read<'a>>) {
        if let Some(pending) = self.0.take() {
            let (auditor, keys) = &*pending;
            auditor.record_values(OK, returned, &keys.examined);
        }
    }

    /// Records a command that has run.
    pub(crate) fn replied(&mut self, reply: &Reply) {
        if matches!(reply, Reply::TooLarge) {
            self.failed_with(ErrorCode::AnswerUntold);
        } else if self.0.as_ref().is_some_and(|it| it.0.records_reads()) {
            let mut returned = Vec::new();
            collect_returned(reply, &mut returned);
            self.succeeded(returned);
        }
        self.0 = None;
    }

    /// Records a failure with all keys of the request.
    pub(crate) fn failed(&mut self, error: &Status) {
        if self.0.is_some() {
            self.failed_with(status::read(error).code);
        }
    }

    pub(super) fn failed_with(&mut self, code: ErrorCode) {
        // The permissions for all branches are checked before any value is read.
        let Some(pending) = self.0.take().filter(|_| !is_denial(code)) else {
            return;
        };
        let (auditor, mut keys) = *pending;
        keys.examined.append(&mut keys.requested);
        keys.examined.dedup();
        auditor.record_values(code.as_str(), [], &keys.examined);
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        self.failed_with(ErrorCode::OutcomeUnknown);
    }
}

fn collect_returned<'a>(reply: &'a Reply, found: &mut Vec<Read<'a>>) {
    let records = match reply {
        Reply::Delete { previous, .. } => &previous[..],
        Reply::Put { previous } => previous.as_slice(),
        Reply::Range(result) => &result.records,
        Reply::Txn { replies, .. } => {
            return replies.iter().for_each(|it| collect_returned(it, found));
        }
        _ => &[],
    };
    found.extend(records.iter().filter_map(Read::of_record));
}

impl CallAuditor {
    /// Records those values in a message of a stream that have an audited prefix.
    pub(crate) fn read<'a>(&self, returned: impl IntoIterator<Item = Read<'a>>) {
        self.record_values(OK, returned, &[]);
    }

    fn records_reads(&self) -> bool {
        let settings = self.0.0.settings.borrow();
        Prefixes::of(settings.options(), &AUDIT_READ_PREFIXES).is_some()
    }

    fn record_values<'a>(
        &self,
        result: &str,
        returned: impl IntoIterator<Item = Read<'a>>,
        examined: &[KeyRange],
    ) {
        self.record_reads(Reads::Values, result, |prefixes| {
            let mut listed = Vec::new();
            let mut more = None::<Remainder<'a>>;
            for Read(key, revision) in returned.into_iter().filter(|it| prefixes.contain(it.0)) {
                if listed.len() < ITEMS_MAX {
                    listed.push(json!({ "key": text(key), "mod_revision": revision.0 }));
                } else {
                    more.get_or_insert(Remainder::new(key)).add(key);
                }
            }
            let examined = examined.iter().filter(|keys| prefixes.overlap(keys));
            listed.extend(examined.map(|keys| range("examined", keys)));
            let more = more.map(|more| ("more_reads".to_owned(), more.to_json()));
            (listed, more.into_iter().collect())
        });
    }

    /// Records that the caller obtains the whole store.
    pub(crate) fn read_store(&self) {
        self.record_reads(Reads::Store, OK, |prefixes| {
            let prefixes = prefixes.disjoint().into_iter();
            let listed = prefixes.map(|prefix| json!({ "prefix": text(prefix) }));
            (listed.collect(), Map::new())
        });
    }

    /// Writes a record, if the method is of that `kind` and `describe` lists any reads.
    fn record_reads(
        &self,
        kind: Reads,
        result: &str,
        describe: impl FnOnce(Prefixes<'_>) -> (Vec<Value>, Map<String, Value>),
    ) {
        let (auditor, method, principal) = &*self.0;
        let options = Arc::clone(auditor.settings.borrow().options());
        let prefixes = Prefixes::of(&options, &AUDIT_READ_PREFIXES);
        let Some(prefixes) = prefixes.filter(|_| method.reads == kind) else {
            return;
        };
        let (listed, mut details) = describe(prefixes);
        if !listed.is_empty() {
            details.insert("reads".into(), listed.into());
            auditor.record(Kind::Reads, principal, method.path, result, details);
        }
    }
}

/// The keys that a record has no room for. Their bounds still tell whether a key may be among them.
struct Remainder<'a> {
    count: u64,
    first: &'a Bytes,
    last: &'a Bytes,
}

impl<'a> Remainder<'a> {
    fn new(key: &'a Bytes) -> Remainder<'a> {
        let count = 0;
        let first = key;
        let last = key;
        Remainder { count, first, last }
    }

    fn add(&mut self, key: &'a Bytes) {
        self.count += 1;
        self.first = self.first.min(key);
        self.last = self.last.max(key);
    }

    fn to_json(&self) -> Value {
        json!({ "count": self.count, "first": text(self.first), "last": text(self.last) })
    }
}
