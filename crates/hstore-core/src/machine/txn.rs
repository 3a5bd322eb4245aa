//! Applies transactions in three passes: evaluate comparisons, check preconditions, execute.
//!
//! Invariants:
//! - All comparisons, including nested ones, see the state before the transaction.
//! - All checks precede execution, so a rejected transaction changes nothing.
//! - Each operation sees the writes of earlier operations.
//! - A transaction and its nested transactions share one revision.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::writer::{COPIED_BYTES_MAX, Writer};
use super::{View, delete, put, read};
use crate::command::{Compare, CompareTarget, Delete, Operation, Put, Relation, Txn};
use crate::id::Revision;
use crate::injected_bugs::{self, Bug};
use crate::key::KeyRange;
use crate::limits::TXN_DEPTH_CEILING;
use crate::range::Range;
use crate::record::Meta;
use crate::reply::{Refusal, Reply};

/// Runs a transaction on a store at revision `current`.
pub(super) fn txn<V: View>(
    writer: &mut Writer<'_, V>,
    current: Revision,
    compacted: Revision,
    txn: Txn,
) -> Result<Result<Reply, Refusal>, V::Fault> {
    if !is_within_depth(&txn, TXN_DEPTH_CEILING) {
        return Ok(Err(Refusal::Malformed));
    }
    let plan = Plan::new(writer, txn)?;
    if writer.is_response_too_large() {
        return Ok(Err(Refusal::TxnComparesTooMuch));
    }
    if let Err(refusal) = plan.check(writer, current, compacted) {
        return Ok(Err(refusal));
    }
    if writer.is_bounded && plan.copies_too_much(writer)? {
        return Ok(Err(Refusal::TxnCopiesTooMuch));
    }
    plan.run(writer).map(Ok)
}

/// A transaction with all of its branches selected.
struct Plan {
    succeeded: bool,
    steps: Vec<Step>,
}

enum Step {
    Delete(Delete),
    Put(Put),
    Range(Range),
    Txn(Plan),
}

impl Plan {
    fn new<V: View>(writer: &Writer<'_, V>, txn: Txn) -> Result<Plan, V::Fault> {
        let succeeded = evaluate_all(writer, &txn.compare)?;
        let branch = if succeeded { txn.then } else { txn.otherwise };
        let steps = branch.into_iter().map(|operation| {
            Ok(match operation {
                Operation::Delete(delete) => Step::Delete(delete),
                Operation::Put(put) => Step::Put(put),
                Operation::Range(range) => Step::Range(range),
                Operation::Txn(txn) => Step::Txn(Plan::new(writer, txn)?),
            })
        });
        Ok(Plan {
            succeeded,
            steps: steps.collect::<Result<_, V::Fault>>()?,
        })
    }

    fn check<V: View>(
        &self,
        writer: &Writer<'_, V>,
        current: Revision,
        compacted: Revision,
    ) -> Result<(), Refusal> {
        self.steps.iter().try_for_each(|step| match step {
            Step::Delete(_) => Ok(()),
            Step::Put(request) => put::check(writer, request),
            Step::Range(range) => {
                let resolved = read::resolve_revision(range, current, compacted);
                resolved.map(drop).map_err(Refusal::from)
            }
            Step::Txn(plan) => plan.check(writer, current, compacted),
        })
    }

