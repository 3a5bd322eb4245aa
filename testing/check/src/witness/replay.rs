//! Replays all writes in revision order and verifies each response at its revision.
//!
//! Invariants:
//!
//! - The model passes through every revision once, in order.
//! - After an incorrect write, the replay continues from the log entry, or from the response if
//!   there is none, so that one bug does not cause follow-up violations.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;

use super::compare::{self, Difference};
use super::order::Order;
use super::unknown::{Content, SeenWrite, UnknownWrites, may_write};
use super::unlogged::Unlogged;
use super::{Findings, id_of};
use crate::display;
use crate::history::{Call, History, LogEntry, Operation, OperationId, Outcome};
use crate::model::{Branches, Model};
use crate::violation::Kind;

/// Maximum candidate writers examined when diagnosing an unexplained record.
const SUSPECTS_MAX: usize = 16;

pub(super) struct Replay<'h, 't> {
    pub(super) history: &'h History,
    pub(super) order: &'h Order,
    pub(super) unknown: UnknownWrites<'h>,
    pub(super) unlogged: Unlogged<'h>,
    pub(super) model: Model,
    pub(super) findings: &'t mut Findings,
    /// Successful writes and reads as (revision, operation index), sorted by revision.
    writes: Vec<(Revision, u32)>,
    reads: Vec<(Revision, u32)>,
    ids: IdIndex,
}

impl<'h, 't> Replay<'h, 't> {
    pub(super) fn new(
        history: &'h History,
        order: &'h Order,
        writes: Vec<(Revision, u32)>,
        reads: Vec<(Revision, u32)>,
        findings: &'t mut Findings,
    ) -> Replay<'h, 't> {
        let unknown = UnknownWrites::new(history, order);
        let unlogged = Unlogged::new(history, order, &writes, &unknown);
        Replay {
            history,
            order,
            unknown,
            unlogged,
            model: Model::new(Revision::EMPTY),
            findings,
            writes,
            reads,
            ids: IdIndex::new(history),
        }
    }

    pub(super) fn run(mut self) {
        let writes = std::mem::take(&mut self.writes);
        let reads = std::mem::take(&mut self.reads);
        let mut writes = &writes[..];
        let mut reads = &reads[..];
        let mut log = &self.history.log[..];
        loop {
            let heads = [
                writes.first().map(|(revision, _)| *revision),
                reads.first().map(|(revision, _)| *revision),
                log.first().map(|entry| entry.revision),
            ];
            let Some(at) = heads.into_iter().flatten().min() else {
                break;
            };
            let acked = take_revision(&mut writes, at);
            let entry = log.first().filter(|entry| entry.revision == at);
            log = &log[usize::from(entry.is_some())..];
            let is_written = entry.is_some() || !acked.is_empty();
            let through = if is_written { Revision(at.0 - 1) } else { at };
            self.close_gap(through);
            if is_written {
                self.write(at, acked, entry);
            }
            for (_, index) in take_revision(&mut reads, at) {
                self.read(*index);
            }
        }
        // The header of a historical read may report a revision that is not replayed yet.
        self.close_gap(self.order.newest().revision);
        self.findings.resolved = self.unknown.resolved.len() as u64;
    }

    /// Advances to `through`, across revisions that have neither an acknowledged write nor a log
    /// entry.
    fn close_gap(&mut self, through: Revision) {
        let mut at = self.model.revision().next();
        while at <= through {
            if self.is_logged(at) {
                self.missing_in_log(at, through);
                self.model.skip_to(through);
            } else {
                self.unlogged_write(at, through);
            }
            at = self.model.revision().next();
        }
    }

    /// Returns whether the log starts at or before revision `at`.
    fn is_logged(&self, at: Revision) -> bool {
        self.history
            .log
            .first()
            .is_some_and(|first| at >= first.revision)
    }

