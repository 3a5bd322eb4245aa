//! An in-memory reference model that defines the correct response and writes for each call.
//!
//! It is implemented independently of the state machine, because a checker cannot detect bugs that
//! it shares. `tests/checkers/model.rs` compares the two.
//!
//! Invariants:
//!
//! - A key's cells are sorted by revision. A tombstone has version 0.
//! - A call increments the revision by one if and only if it writes.
//! - `undo` exactly reverts the last call's writes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use hstore_core::command::{
    Compare, CompareTarget, Delete, Operation as TxnOp, Put, Relation, Txn,
};
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::{Range, RangeResult, SortTarget};
use hstore_core::record::{Meta, Record};

use crate::history::Call;

/// An in-memory MVCC store that retains every revision.
#[derive(Clone, Debug)]
pub struct Model {
    cells: BTreeMap<Bytes, Vec<Cell>>,
    revision: Revision,
    compacted: Revision,
    /// The keys written by the last call, in write order.
    written: Vec<Bytes>,
}

/// One revision of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) value: Bytes,
    pub(crate) meta: Meta,
}

/// Determines how transaction branches are selected.
#[derive(Clone, Copy)]
pub(crate) enum Branches<'a> {
    /// Evaluate the comparisons.
    Compared,
    /// Follow the branches in a recorded reply.
    Recorded(&'a Reply),
}

impl Model {
    /// Creates an empty store at revision `base`.
    pub fn new(base: Revision) -> Model {
        Model {
            cells: BTreeMap::new(),
            revision: base,
            compacted: Revision(0),
            written: Vec::new(),
        }
    }

    /// Returns the revision of the latest write.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Executes a call and returns its reply.
    pub fn run(&mut self, call: &Call) -> Result<Reply, ErrorCode> {
        self.run_with(call, Branches::Compared)
    }

    /// Executes a call, selecting transaction branches according to `branches`.
    pub(crate) fn run_with(
        &mut self,
        call: &Call,
        branches: Branches<'_>,
    ) -> Result<Reply, ErrorCode> {
        self.written.clear();
        let reply = match call {
            Call::Compact(compact) => self.compact(compact.revision),
            Call::Delete(delete) => Ok(self.delete(delete)),
            Call::Put(put) => self.check_put(put).map(|()| self.put(put)),
            Call::Range { range, .. } => self.read(range).map(Reply::Range),
            Call::Txn(txn) => {
                let plan = self.plan(txn, branches);
                self.check(&plan).map(|()| self.execute(&plan))
            }
        };
        if !self.written.is_empty() {
            self.revision = self.next_revision();
        }
        reply
    }

    /// Reverts the last call's writes.
    pub(crate) fn undo(&mut self) {
        if !self.written.is_empty() {
            self.revision = Revision(self.revision.0 - 1);
        }
        while let Some(key) = self.written.pop() {
            if let Some(cells) = self.cells.get_mut(&key) {
                cells.pop();
                if cells.is_empty() {
                    self.cells.remove(&key);
                }
            }
        }
    }

    /// Returns the keys written by the last call.
    pub(crate) fn written(&self) -> &[Bytes] {
        &self.written
    }

    /// Advances to `revision` without writing.
    pub(crate) fn skip_to(&mut self, revision: Revision) {
        self.written.clear();
        self.revision = self.revision.max(revision);
    }

