//! Checks atomic changes against the committed log and an independent model.
//!
//! 1. An acknowledged write is in the log at its revision, and holds the function's result for the
//!    key's previous value. An update that was computed from an older value is a lost update.
//! 2. A change writes at most one revision, and a failed or unchanged one writes none.
//! 3. A response that wrote nothing is correct for a value that the key had during the request.
//!
//! Each change that wrote is then added to the history as the equivalent put. The other checkers
//! thereby verify its order, its metadata and its watch event, and report any revision that neither
//! a change nor another request explains.
//!
//! The log must be complete, and changed keys must have no lease. Two different requests must never
//! turn the same old value into the same new value; identical ones may.

mod model;

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::command::Put;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;

pub use self::model::{Effect, Function};
use crate::history::{self, Call, ClientId, History, Moment, Operation, OperationId};
use crate::violation::{Kind, Violations};
use crate::witness::Order;

/// A change request and its outcome.
#[derive(Clone, Debug)]
pub struct Change {
    /// The client that sent the request.
    pub client: ClientId,
    /// When the request was first sent.
    pub invoked: Moment,
    /// When the response arrived or the client stopped waiting.
    pub returned: Moment,
    /// The key.
    pub key: Bytes,
    /// The function.
    pub function: Function,
    /// The value that the response contains.
    pub query: Query,
    /// The outcome observed by the client.
    pub outcome: Outcome,
}

/// The value that a change returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// The value after the change.
    NewValue,
    /// The value before the change.
    OldValue,
    /// No value.
    Nothing,
}

/// The outcome of a change as observed by its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The function wrote a revision.
    Written {
        /// The revision.
        revision: Revision,
        /// The result of the query.
        result: Option<Bytes>,
    },
    /// The function succeeded and left the key as it was.
    Unchanged {
        /// The result of the query.
        result: Option<Bytes>,
    },
    /// The function failed for this reason.
    Failed(&'static str),
    /// The request was rejected before the function ran.
    Rejected,
    /// The change may or may not take effect.
    Unknown,
}

/// A write to a key. The value is `None` for a delete.
type Version = (Revision, Option<Bytes>);

/// Checks the changes, and adds an equivalent put to `history` for each one that wrote. Their
/// operation IDs follow those of the history, in the order of `changes`.
pub fn check(history: &mut History, changes: &[Change]) -> Violations {
    let mut versions: BTreeMap<Bytes, Vec<Version>> = BTreeMap::new();
    for entry in &history.log {
        for record in &entry.records {
            let key = versions.entry(record.key.clone()).or_default();
            key.push((entry.revision, record.value.clone()));
        }
    }
    let last_id = history.operations.iter().map(|operation| operation.id.0);
    let ids = (last_id.max().unwrap_or(0) + 1..).map(OperationId);
    let mut changes: Vec<(OperationId, &Change)> = ids.zip(changes).collect();
    changes.sort_by_key(|(_, change)| change.invoked);
    let mut checker = Checker {
        history,
        versions: &versions,
        violations: Violations::default(),
    };
    for (id, change) in &changes {
        checker.check_write(*id, change);
    }
    let operations = (0u32..).zip(&checker.history.operations);
    let completed = operations.filter_map(|(index, operation)| operation.response().map(|_| index));
    let order = Order::new(checker.history, completed);
    checker.explain_other_revisions(&changes, &order);
    for (id, change) in &changes {
        checker.check_read(*id, change, &order);
    }
    checker.violations
}

struct Checker<'a> {
    history: &'a mut History,
    /// The versions of each key, oldest first.
    versions: &'a BTreeMap<Bytes, Vec<Version>>,
    violations: Violations,
}