    fn missing_in_log(&mut self, from: Revision, through: Revision) {
        let observer = self
            .order
            .newest()
            .operation
            .map(|index| id_of(self.history, index));
        let involved: Vec<OperationId> = observer.into_iter().collect();
        self.report(Kind::LogMissing, &involved, from, || {
            format!("revisions {from} to {through} were observed but are missing from the log")
        });
    }

    fn write(&mut self, at: Revision, acked: &[(Revision, u32)], entry: Option<&'h LogEntry>) {
        if let [(_, first), (_, second), ..] = acked {
            let ids = [first, second].map(|index| id_of(self.history, *index));
            self.report(Kind::RevisionReused, &ids, at, || {
                format!(
                    "operations {} and {} both returned revision {at}",
                    ids[0], ids[1]
                )
            });
        }
        let logged_id = entry.and_then(|entry| entry.operation);
        let chosen = acked
            .iter()
            .map(|(_, index)| *index)
            .find(|index| logged_id.is_none_or(|id| id == id_of(self.history, *index)));
        match (chosen, entry) {
            (Some(index), _) => self.acked_write(at, index, entry),
            (None, Some(entry)) => {
                if let Some((_, index)) = acked.first() {
                    let id = id_of(self.history, *index);
                    self.report(Kind::LogDiffers, &[id], at, || {
                        let other = logged_id.map_or_else(String::new, |id| id.to_string());
                        format!(
                            "operation {id} returned revision {at}, but the log attributes it to \
                             operation {other}"
                        )
                    });
                }
                self.logged_write(entry);
            }
            (None, None) => {}
        }
    }

    /// Replays an acknowledged write and compares it with its log entry, if any.
    fn acked_write(&mut self, at: Revision, index: u32, entry: Option<&'h LogEntry>) {
        let history = self.history;
        let operation = &history.operations[index as usize];
        let id = operation.id;
        if entry.is_none() && self.is_logged(at) {
            self.report(Kind::LogMissing, &[id], at, || {
                format!("operation {id} returned revision {at}, which is missing from the log")
            });
        }
        let Some((_, actual)) = operation.response() else {
            return;
        };
        if self.is_uncertain(&operation.call) {
            self.findings.unchecked += 1;
            // The state is uncertain, so trust the response and ignore model errors.
            let _refusal = self
                .model
                .run_with(&operation.call, Branches::Recorded(actual))
                .is_err();
            self.learn_from_delete(&operation.call, at);
            self.model.skip_to(at);
            return;
        }
        let expected = self.model.run(&operation.call);
        self.compare(operation, at, expected, actual);
        if let Some(entry) = entry
            && !self.wrote(entry)
        {
            self.report(Kind::LogDiffers, &[id], at, || {
                format!("log revision {at} differs from the writes of operation {id}")
            });
            self.model.undo();
            self.model.apply_records(entry.pairs());
        }
        self.model.skip_to(at);
    }

    /// Replays a log entry that has no acknowledged write.
    fn logged_write(&mut self, entry: &'h LogEntry) {
        let at = entry.revision;
        if at <= self.history.base {
            self.model.apply_records(entry.pairs());
            return;
        }
        let explained = match entry.operation {
            Some(id) => self.attributed_write(entry, id),
            // The end of a lease has no operation. Its records are applied below.
            None if self.is_end_of_lease(entry) => false,
            None => self.unattributed_write(entry),
        };
        if !explained {
            self.model.apply_records(entry.pairs());
        }
        self.model.skip_to(at);
    }

    /// Returns whether the entry deletes exactly the keys of one lease that may have ended.
    fn is_end_of_lease(&self, entry: &LogEntry) -> bool {
        if entry.records.iter().any(|record| record.value.is_some()) {
            return false;
        }
        let keys = entry.records.iter().map(|record| &record.key);
        let Some(lease) = self.model.lease_with_keys(keys) else {
            return false;
        };
        let lifetime = self.history.leases.get(&lease);
        let seen = self.order.observed_at(entry.revision);
        let known = lifetime.zip(seen);
        known.is_none_or(|(lifetime, seen)| lifetime.may_be_over(seen))
    }

