//! Attributes unacknowledged revisions to unknown writes when no log is available.
//!
//! Such a revision must come from a write with an unknown outcome. Often a read identifies the
//! write by observing its record, or there is only one candidate. Otherwise the revision is
//! ambiguous, and every key that a candidate may have touched is uncertain until a response reveals
//! it.
//!
//! Invariants:
//!
//! - An uncertain key never causes a violation.
//! - A write is assigned to a revision only if it is the sole candidate, or all candidates are
//!   identical.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_core::command::Delete;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::record::{Meta, Record};

use super::compare;
use super::order::Order;
use super::replay::Replay;
use super::unknown::{Content, SeenWrite, UnknownWrites};
use crate::history::{Call, History, Operation, Part};
use crate::model::Cell;
use crate::violation::Kind;

/// Maximum number of candidates to dry-run for an unobserved revision.
const DRY_RUNS_MAX: usize = 16;

/// Tracks revisions that are neither acknowledged nor logged.
#[derive(Default)]
pub(super) struct Unlogged<'h> {
    /// The records observed for each such revision, one per key, and the first operation to observe
    /// any.
    observed: BTreeMap<Revision, (Vec<SeenWrite>, &'h Operation)>,
    /// The unknown writes, sorted by the highest revision observed before their invocation.
    waiting: Vec<(Revision, u32)>,
    /// The length of the prefix of `waiting` that may have been applied by the current revision.
    admitted: usize,
    /// The admitted writes. Resolved ones are removed lazily.
    pending: Vec<u32>,
    /// Writes identified by an observed record, by revision.
    identified: BTreeMap<Revision, u32>,
    reserved: BTreeSet<u32>,
    /// The latest revision whose writer cannot be determined.
    ambiguous: Option<Revision>,
    /// The number of ambiguous revisions that were never observed.
    unassigned: usize,
    /// The revision at which each uncertain key became known again.
    known_since: BTreeMap<Bytes, Revision>,
}

impl<'h> Unlogged<'h> {
    pub(super) fn new(
        history: &'h History,
        order: &Order,
        writes: &[(Revision, u32)],
        unknown: &UnknownWrites<'h>,
    ) -> Unlogged<'h> {
        let mut waiting: Vec<(Revision, u32)> = unknown
            .after
            .iter()
            .map(|(index, after)| (*after, *index))
            .collect();
        waiting.sort_unstable();
        let mut unlogged = Unlogged {
            waiting,
            ..Unlogged::default()
        };
        let log_from = history.log.first().map(|entry| entry.revision);
        let log_is_complete = log_from.is_some_and(|from| from <= Revision(2));
        let distinct = writes.chunk_by(|a, b| a.0 == b.0).count() as i64;
        if !log_is_complete && distinct < order.newest().revision.0 - Revision::EMPTY.0 {
            let is_attributed = |revision: Revision| {
                log_from.is_some_and(|from| revision >= from)
                    || writes
                        .binary_search_by_key(&revision, |(at, _)| *at)
                        .is_ok()
            };
            unlogged.collect_observed(history, is_attributed);
            unlogged.identify_writers(unknown);
        }
        unlogged
    }

    /// Collects the records in responses that belong to unattributed revisions.
    fn collect_observed(&mut self, history: &'h History, is_attributed: impl Fn(Revision) -> bool) {
        for operation in &history.operations {
            let Some((_, reply)) = operation.response() else {
                continue;
            };
            let hides_values = hides_values(&operation.call);
            compare::visit_records(reply, &mut |record| {
                let at = record.meta.mod_revision;
                if at <= Revision::EMPTY || is_attributed(at) {
                    return;
                }
                let (seen, _) = self
                    .observed
                    .entry(at)
                    .or_insert_with(|| (Vec::new(), operation));
                let content = if hides_values && record.value.is_empty() {
                    Content::Presence
                } else {
                    Content::Value(record.value.clone())
                };
                match seen.iter_mut().find(|seen| seen.key == record.key) {
                    Some(seen) if seen.content == Content::Presence => seen.content = content,
                    Some(_) => {}
                    None => seen.push(SeenWrite {
                        key: record.key.clone(),
                        content,
                    }),
                }
            });
        }
    }

    /// Identifies writers from observed records alone, where there is one candidate or the
    /// candidates differ only in timing.
    fn identify_writers(&mut self, unknown: &UnknownWrites<'_>) {
        let mut taken: BTreeSet<u32> = BTreeSet::new();
        for (at, (seen, _)) in &self.observed {
            let mut candidates = unknown.candidates(seen, *at);
            candidates
                .retain(|index| !taken.contains(index) && unknown.invoked_before(*index, *at));
            let identical = seen.iter().all(|seen| seen.content != Content::Presence)
                && candidates.iter().all(|index| unknown.is_plain_put(*index));
            // Take the latest identical write, because earlier ones fit more revisions.
            if let Some(last) = candidates.last()
                && (identical || candidates.len() == 1)
            {
                taken.insert(*last);
                self.identified.insert(*at, *last);
            }
        }
        self.waiting.retain(|(_, index)| !taken.contains(index));
        self.reserved = taken;
    }
}