    /// Applies a log entry's records as the next revision. A `None` value deletes the key.
    pub(crate) fn apply_records<'r>(
        &mut self,
        records: impl IntoIterator<Item = (&'r Bytes, Option<&'r Bytes>)>,
    ) {
        self.written.clear();
        for (key, value) in records {
            let Some(value) = value else {
                self.write(key, Bytes::new(), 0, 0, Revision(0));
                continue;
            };
            let current = self.get(key).map(|cell| cell.meta);
            let version = current.map_or(1, |meta| meta.version.saturating_add(1));
            let create = current.map_or(self.next_revision(), |meta| meta.create_revision);
            self.write(key, value.clone(), version, 0, create);
        }
        self.revision = self.next_revision();
    }

    /// Makes `cell` the key's latest cell, discarding any at or after its revision.
    pub(crate) fn set_latest(&mut self, key: &Bytes, cell: Cell) {
        let cells = self.cells.entry(key.clone()).or_default();
        while cells
            .last()
            .is_some_and(|last| last.meta.mod_revision >= cell.meta.mod_revision)
        {
            cells.pop();
        }
        cells.push(cell);
    }

    /// Returns the key's latest cell unless it is a tombstone.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Cell> {
        live(self.latest(key)?)
    }

    /// Returns the key's latest cell, even if it is a tombstone.
    pub(crate) fn latest(&self, key: &[u8]) -> Option<&Cell> {
        self.cells.get(key)?.last()
    }

    /// Returns every key in the range that was ever written.
    pub(crate) fn keys(&self, keys: &KeyRange) -> impl Iterator<Item = &Bytes> {
        self.chains(keys).map(|(key, _)| key)
    }

    fn next_revision(&self) -> Revision {
        Revision(self.revision.0.saturating_add(1))
    }

    fn compact(&mut self, revision: Revision) -> Result<Reply, ErrorCode> {
        if revision <= self.compacted {
            return Err(ErrorCode::Compacted);
        }
        if revision > self.revision {
            return Err(ErrorCode::FutureRevision);
        }
        self.compacted = revision;
        Ok(Reply::Compact)
    }

    fn delete(&mut self, delete: &Delete) -> Reply {
        let records: Vec<Record> = self.list(&delete.keys, self.next_revision());
        for record in &records {
            self.write(&record.key, Bytes::new(), 0, 0, Revision(0));
        }
        Reply::Delete {
            deleted: records.len() as u64,
            previous: if delete.prev_kv { records } else { Vec::new() },
        }
    }

    fn check_put(&self, put: &Put) -> Result<(), ErrorCode> {
        if (put.ignore_value || put.ignore_lease) && self.get(&put.key).is_none() {
            return Err(ErrorCode::KeyNotFound);
        }
        Ok(())
    }

    fn put(&mut self, put: &Put) -> Reply {
        let current = self.get(&put.key).cloned();
        let revision = self.next_revision();
        let mut value = put.value.clone();
        let mut lease = put.lease;
        let mut version = 1;
        let mut create = revision;
        if let Some(current) = &current {
            version = current.meta.version.saturating_add(1);
            create = current.meta.create_revision;
            if put.ignore_value {
                value = current.value.clone();
            }
            if put.ignore_lease {
                lease = current.meta.lease;
            }
        }
        self.write(&put.key, value, version, lease, create);
        let previous = current.filter(|_| put.prev_kv);
        Reply::Put {
            previous: previous.map(|cell| record(&put.key, &cell)),
        }
    }

    fn write(&mut self, key: &Bytes, value: Bytes, version: i64, lease: i64, create: Revision) {
        let meta = Meta {
            create_revision: create,
            mod_revision: self.next_revision(),
            sub: 0,
            version,
            lease,
        };
        let cell = Cell { value, meta };
        match self.cells.get_mut(key) {
            Some(cells) => cells.push(cell),
            None => {
                self.cells.insert(key.clone(), vec![cell]);
            }
        }
        self.written.push(key.clone());
    }

    /// Returns the lease whose attached keys are exactly `keys`. Its expiry or revocation would
    /// explain their deletion.
    pub(crate) fn lease_with_keys<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) -> Option<i64> {
        let keys: BTreeSet<&Bytes> = keys.collect();
        let lease_of = |cells: &[Cell]| cells.last().map_or(0, |cell| cell.meta.lease);
        let first = keys.first().and_then(|key| self.cells.get(*key));
        let lease = first.map_or(0, |cells| lease_of(cells));
        let attached = self
            .cells
            .iter()
            .filter(|(_, cells)| lease_of(cells) == lease);
        (lease != 0 && attached.map(|(key, _)| key).eq(keys)).then_some(lease)
    }

    /// Reads a range at its requested revision.
    pub fn read(&self, range: &Range) -> Result<RangeResult, ErrorCode> {
        Ok(self.read_at(range, self.read_revision(range)?))
    }

    fn read_revision(&self, range: &Range) -> Result<Revision, ErrorCode> {
        if range.revision <= Revision(0) {
            Ok(self.revision)
        } else if range.revision > self.revision {
            Err(ErrorCode::FutureRevision)
        } else if range.revision < self.compacted {
            Err(ErrorCode::Compacted)
        } else {
            Ok(range.revision)
        }
    }

    fn read_at(&self, range: &Range, at: Revision) -> RangeResult {
        if range.count_only {
            return RangeResult {
                count: self.visible(&range.keys, at).count() as u64,
                ..RangeResult::default()
            };
        }
        let limit = match range.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let in_order = range.sort.target == SortTarget::Key && !range.sort.descending;
        let mut count = 0;
        let mut matched = 0;
        let mut records: Vec<Record> = Vec::new();
        for (key, cell) in self.visible(&range.keys, at) {
            count += 1;
            if matches_filter(range, &cell.meta) {
                matched += 1;
                if !in_order || records.len() < limit {
                    records.push(record(key, cell));
                }
            }
        }
        if !in_order {
            // The sort is stable, so ties stay in key order in both directions.
            records.sort_by(|a, b| sort_order(range, a, b));
        }
        let more = matched > limit;
        records.truncate(limit);
        if range.keys_only {
            for record in &mut records {
                record.value = Bytes::new();
            }
        }
        RangeResult {
            records,
            more,
            count,
        }
    }

    fn list(&self, keys: &KeyRange, at: Revision) -> Vec<Record> {
        let visible = self.visible(keys, at);
        visible.map(|(key, cell)| record(key, cell)).collect()
    }

    fn visible(&self, keys: &KeyRange, at: Revision) -> impl Iterator<Item = (&Bytes, &Cell)> {
        self.chains(keys).filter_map(move |(key, cells)| {
            let index = match cells.last() {
                Some(last) if last.meta.mod_revision <= at => cells.len(),
                _ => cells.partition_point(|cell| cell.meta.mod_revision <= at),
            };
            let cell = cells[..index].last()?;
            Some((key, live(cell)?))
        })
    }

    fn chains(&self, keys: &KeyRange) -> impl Iterator<Item = (&Bytes, &Vec<Cell>)> {
        let (start, end) = match keys {
            KeyRange::One(key) => (Bound::Included(&key[..]), Bound::Included(&key[..])),
            KeyRange::Span { start, end } if start < end => {
                (Bound::Included(&start[..]), Bound::Excluded(&end[..]))
            }
            // `BTreeMap::range` panics if end < start, so use an empty range instead.
            KeyRange::Span { start, .. } => {
                (Bound::Included(&start[..]), Bound::Excluded(&start[..]))
            }
            KeyRange::From(start) => (Bound::Included(&start[..]), Bound::Unbounded),
        };
        self.cells.range::<[u8], _>((start, end))
    }
}