    /// Replays the operation that the entry refers to. Returns whether it was applied and matches
    /// the entry.
    fn attributed_write(&mut self, entry: &'h LogEntry, id: OperationId) -> bool {
        let at = entry.revision;
        let Some(index) = self.ids.find(id) else {
            self.report(Kind::Phantom, &[id], at, || {
                format!("log revision {at} refers to operation {id}, which was never invoked")
            });
            return false;
        };
        let operation = &self.history.operations[index as usize];
        match &operation.outcome {
            Outcome::Answered { revision, reply } => {
                let kind = if compare::wrote(reply) {
                    Kind::AppliedTwice
                } else {
                    Kind::LogDiffers
                };
                self.report(kind, &[id], at, || {
                    format!(
                        "operation {id} returned revision {revision} but is logged at revision \
                         {at}"
                    )
                });
                false
            }
            Outcome::Refused { code } => {
                self.report(Kind::RefusedApplied, &[id], at, || {
                    format!("operation {id} was rejected ({code}) but is logged at revision {at}")
                });
                false
            }
            Outcome::Unknown => {
                if let Some(first) = self.unknown.resolved.get(&index).copied() {
                    self.report(Kind::AppliedTwice, &[id], at, || {
                        format!("operation {id} is logged at both revisions {first} and {at}")
                    });
                    return false;
                }
                self.resolve(index, at);
                let applied = self.model.run(&operation.call).is_ok() && self.wrote(entry);
                if !applied {
                    self.model.undo();
                }
                if !applied && !self.has_ambiguity() {
                    self.report(Kind::LogDiffers, &[id], at, || {
                        format!("log revision {at} differs from the writes of operation {id}")
                    });
                }
                applied
            }
        }
    }

    /// Finds and replays an unknown write that produces the entry. Returns whether one was applied.
    fn unattributed_write(&mut self, entry: &'h LogEntry) -> bool {
        let at = entry.revision;
        let seen: Vec<SeenWrite> = entry.records.iter().map(SeenWrite::from).collect();
        let candidates = self.unknown.candidates(&seen, at);
        let exchangeable = self.unknown.exchangeable(&seen, at);
        let is_ambiguous =
            self.has_ambiguity() && !(candidates.is_empty() && exchangeable.is_empty());
        let feasible = self.dry_run(&candidates, |replay| replay.wrote(entry));
        let (mut writers, late): (Vec<u32>, Vec<u32>) = feasible
            .into_iter()
            .partition(|index| self.unknown.invoked_before(*index, at));
        writers.extend(self.dry_run(&exchangeable, |replay| replay.wrote(entry)));
        let index = match (self.unknown.assign(at, writers), late.first()) {
            (Some(index), _) => index,
            (None, _) if is_ambiguous => return false,
            (None, Some(index)) => {
                self.resolve(*index, at);
                *index
            }
            (None, None) => {
                self.report_unexplained(at, &seen, None);
                return false;
            }
        };
        let call = &self.history.operations[index as usize].call;
        self.model.run(call).is_ok()
    }

    /// Dry-runs each operation on the current state and returns those that succeed and satisfy
    /// `predicate`.
    pub(super) fn dry_run(
        &mut self,
        indexes: &[u32],
        predicate: impl Fn(&Self) -> bool,
    ) -> Vec<u32> {
        let mut feasible = Vec::new();
        for index in indexes {
            let call = &self.history.operations[*index as usize].call;
            if self.model.run(call).is_ok() && predicate(self) {
                feasible.push(*index);
            }
            self.model.undo();
        }
        feasible
    }

    /// Assigns an unknown write to revision `at`, and reports a violation if that precedes its
    /// invocation.
    pub(super) fn resolve(&mut self, index: u32, at: Revision) {
        self.unknown.resolve(index, at);
        let operation = &self.history.operations[index as usize];
        let newest = self.order.before(operation.invoked);
        if newest.revision >= at {
            let observer = newest.operation.map(|index| id_of(self.history, index));
            let involved: Vec<_> = [operation.id].into_iter().chain(observer).collect();
            self.report(Kind::AppliedBeforeInvoked, &involved, at, || {
                format!(
                    "operation {} was applied at revision {at}, but revision {} was observed \
                     before it was invoked",
                    operation.id, newest.revision
                )
            });
        }
    }