impl Replay<'_, '_> {
    /// Replays a revision that is neither acknowledged nor logged.
    pub(super) fn unlogged_write(&mut self, at: Revision, through: Revision) {
        match self.unlogged.observed.remove(&at) {
            Some((seen, observer)) => self.seen_write(at, &seen, observer),
            None => self.unseen_write(at, through),
        }
        self.model.skip_to(at);
    }

    fn seen_write(&mut self, at: Revision, seen: &[SeenWrite], observer: &Operation) {
        let identified = self.unlogged.identified.remove(&at);
        let candidates = identified.map_or_else(
            || {
                let mut candidates = self.unknown.candidates(seen, at);
                candidates.retain(|index| !self.unlogged.reserved.contains(index));
                candidates
            },
            |index| vec![index],
        );
        let feasible = self.dry_run(&candidates, |replay| replay.wrote_all(seen));
        let (in_time, late): (Vec<u32>, Vec<u32>) = feasible
            .into_iter()
            .partition(|index| self.unknown.invoked_before(*index, at));
        // An uncertain state cannot rule out state-dependent candidates.
        let is_certain = !self.has_ambiguity()
            || candidates
                .iter()
                .all(|index| self.unknown.is_plain_put(*index));
        if let ([index], true) = (&in_time[..], is_certain) {
            let index = *index;
            self.resolve(index, at);
            let call = &self.history.operations[index as usize].call;
            let _refusal = self.model.run(call).is_err();
            return;
        }
        self.apply_seen(seen);
        if !in_time.is_empty() || (self.has_ambiguity() && !candidates.is_empty()) {
            // Several writes fit, or the state needed to decide is itself uncertain.
            self.unlogged.ambiguous = Some(at);
        } else if let Some(index) = late.first() {
            self.resolve(*index, at);
        } else {
            self.report_unexplained(at, seen, Some(observer.id));
        }
    }

    /// Returns whether the model's last call wrote all of `seen`.
    fn wrote_all(&self, seen: &[SeenWrite]) -> bool {
        seen.iter().all(|seen| {
            let cell = self.model.latest(&seen.key);
            self.model.written().contains(&seen.key)
                && cell.is_some_and(|cell| match &seen.content {
                    Content::Value(value) => cell.value == *value,
                    Content::Tombstone | Content::Presence => true,
                })
        })
    }

    /// Applies the observed records without attributing them to an operation.
    fn apply_seen(&mut self, seen: &[SeenWrite]) {
        let empty = Bytes::new();
        let pairs = seen.iter().map(|seen| match &seen.content {
            Content::Value(value) => (&seen.key, Some(value)),
            Content::Tombstone => (&seen.key, None),
            Content::Presence => (&seen.key, Some(&empty)),
        });
        self.model.apply_records(pairs);
    }

    fn unseen_write(&mut self, at: Revision, through: Revision) {
        self.admit_writes(at);
        if self.unlogged.pending.len() <= self.unlogged.unassigned {
            let next = self.unlogged.observed.range(at..=through).next();
            let end = next.map_or(through, |(seen, _)| Revision(seen.0 - 1));
            self.report(Kind::RevisionSkipped, &[], at, || {
                format!("no acknowledged or unknown write accounts for revisions {at} to {end}")
            });
            self.model.skip_to(end);
            return;
        }
        if self.unlogged.ambiguous.is_none() && self.unlogged.pending.len() <= DRY_RUNS_MAX {
            let pending = self.unlogged.pending.clone();
            let feasible = self.dry_run(&pending, |replay| !replay.model.written().is_empty());
            match feasible[..] {
                [] => {
                    self.report(Kind::RevisionSkipped, &[], at, || {
                        format!("no acknowledged or unknown write accounts for revision {at}")
                    });
                    return;
                }
                [index] => {
                    self.resolve(index, at);
                    let call = &self.history.operations[index as usize].call;
                    let _refusal = self.model.run(call).is_err();
                    return;
                }
                _ => {}
            }
        }
        self.unlogged.ambiguous = Some(at);
        self.unlogged.unassigned += 1;
    }