/// Transactions evaluate all comparisons, then validate all steps, then execute them.
impl Model {
    fn plan<'t>(&self, txn: &'t Txn, branches: Branches<'_>) -> TxnPlan<'t> {
        let (succeeded, recorded) = match branches {
            Branches::Recorded(Reply::Txn { succeeded, replies }) => (*succeeded, Some(replies)),
            Branches::Recorded(_) | Branches::Compared => {
                (txn.compare.iter().all(|compare| self.holds(compare)), None)
            }
        };
        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        let steps = branch.iter().enumerate().map(|(index, step)| match step {
            TxnOp::Delete(delete) => PlanStep::Delete(delete),
            TxnOp::Put(put) => PlanStep::Put(put),
            TxnOp::Range(range) => PlanStep::Range(range),
            TxnOp::Txn(txn) => {
                let recorded = recorded.and_then(|replies| replies.get(index));
                PlanStep::Txn(
                    self.plan(txn, recorded.map_or(Branches::Compared, Branches::Recorded)),
                )
            }
        });
        TxnPlan {
            succeeded,
            steps: steps.collect(),
        }
    }

    fn check(&self, plan: &TxnPlan<'_>) -> Result<(), ErrorCode> {
        plan.steps.iter().try_for_each(|step| match step {
            PlanStep::Delete(_) => Ok(()),
            PlanStep::Put(put) => self.check_put(put),
            PlanStep::Range(range) => self.read_revision(range).map(|_| ()),
            PlanStep::Txn(plan) => self.check(plan),
        })
    }