    /// Reports a revision that no operation explains, along with the most likely cause.
    pub(super) fn report_unexplained(
        &mut self,
        at: Revision,
        seen: &[SeenWrite],
        observer: Option<OperationId>,
    ) {
        if !self.findings.violations.has_capacity() {
            self.report(Kind::Phantom, &[], at, String::new);
            return;
        }
        let detail: Vec<String> = seen.iter().map(describe_write).collect();
        let detail = detail.join(", ");
        let source = observer.map_or("in the log".to_owned(), |observer| {
            format!("seen by operation {observer}")
        });
        let suspect = self.likely_writer(seen);
        let (kind, cause) = match suspect {
            None => (Kind::Phantom, "which no operation wrote".to_owned()),
            Some(id) => {
                let (kind, cause) = self.diagnose(id);
                (kind, format!("{cause} {id}"))
            }
        };
        let involved: Vec<OperationId> = suspect.into_iter().chain(observer).collect();
        self.report(kind, &involved, at, || {
            format!("revision {at} contains {detail} ({source}), {cause}")
        });
    }

    /// Returns an operation that could have written the records. Prefers a rejected one; one
    /// already assigned to another revision suggests a duplicate apply.
    fn likely_writer(&self, seen: &[SeenWrite]) -> Option<OperationId> {
        let operations = self.history.operations.iter();
        let could_write = |operation: &&Operation| {
            !seen.is_empty() && seen.iter().all(|seen| may_write(&operation.call, seen))
        };
        let suspects = operations.filter(could_write).take(SUSPECTS_MAX);
        let is_not_rejected =
            |suspect: &&Operation| !matches!(suspect.outcome, Outcome::Refused { .. });
        suspects
            .min_by_key(is_not_rejected)
            .map(|suspect| suspect.id)
    }

    fn diagnose(&self, id: OperationId) -> (Kind, &'static str) {
        let outcome = self.ids.find(id).map(|index| {
            (
                &self.history.operations[index as usize].outcome,
                self.unknown.resolved.contains_key(&index),
            )
        });
        match outcome {
            Some((Outcome::Refused { .. }, _)) => (
                Kind::RefusedApplied,
                "which was written by rejected operation",
            ),
            Some((Outcome::Answered { .. }, _) | (Outcome::Unknown, true)) => (
                Kind::AppliedTwice,
                "which appears to be a duplicate of operation",
            ),
            Some((Outcome::Unknown, false)) | None => (
                Kind::Phantom,
                "which in this state cannot result from operation",
            ),
        }
    }

    fn read(&mut self, index: u32) {
        let operation = &self.history.operations[index as usize];
        let Some((revision, actual)) = operation.response() else {
            return;
        };
        // Compaction changes no response, and the model cannot determine when it took effect.
        if matches!(operation.call, Call::Compact(_)) {
            return;
        }
        if self.is_uncertain(&operation.call) && !self.learn_from_read(operation, actual) {
            self.findings.unchecked += 1;
            return;
        }
        let expected = self.model.run(&operation.call);
        let wrote = !self.model.written().is_empty();
        self.compare(operation, revision, expected, actual);
        if wrote {
            // The operation should have written. That was just reported, so continue without the
            // write.
            self.model.undo();
        }
    }