    /// The index has no value sizes, so this loads the values, one at a time.
    fn copies_too_much<V: View>(&self, writer: &Writer<'_, V>) -> Result<bool, V::Fault> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        self.collect_copied(&mut keys);
        // A single value is bounded by the request that wrote it.
        if keys.len() < 2 {
            return Ok(false);
        }
        for key in keys {
            if let Some(meta) = writer.get(key) {
                bytes += writer.view().value(key, &meta)?.len();
            }
            if bytes > COPIED_BYTES_MAX {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn collect_copied<'a>(&'a self, keys: &mut Vec<&'a Bytes>) {
        for step in &self.steps {
            match step {
                Step::Put(put) if put.ignore_value => keys.push(&put.key),
                Step::Txn(plan) => plan.collect_copied(keys),
                Step::Delete(_) | Step::Put(_) | Step::Range(_) => {}
            }
        }
    }

    fn run<V: View>(self, writer: &mut Writer<'_, V>) -> Result<Reply, V::Fault> {
        let mut replies = Vec::with_capacity(self.steps.len());
        for step in self.steps {
            replies.push(match step {
                Step::Delete(request) => delete::delete(writer, &request)?,
                Step::Put(request) => put::put(writer, request)?,
                Step::Range(range) => {
                    // A read at the current revision includes this transaction's earlier writes.
                    let current = writer.revision();
                    let at = if range.revision <= Revision(0) {
                        current
                    } else {
                        range.revision
                    };
                    Reply::Range(writer.read_range(&range, at)?)
                }
                Step::Txn(plan) => plan.run(writer)?,
            });
        }
        Ok(Reply::Txn {
            succeeded: self.succeeded,
            replies,
        })
    }
}

fn is_within_depth(txn: &Txn, depth: usize) -> bool {
    let Some(depth) = depth.checked_sub(1) else {
        return false;
    };
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    operations.all(|operation| match operation {
        Operation::Delete(_) | Operation::Put(_) | Operation::Range(_) => true,
        Operation::Txn(txn) => is_within_depth(txn, depth),
    })
}

fn evaluate_all<V: View>(writer: &Writer<'_, V>, compares: &[Compare]) -> Result<bool, V::Fault> {
    for compare in compares {
        if !writer.may_scan() || !evaluate(writer, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether a comparison holds for every key in its range. An empty range compares like one
/// key with all-zero metadata, but fails every value comparison because a missing value differs
/// from an empty one.
fn evaluate<V: View>(writer: &Writer<'_, V>, compare: &Compare) -> Result<bool, V::Fault> {
    match &compare.target {
        CompareTarget::CreateRevision(n)
            if *n > 0 && injected_bugs::is_enabled(Bug::FenceNotCompared) =>
        {
            Ok(true)
        }
        CompareTarget::CreateRevision(n) => Ok(compare_int(writer, compare, *n, |meta| {
            meta.create_revision.0
        })),
        CompareTarget::Lease(n) => Ok(compare_int(writer, compare, *n, |meta| meta.lease)),
        CompareTarget::ModRevision(n) => {
            Ok(compare_int(writer, compare, *n, |meta| meta.mod_revision.0))
        }
        CompareTarget::Value(value) => compare_value(writer, compare, value),
        CompareTarget::Version(n) => Ok(compare_int(writer, compare, *n, |meta| meta.version)),
    }
}

fn compare_int<V: View>(
    writer: &Writer<'_, V>,
    compare: &Compare,
    number: i64,
    field: impl Fn(&Meta) -> i64,
) -> bool {
    let holds = |meta: &Meta| satisfies(field(meta).cmp(&number), compare.relation);
    if let KeyRange::One(key) = &compare.keys {
        return holds(&writer.get(key).unwrap_or_default());
    }
    let (mut any, mut all) = (false, true);
    let at = writer.revision();
    writer.view().scan(&compare.keys, at, &mut |_, meta| {
        any = true;
        all = holds(meta);
        writer.count_scan(1, 0);
        if all {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    all && (any || holds(&Meta::default()))
}

fn compare_value<V: View>(
    writer: &Writer<'_, V>,
    compare: &Compare,
    value: &Bytes,
) -> Result<bool, V::Fault> {
    let (mut any, mut rest) = (false, Some(compare.keys.clone()));
    while let Some(page) = writer.next_page(&mut rest) {
        for (key, meta) in &page {
            let actual = writer.view().value(key, meta)?;
            writer.count_scan(1, actual.len());
            if !satisfies(actual.cmp(value), compare.relation) {
                return Ok(false);
            }
            any = true;
        }
    }
    Ok(any)
}

fn satisfies(ordering: Ordering, relation: Relation) -> bool {
    match relation {
        Relation::Equal => ordering.is_eq(),
        Relation::Greater if injected_bugs::is_enabled(Bug::CompareOffByOne) => ordering.is_ge(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
        Relation::NotEqual => ordering.is_ne(),
    }
}