impl<'a> Checker<'a> {
    fn versions(&self, key: &Bytes) -> &'a [Version] {
        self.versions.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of a key as of a revision.
    fn value_at(&self, key: &Bytes, revision: Revision) -> Option<&'a [u8]> {
        let versions = self.versions(key);
        let count = versions.partition_point(|(written, _)| *written <= revision);
        versions[..count].last()?.1.as_deref()
    }

    /// Checks a change that was acknowledged as a write.
    fn check_write(&mut self, id: OperationId, change: &Change) {
        let Outcome::Written { revision, result } = &change.outcome else {
            return;
        };
        let revision = *revision;
        let versions = self.versions(&change.key);
        let found = versions.binary_search_by_key(&revision, |(written, _)| *written);
        let Some(new) = found.ok().and_then(|index| versions[index].1.as_ref()) else {
            let text = format!("did not write its revision {revision}");
            return self.report(Kind::LogMissing, id, change, &text);
        };
        let old = self.value_at(&change.key, Revision(revision.0 - 1));
        if !change.writes(old, new) {
            let old = old.map(String::from_utf8_lossy);
            let text = format!("wrote {new:?} over {old:?} at revision {revision}");
            self.report(Kind::WrongValue, id, change, &text);
        } else if change.query.select(old, Some(new)) != result.as_deref() {
            let text = format!("returned {result:?} for revision {revision}");
            self.report(Kind::WrongReply, id, change, &text);
        }
        let reply = Reply::Put { previous: None };
        let outcome = history::Outcome::Answered { revision, reply };
        self.add_put(id, change, new, outcome);
    }

    /// Attributes the revisions that no response claims. Among identical changes with an unknown
    /// outcome, the earliest one gets the earliest revision, which never contradicts real time if
    /// another assignment does not.
    fn explain_other_revisions(&mut self, changes: &[(OperationId, &Change)], order: &Order) {
        let mut by_key: BTreeMap<&Bytes, Vec<_>> = BTreeMap::new();
        for (id, change) in changes {
            let written = match change.outcome {
                Outcome::Written { revision, .. } => Some(revision),
                _ => None,
            };
            let candidates = by_key.entry(&change.key).or_default();
            candidates.push((*id, change, written));
        }
        for (key, mut candidates) in by_key {
            for (revision, new) in self.versions(key) {
                let is_claimed = candidates.iter().any(|(.., own)| *own == Some(*revision));
                let Some(new) = new.as_ref().filter(|_| !is_claimed) else {
                    continue;
                };
                let old = self.value_at(key, Revision(revision.0 - 1));
                let writers = candidates.iter_mut().filter(|(_, change, _)| {
                    order.before(change.invoked).revision < *revision && change.writes(old, new)
                });
                let writer = writers.min_by_key(|(_, change, written)| {
                    written.is_some() || change.outcome != Outcome::Unknown
                });
                match writer {
                    None => {}
                    Some((id, change, Some(written))) => {
                        let text = format!("wrote revisions {written} and {revision}");
                        self.report(Kind::AppliedTwice, *id, change, &text);
                    }
                    Some((id, change, written)) if change.outcome == Outcome::Unknown => {
                        *written = Some(*revision);
                        self.add_put(*id, change, new, history::Outcome::Unknown);
                    }
                    Some((id, change, None)) => {
                        let text = format!("ended as {:?} but wrote {revision}", change.outcome);
                        self.report(Kind::RefusedApplied, *id, change, &text);
                    }
                }
            }
        }
    }

    /// Checks a change whose function ran without writing.
    fn check_read(&mut self, id: OperationId, change: &Change, order: &Order) {
        let is_explained = |value: Option<&[u8]>| match &change.outcome {
            Outcome::Unchanged { result } => {
                change.function.apply(value) == Ok(None)
                    && change.query.select(value, value) == result.as_deref()
            }
            Outcome::Failed(reason) => change.function.apply(value) == Err(reason),
            Outcome::Written { .. } | Outcome::Rejected | Outcome::Unknown => true,
        };
        let first = order.before(change.invoked).revision;
        let end = order.upper_bound(change.returned);
        let later = self.versions(&change.key).iter();
        let mut later = later.filter(|(revision, _)| first < *revision && *revision < end);
        if !is_explained(self.value_at(&change.key, first))
            && !later.any(|(_, value)| is_explained(value.as_deref()))
        {
            let text = format!(
                "ended as {:?}, which fits no value from revision {first} until its response",
                change.outcome
            );
            self.report(Kind::NotLinearizable, id, change, &text);
        }
    }

    fn add_put(
        &mut self,
        id: OperationId,
        change: &Change,
        new: &Bytes,
        outcome: history::Outcome,
    ) {
        self.history.operations.push(Operation {
            id,
            client: change.client,
            invoked: change.invoked,
            returned: Some(change.returned),
            call: Call::Put(Put {
                key: change.key.clone(),
                value: new.clone(),
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }),
            outcome,
        });
    }

    fn report(&mut self, kind: Kind, id: OperationId, change: &Change, text: &str) {
        let Change { key, function, .. } = change;
        self.violations.push(kind, &[id], None, || {
            format!("change {id} ({function} on {key:?}) {text}")
        });
    }
}

impl Change {
    fn writes(&self, old: Option<&[u8]>, new: &Bytes) -> bool {
        matches!(self.function.apply(old), Ok(Some(value)) if value == new)
    }
}

impl Query {
    fn select<'v>(self, old: Option<&'v [u8]>, new: Option<&'v [u8]>) -> Option<&'v [u8]> {
        match self {
            Query::NewValue => new,
            Query::OldValue => old,
            Query::Nothing => None,
        }
    }
}
