//! Evaluates the comparisons of a transaction.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::View;
use super::writer::Writer;
use crate::command::{Compare, CompareTarget, Relation};
use crate::id::Revision;
use crate::injected_bugs::Bug;
use crate::key::KeyRange;
use crate::prepared::Verified;
use crate::record::Meta;

impl Compare {
    /// Returns whether the comparison examines values.
    pub fn needs_value(&self) -> bool {
        matches!(self.target, CompareTarget::Value(_))
    }

    /// Returns whether one record satisfies the comparison.
    pub fn holds_for(&self, meta: &Meta, value: &[u8]) -> bool {
        let ordering = match &self.target {
            CompareTarget::CreateRevision(n) if *n > 0 && Bug::FenceNotCompared.is_enabled() => {
                return true;
            }
            CompareTarget::CreateRevision(n) => meta.create_revision.0.cmp(n),
            CompareTarget::Lease(n) => meta.lease.cmp(n),
            CompareTarget::ModRevision(n) => meta.mod_revision.0.cmp(n),
            CompareTarget::Value(expected) => value.cmp(expected),
            CompareTarget::Version(n) => meta.version.cmp(n),
        };
        satisfies(ordering, self.relation)
    }
}

pub(super) fn evaluate_all<V: View>(
    writer: &Writer<'_, V>,
    compares: &[Compare],
) -> Result<bool, V::Fault> {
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
    let holds_if_empty = || !compare.needs_value() && compare.holds_for(&Meta::default(), &[]);
    if let KeyRange::One(key) = &compare.keys {
        return match writer.get(key) {
            None => Ok(holds_if_empty()),
            Some(meta) if compare.needs_value() => check(writer, compare, key, &meta),
            Some(meta) => Ok(compare.holds_for(&meta, &[])),
        };
    }
    if first_key(writer, &compare.keys).is_none() {
        return Ok(holds_if_empty());
    }
    Ok(first_violation(writer, compare, compare.keys.clone(), Revision(0))?.is_none())
}

/// Replaces the range of `compare` with one that gives the same result and omits the keys that were
/// `verified` at `revision`.
pub(super) fn narrow<V: View>(
    writer: &Writer<'_, V>,
    compare: &mut Compare,
    verified: Verified,
    revision: Revision,
) -> Result<(), V::Fault> {
    let (known, rest) = match verified {
        Verified::All => (compare.keys.clone(), None),
        Verified::Below(end) if compare.keys.contains(&end) => {
            let rest = compare.keys.starting_at(end.clone());
            let start = compare.keys.start().clone();
            (KeyRange::Span { start, end }, Some(rest))
        }
        Verified::Below(_) => return Ok(()),
    };
    if let Some(key) = first_violation(writer, compare, known, revision)? {
        compare.keys = KeyRange::One(key);
    } else if let Some(rest) = rest.filter(|rest| first_key(writer, rest).is_some()) {
        compare.keys = rest;
    } else if let Some(key) = first_key(writer, &compare.keys) {
        // Every key satisfies the comparison, which an empty range might not.
        compare.keys = KeyRange::One(key);
    }
    Ok(())
}

/// Returns the first key of `keys` that was written after `since` and fails the comparison.
fn first_violation<V: View>(
    writer: &Writer<'_, V>,
    compare: &Compare,
    keys: KeyRange,
    since: Revision,
) -> Result<Option<Bytes>, V::Fault> {
    let mut rest = Some(keys);
    while let Some(page) = writer.next_page(&mut rest, since) {
        for (key, meta) in page {
            if !check(writer, compare, &key, &meta)? {
                return Ok(Some(Bytes::copy_from_slice(&key)));
            }
        }
    }
    Ok(None)
}

fn check<V: View>(
    writer: &Writer<'_, V>,
    compare: &Compare,
    key: &[u8],
    meta: &Meta,
) -> Result<bool, V::Fault> {
    let value = if compare.needs_value() {
        writer.view().value(key, meta)?
    } else {
        Bytes::new()
    };
    writer.count_scan(1, value.len());
    Ok(compare.holds_for(meta, &value))
}

fn first_key<V: View>(writer: &Writer<'_, V>, keys: &KeyRange) -> Option<Bytes> {
    let mut first = None;
    writer.view().scan(keys, writer.revision(), &mut |key, _| {
        first = Some(Bytes::copy_from_slice(key));
        ControlFlow::Break(())
    });
    first
}

fn satisfies(ordering: Ordering, relation: Relation) -> bool {
    match relation {
        Relation::Equal => ordering.is_eq(),
        Relation::Greater if Bug::CompareOffByOne.is_enabled() => ordering.is_ge(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
        Relation::NotEqual => ordering.is_ne(),
    }
}
