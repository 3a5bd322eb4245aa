//! Finds the first difference between an expected and an actual response.

use hstore_core::command::{Delete, Operation as TxnOp, Put, Txn};
use hstore_core::outcome::Reply;
use hstore_core::range::{Range, RangeResult};
use hstore_core::record::Record;

use crate::display;
use crate::history::Call;
use crate::violation::Kind;

#[derive(Debug)]
pub(super) struct Difference {
    pub(super) kind: Kind,
    /// A sentence fragment with the expected and actual values.
    pub(super) detail: String,
    /// The incorrect record in the response, if any.
    pub(super) actual: Option<Record>,
}

impl Difference {
    fn new(kind: Kind, detail: String) -> Difference {
        let actual = None;
        Difference {
            kind,
            detail,
            actual,
        }
    }
}

/// Returns whether the reply has the right shape for the call: the same type, one reply per
/// transaction step, and no unrequested data.
pub(crate) fn matches_call(call: &Call, reply: &Reply) -> bool {
    match (call, reply) {
        (Call::Compact(_), Reply::Compact) => true,
        (Call::Delete(delete), reply) => matches_delete(delete, reply),
        (Call::Put(put), reply) => matches_put(put, reply),
        (Call::Range { range, .. }, reply) => matches_range(range, reply),
        (Call::Txn(txn), reply) => matches_txn(txn, reply),
        (Call::Compact(_), _) => false,
    }
}

fn matches_delete(delete: &Delete, reply: &Reply) -> bool {
    matches!(reply, Reply::Delete { previous, .. } if delete.prev_kv || previous.is_empty())
}

fn matches_put(put: &Put, reply: &Reply) -> bool {
    matches!(reply, Reply::Put { previous } if put.prev_kv || previous.is_none())
}

fn matches_range(range: &Range, reply: &Reply) -> bool {
    matches!(reply, Reply::Range(result) if !range.count_only || result.records.is_empty())
}

fn matches_txn(txn: &Txn, reply: &Reply) -> bool {
    let Reply::Txn { succeeded, replies } = reply else {
        return false;
    };
    let branch = if *succeeded {
        &txn.then
    } else {
        &txn.otherwise
    };
    let matches_step = |(step, reply): (&TxnOp, &Reply)| match step {
        TxnOp::Delete(delete) => matches_delete(delete, reply),
        TxnOp::Put(put) => matches_put(put, reply),
        TxnOp::Range(range) => matches_range(range, reply),
        TxnOp::Txn(txn) => matches_txn(txn, reply),
    };
    branch.len() == replies.len() && branch.iter().zip(replies).all(matches_step)
}

/// Returns whether the reply reports that a record was written.
pub(crate) fn wrote(reply: &Reply) -> bool {
    match reply {
        Reply::Delete { deleted, .. } => *deleted > 0,
        Reply::Put { .. } => true,
        Reply::Txn { replies, .. } => replies.iter().any(wrote),
        // No `Call` produces another reply with records or a write.
        _ => false,
    }
}

pub(crate) fn visit_records<'r>(reply: &'r Reply, visit: &mut impl FnMut(&'r Record)) {
    match reply {
        Reply::Delete { previous, .. } => previous.iter().for_each(visit),
        Reply::Put { previous } => previous.iter().for_each(visit),
        Reply::Range(result) => result.records.iter().for_each(visit),
        Reply::Txn { replies, .. } => {
            for reply in replies {
                visit_records(reply, visit);
            }
        }
        // No `Call` produces another reply with records or a write.
        _ => {}
    }
}

/// Returns the first difference between two replies. Both must satisfy `matches_call`.
pub(super) fn difference(call: &Call, expected: &Reply, actual: &Reply) -> Option<Difference> {
    match (call, expected, actual) {
        (Call::Range { range, .. }, Reply::Range(expected), Reply::Range(actual)) => {
            diff_range(range, expected, actual)
        }
        (Call::Txn(txn), expected, actual) => diff_txn(txn, expected, actual),
        _ => diff_write(expected, actual),
    }
}

fn diff_write(expected: &Reply, actual: &Reply) -> Option<Difference> {
    match (expected, actual) {
        (Reply::Put { previous: expected }, Reply::Put { previous: actual }) => {
            diff_previous(expected.as_slice(), actual.as_slice())
        }
        (
            Reply::Delete {
                deleted: expected,
                previous: expected_prev,
            },
            Reply::Delete {
                deleted: actual,
                previous: actual_prev,
            },
        ) => {
            if expected == actual {
                diff_previous(expected_prev, actual_prev)
            } else {
                let detail = format!("expected {expected} deleted keys, found {actual}");
                Some(Difference::new(Kind::WrongDeleted, detail))
            }
        }
        _ => None,
    }
}