    fn execute(&mut self, plan: &TxnPlan<'_>) -> Reply {
        let mut replies = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            replies.push(match step {
                PlanStep::Delete(delete) => self.delete(delete),
                PlanStep::Put(put) => self.put(put),
                PlanStep::Range(range) => {
                    // Read at the next revision to see this transaction's own writes.
                    let at = match range.revision {
                        requested if requested > Revision(0) => requested,
                        _ => self.next_revision(),
                    };
                    Reply::Range(self.read_at(range, at))
                }
                PlanStep::Txn(plan) => self.execute(plan),
            });
        }
        Reply::Txn {
            succeeded: plan.succeeded,
            replies,
        }
    }

    /// Returns whether the comparison holds for every key in its range. If no key exists, metadata
    /// compares as zero and every value comparison fails.
    fn holds(&self, compare: &Compare) -> bool {
        let evaluate = |value: Option<&Bytes>, meta: &Meta| {
            let order = match &compare.target {
                CompareTarget::CreateRevision(n) => meta.create_revision.0.cmp(n),
                CompareTarget::Lease(n) => meta.lease.cmp(n),
                CompareTarget::ModRevision(n) => meta.mod_revision.0.cmp(n),
                CompareTarget::Value(target) => match value {
                    Some(value) => value.cmp(target),
                    None => return false,
                },
                CompareTarget::Version(n) => meta.version.cmp(n),
            };
            match compare.relation {
                Relation::Equal => order == Ordering::Equal,
                Relation::Greater => order == Ordering::Greater,
                Relation::Less => order == Ordering::Less,
                Relation::NotEqual => order != Ordering::Equal,
            }
        };
        let mut found = false;
        for (_, cell) in self.visible(&compare.keys, self.next_revision()) {
            found = true;
            if !evaluate(Some(&cell.value), &cell.meta) {
                return false;
            }
        }
        found || evaluate(None, &Meta::default())
    }
}

/// A transaction with its branches resolved.
struct TxnPlan<'t> {
    succeeded: bool,
    steps: Vec<PlanStep<'t>>,
}

enum PlanStep<'t> {
    Delete(&'t Delete),
    Put(&'t Put),
    Range(&'t Range),
    Txn(TxnPlan<'t>),
}

fn live(cell: &Cell) -> Option<&Cell> {
    Some(cell).filter(|cell| !cell.meta.is_tombstone())
}

fn record(key: &Bytes, cell: &Cell) -> Record {
    Record {
        key: key.clone(),
        value: cell.value.clone(),
        meta: cell.meta,
    }
}

fn matches_filter(range: &Range, meta: &Meta) -> bool {
    let filter = &range.filter;
    let within = |revision: Revision, min: Revision, max: Revision| {
        (min.0 == 0 || revision >= min) && (max.0 == 0 || revision <= max)
    };
    within(
        meta.mod_revision,
        filter.mod_revision_min,
        filter.mod_revision_max,
    ) && within(
        meta.create_revision,
        filter.create_revision_min,
        filter.create_revision_max,
    )
}

fn sort_order(range: &Range, a: &Record, b: &Record) -> Ordering {
    let order = match range.sort.target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.meta.version.cmp(&b.meta.version),
        SortTarget::CreateRevision => a.meta.create_revision.cmp(&b.meta.create_revision),
        SortTarget::ModRevision => a.meta.mod_revision.cmp(&b.meta.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    if range.sort.descending {
        order.reverse()
    } else {
        order
    }
}

/// Applies `edit` to every record in a reply, including those in nested replies.
pub fn edit_records(reply: &mut Reply, edit: &impl Fn(&mut Record)) {
    match reply {
        Reply::Delete { previous, .. } => previous.iter_mut().for_each(edit),
        Reply::Put { previous } => previous.iter_mut().for_each(edit),
        Reply::Range(result) => result.records.iter_mut().for_each(edit),
        Reply::Txn { replies, .. } => {
            for reply in replies {
                edit_records(reply, edit);
            }
        }
        _ => {}
    }
}