    fn compare(
        &mut self,
        operation: &Operation,
        at: Revision,
        expected: Result<Reply, ErrorCode>,
        actual: &Reply,
    ) {
        let id = operation.id;
        let expected = match expected {
            Ok(expected) => expected,
            Err(code) => {
                self.report(Kind::WrongReply, &[id], at, || {
                    format!("operation {id} succeeded, expected error {code}")
                });
                return;
            }
        };
        let Some(Difference {
            kind,
            detail,
            actual,
        }) = compare::difference(&operation.call, &expected, actual)
        else {
            return;
        };
        let rejected = actual.and_then(|record| self.rejected_writer(&record.key, &record.value));
        let kind = if rejected.is_some() {
            Kind::RefusedApplied
        } else {
            kind
        };
        let involved: Vec<OperationId> = [id].into_iter().chain(rejected).collect();
        self.report(kind, &involved, at, || {
            let origin = rejected.map_or_else(String::new, |origin| {
                format!("; the value belongs to rejected operation {origin}")
            });
            format!("operation {id} at revision {at}: {detail}{origin}")
        });
    }

    /// Returns a rejected operation that could have written the record, if only rejected ones
    /// could.
    fn rejected_writer(&self, key: &Bytes, value: &Bytes) -> Option<OperationId> {
        if !self.findings.violations.has_capacity() {
            return None;
        }
        let seen = SeenWrite {
            key: key.clone(),
            content: Content::Value(value.clone()),
        };
        let operations = self.history.operations.iter();
        let mut writers = operations.filter(|operation| may_write(&operation.call, &seen));
        let first = writers.next()?;
        let is_rejected = |outcome| matches!(outcome, &Outcome::Refused { .. });
        let all_rejected =
            is_rejected(&first.outcome) && writers.all(|writer| is_rejected(&writer.outcome));
        all_rejected.then_some(first.id)
    }

    /// Returns whether the model's last call wrote exactly the entry's records.
    fn wrote(&self, entry: &LogEntry) -> bool {
        let mut logged: BTreeMap<&Bytes, Option<&Bytes>> = BTreeMap::new();
        for record in &entry.records {
            logged.insert(&record.key, record.value.as_ref());
        }
        let written = self.model.written();
        let mut matched: Vec<&Bytes> = Vec::with_capacity(written.len());
        for key in written {
            let Some(cell) = self.model.latest(key) else {
                return false;
            };
            let value = (!cell.meta.is_tombstone()).then_some(&cell.value);
            if logged.get(key) != Some(&value) {
                return false;
            }
            matched.push(key);
        }
        matched.sort_unstable();
        matched.dedup();
        matched.len() == logged.len()
    }

    pub(super) fn report(
        &mut self,
        kind: Kind,
        operations: &[OperationId],
        at: Revision,
        describe: impl FnOnce() -> String,
    ) {
        self.findings
            .violations
            .push(kind, operations, Some(at), describe);
    }
}

impl LogEntry {
    fn pairs(&self) -> impl Iterator<Item = (&Bytes, Option<&Bytes>)> {
        self.records
            .iter()
            .map(|record| (&record.key, record.value.as_ref()))
    }
}

fn describe_write(seen: &SeenWrite) -> String {
    let key = display::quoted(&seen.key);
    match &seen.content {
        Content::Presence => key,
        Content::Tombstone => format!("{key} deleted"),
        Content::Value(value) => format!("{key} = {}", display::quoted(value)),
    }
}

/// Removes and returns the leading elements with revision `at`.
fn take_revision<'l>(list: &mut &'l [(Revision, u32)], at: Revision) -> &'l [(Revision, u32)] {
    let end = list.iter().position(|(revision, _)| *revision != at);
    let (head, rest) = list.split_at(end.unwrap_or(list.len()));
    *list = rest;
    head
}

/// Maps operation IDs to indexes in the history.
struct IdIndex(Vec<(OperationId, u32)>);

impl IdIndex {
    fn new(history: &History) -> IdIndex {
        let ids = history.operations.iter().map(|operation| operation.id);
        let mut ids: Vec<(OperationId, u32)> = ids.zip(0u32..).collect();
        ids.sort_unstable();
        IdIndex(ids)
    }

    fn find(&self, id: OperationId) -> Option<u32> {
        let index = self.0.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(self.0[index].1)
    }
}