fn diff_previous(expected: &[Record], actual: &[Record]) -> Option<Difference> {
    let longest = expected.len().max(actual.len());
    (0..longest).find_map(|index| {
        let expected = expected.get(index);
        let actual = actual.get(index);
        if let (Some(expected), Some(actual)) = (expected, actual)
            && same_record(expected, actual)
        {
            return None;
        }
        Some(Difference {
            kind: Kind::WrongPrevious,
            detail: format!(
                "expected previous record {}, found {}",
                display::optional(expected),
                display::optional(actual)
            ),
            actual: actual.cloned(),
        })
    })
}

fn diff_txn(txn: &Txn, expected: &Reply, actual: &Reply) -> Option<Difference> {
    let (
        Reply::Txn {
            succeeded: expected,
            replies: expected_replies,
        },
        Reply::Txn {
            succeeded: actual,
            replies: actual_replies,
        },
    ) = (expected, actual)
    else {
        return None;
    };
    if expected != actual {
        let branch = |succeeded: &bool| if *succeeded { "then" } else { "else" };
        let expected = branch(expected);
        let actual = branch(actual);
        let detail = format!("expected branch `{expected}`, found `{actual}`");
        return Some(Difference::new(Kind::WrongBranch, detail));
    }
    let branch = if *expected { &txn.then } else { &txn.otherwise };
    let mut steps = branch.iter().zip(expected_replies).zip(actual_replies);
    steps.find_map(
        |((step, expected), actual)| match (step, expected, actual) {
            (TxnOp::Range(range), Reply::Range(expected), Reply::Range(actual)) => {
                diff_range(range, expected, actual)
            }
            (TxnOp::Txn(txn), expected, actual) => diff_txn(txn, expected, actual),
            _ => diff_write(expected, actual),
        },
    )
}

fn diff_range(range: &Range, expected: &RangeResult, actual: &RangeResult) -> Option<Difference> {
    for (expected, actual) in expected.records.iter().zip(&actual.records) {
        if let Some(difference) = diff_record(expected, actual) {
            return Some(difference);
        }
    }
    let want = expected.records.len();
    let got = actual.records.len();
    if want != got {
        let shorter = want.min(got);
        let detail = format!(
            "expected {want} records, found {got}; first difference: expected {}, found {}",
            display::optional(expected.records.get(shorter)),
            display::optional(actual.records.get(shorter))
        );
        return Some(Difference {
            kind: Kind::WrongRecords,
            detail,
            actual: actual.records.get(shorter).cloned(),
        });
    }
    if expected.more != actual.more {
        let detail = format!("expected more = {}, found {}", expected.more, actual.more);
        return Some(Difference::new(Kind::WrongMore, detail));
    }
    // An uncounted read reports only the keys it scanned before stopping.
    let count_matches = if range.uncounted {
        (got as u64..=expected.count).contains(&actual.count)
    } else {
        expected.count == actual.count
    };
    if !count_matches {
        let detail = format!("expected count {}, found {}", expected.count, actual.count);
        return Some(Difference::new(Kind::WrongCount, detail));
    }
    None
}

/// Compares records, ignoring the sub-revision, which responses do not include.
pub(super) fn same_record(a: &Record, b: &Record) -> bool {
    a.key == b.key
        && a.value == b.value
        && a.meta.mod_revision == b.meta.mod_revision
        && a.meta.create_revision == b.meta.create_revision
        && a.meta.version == b.meta.version
        && a.meta.lease == b.meta.lease
}

fn diff_record(expected: &Record, actual: &Record) -> Option<Difference> {
    if same_record(expected, actual) {
        return None;
    }
    let want = &expected.meta;
    let got = &actual.meta;
    let kind = if expected.key != actual.key {
        Kind::WrongRecords
    } else if expected.value != actual.value {
        Kind::WrongValue
    } else if want.mod_revision != got.mod_revision {
        Kind::WrongModRevision
    } else if want.create_revision != got.create_revision {
        Kind::WrongCreateRevision
    } else if want.version != got.version {
        Kind::WrongVersion
    } else {
        Kind::WrongLease
    };
    Some(Difference {
        kind,
        detail: format!(
            "expected {}, found {}",
            display::record(expected),
            display::record(actual)
        ),
        actual: Some(actual.clone()),
    })
}