    /// Updates `pending` to the unresolved writes that may have produced revision `at`.
    fn admit_writes(&mut self, at: Revision) {
        let unlogged = &mut self.unlogged;
        while let Some((after, index)) = unlogged.waiting.get(unlogged.admitted)
            && *after < at
        {
            unlogged.pending.push(*index);
            unlogged.admitted += 1;
        }
        unlogged
            .pending
            .retain(|index| !self.unknown.resolved.contains_key(index));
    }

    /// Returns whether the call touches an uncertain key.
    pub(super) fn is_uncertain(&self, call: &Call) -> bool {
        if !self.has_ambiguity() {
            return false;
        }
        let mut is_uncertain = false;
        let is_txn = matches!(call, Call::Txn(_));
        call.visit(&mut |part| {
            is_uncertain |= match part {
                Part::Compare(compare) => self.any_uncertain(&compare.keys),
                Part::Delete(delete) => self.any_uncertain(&delete.keys),
                Part::Put(put) => self.is_uncertain_key(&put.key),
                // The keys of a nested historical read may have been uncertain at its revision.
                Part::Range(range) if is_txn && range.revision > Revision(0) => true,
                Part::Range(range) => self.any_uncertain(&range.keys),
            };
        });
        is_uncertain
    }

    fn any_uncertain(&self, keys: &KeyRange) -> bool {
        self.uncertain_keys(keys).next().is_some()
    }

    /// Returns whether any revision so far is ambiguous.
    pub(super) fn has_ambiguity(&self) -> bool {
        self.unlogged.ambiguous.is_some()
    }

    fn uncertain_keys<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a Bytes> {
        let known = self.model.keys(keys).chain(self.unknown.keys(keys));
        known.filter(|key| self.is_uncertain_key(key))
    }

    fn is_uncertain_key(&self, key: &Bytes) -> bool {
        let Some(ambiguous) = self.unlogged.ambiguous else {
            return false;
        };
        let is_known = self
            .unlogged
            .known_since
            .get(key)
            .is_some_and(|since| *since >= ambiguous);
        !is_known && self.unknown.may_have_touched(key, ambiguous)
    }

    /// Updates uncertain keys from a read, where its result is plausible. Returns `false` if the
    /// read does not reveal all of them and so cannot be verified.
    pub(super) fn learn_from_read(&mut self, operation: &Operation, reply: &Reply) -> bool {
        let (Call::Range { range, .. }, Reply::Range(result)) = (&operation.call, reply) else {
            return false;
        };
        let plain = range.limit == 0
            && !range.count_only
            && !range.keys_only
            && range.filter == hstore_core::range::Filter::default();
        if !plain {
            return false;
        }
        let at = self.model.revision();
        let uncertain: Vec<Bytes> = self.uncertain_keys(&range.keys).cloned().collect();
        for key in uncertain {
            let observed = result.records.iter().find(|record| record.key == key);
            if let Some(cell) = self.infer_cell(&key, observed) {
                self.model.set_latest(&key, cell);
            }
            self.unlogged.known_since.insert(key, at);
        }
        true
    }

    /// Returns the cell that a read implies for an uncertain key, or `None` to leave the model
    /// unchanged.
    fn infer_cell(&self, key: &Bytes, observed: Option<&Record>) -> Option<Cell> {
        let ambiguous = self.unlogged.ambiguous?;
        let cell = self.model.latest(key)?;
        match observed {
            // An ambiguous revision may have deleted the key, unless it was written afterwards.
            None if cell.meta.mod_revision < ambiguous => Some(Cell {
                value: Bytes::new(),
                meta: Meta {
                    mod_revision: ambiguous,
                    ..Meta::default()
                },
            }),
            // The version and create revision depend on ambiguous writes. The rest must match.
            Some(record)
                if record.meta.mod_revision == cell.meta.mod_revision
                    && record.value == cell.value
                    && !cell.meta.is_tombstone() =>
            {
                Some(Cell {
                    value: record.value.clone(),
                    meta: record.meta,
                })
            }
            _ => None,
        }
    }

    /// Marks the keys of a delete as known, since none of them exists afterwards.
    pub(super) fn learn_from_delete(&mut self, call: &Call, at: Revision) {
        let Call::Delete(Delete { keys, .. }) = call else {
            return;
        };
        let uncertain: Vec<Bytes> = self.uncertain_keys(keys).cloned().collect();
        for key in uncertain {
            self.unlogged.known_since.insert(key, at);
        }
    }
}

fn hides_values(call: &Call) -> bool {
    let mut hides = false;
    call.visit(&mut |part| hides |= matches!(part, Part::Range(range) if range.keys_only));
    hides
}
