//! The revision witness, which checks all operations across all keys without searching.
//!
//! Every response carries its revision, so there is only one order to try. The witness replays all
//! writes in that order and compares each response with the model. The rules:
//!
//! 1. Each revision has exactly one write.
//! 2. An operation invoked after another one returned has at least that one's revision, or a higher
//!    one if it writes.
//! 3. Every response matches the replay at its revision.
//! 4. An unknown write (one whose outcome is unknown) took effect where the log or a response shows
//!    it, and not before its invocation.
//! 5. A rejected write is never observed.
//! 6. A serializable read may be stale, but is correct at its reported revision.
//! 7. A `Compacted` error requires a matching compaction.
//!
//! Without a log, an unobserved revision may belong to any of several unknown writes. Operations on
//! the keys they may have touched count as unchecked until a response reveals those keys.

mod compare;
mod order;
mod refusal;
mod replay;
mod unknown;
mod unlogged;

use hstore_core::id::Revision;
use hstore_core::outcome::Reply;

use crate::history::{Call, History, Operation, OperationId, Outcome};
use crate::violation::{Kind, Violations};
use replay::Replay;

/// The results of the witness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The violations found.
    pub violations: Violations,
    /// Operations that succeeded. All but the `unchecked` ones were verified.
    pub answered: u64,
    /// Operations that were rejected.
    pub refused: u64,
    /// Operations whose outcome is unknown.
    pub unknown: u64,
    /// Writes with an unknown outcome that were shown to have been applied.
    pub resolved: u64,
    /// Responses that could not be verified because an unknown write may have changed their keys.
    pub unchecked: u64,
}

/// Checks a history by replaying it in revision order.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let Some(completed) = validate(history, &mut findings) else {
        return findings;
    };
    let order = Order::new(history, completed.iter().map(|(index, _)| *index));
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for (index, is_write) in completed {
        let operation = &history.operations[index as usize];
        let Some((revision, _)) = operation.response() else {
            continue;
        };
        check_real_time(
            history,
            &order,
            operation,
            is_write,
            &mut findings.violations,
        );
        if is_write {
            writes.push((revision, index));
        } else {
            reads.push((read_revision(operation, revision), index));
        }
    }
    writes.sort_unstable();
    reads.sort_unstable();
    refusal::check(history, &order, &mut findings.violations);
    Replay::new(history, &order, writes, reads, &mut findings).run();
    findings
}

/// Returns the index of each operation with a checkable response, and whether it wrote. Returns
/// `None` if the history as a whole is malformed.
fn validate(history: &History, findings: &mut Findings) -> Option<Vec<(u32, bool)>> {
    let violations = &mut findings.violations;
    let log_is_complete = history.log.first().map(|entry| entry.revision) == Some(Revision(2));
    if history.base > Revision::EMPTY && !log_is_complete {
        violations.push(Kind::Malformed, &[], Some(history.base), || {
            let base = history.base;
            format!("the run started at revision {base}, but the start of the log is missing")
        });
        return None;
    }
    if let Some(pair) = history
        .log
        .windows(2)
        .find(|pair| pair[0].revision >= pair[1].revision)
    {
        let revision = pair[1].revision;
        violations.push(Kind::Malformed, &[], Some(revision), || {
            format!("log revision {revision} is duplicated or out of order")
        });
        return None;
    }
    let mut completed = Vec::new();
    for (index, operation) in (0u32..).zip(&history.operations) {
        match &operation.outcome {
            Outcome::Answered { revision, reply } => {
                findings.answered += 1;
                let id = operation.id;
                if !compare::matches_call(&operation.call, reply) {
                    violations.push(Kind::WrongReply, &[id], Some(*revision), || {
                        format!("the response of operation {id} does not match its request")
                    });
                } else if operation
                    .returned
                    .is_none_or(|returned| returned < operation.invoked)
                {
                    violations.push(Kind::Malformed, &[id], None, || {
                        format!("operation {id} has no return time at or after its invocation")
                    });
                } else if is_revision_too_low(operation, *revision) {
                    violations.push(Kind::WrongReply, &[id], Some(*revision), || {
                        let text = "returned a revision below the requested one";
                        format!("operation {id} {text}: {revision}")
                    });
                } else {
                    completed.push((index, compare::wrote(reply)));
                }
            }
            Outcome::Refused { .. } => findings.refused += 1,
            Outcome::Unknown => findings.unknown += 1,
        }
    }
    Some(completed)
}

/// Returns whether the response's revision is below the initial revision, or below the one
/// requested by a historical read or compaction.
fn is_revision_too_low(operation: &Operation, revision: Revision) -> bool {
    let min = match &operation.call {
        Call::Range { range, .. } => range.revision,
        Call::Compact(compact) => compact.revision,
        Call::Delete(_) | Call::Put(_) | Call::Txn(_) => Revision::EMPTY,
    };
    revision < min.max(Revision::EMPTY)
}

/// Returns the revision whose state the response reflects.
fn read_revision(operation: &Operation, revision: Revision) -> Revision {
    match &operation.call {
        Call::Range { range, .. } if range.revision > Revision(0) => range.revision,
        _ => revision,
    }
}

fn check_real_time(
    history: &History,
    order: &Order,
    operation: &Operation,
    is_write: bool,
    violations: &mut Violations,
) {
    let Some((revision, _)) = operation.response() else {
        return;
    };
    let newest = order.before(operation.invoked);
    let is_stale = if is_write {
        revision <= newest.revision
    } else {
        revision < newest.revision && !operation.is_serializable()
    };
    if is_stale {
        let id = operation.id;
        let observer = newest.operation.map(|index| id_of(history, index));
        let involved: Vec<OperationId> = [id].into_iter().chain(observer).collect();
        violations.push(Kind::RevisionWentBack, &involved, Some(revision), || {
            let relation = if is_write { "above" } else { "at least" };
            let source = observer.map_or("at the start of the run".to_owned(), |observer| {
                format!("earlier by operation {observer}")
            });
            format!(
                "operation {id} returned revision {revision}, expected {relation} {}, which was \
                 observed {source}",
                newest.revision
            )
        });
    }
}

pub(crate) use compare::{matches_call, visit_records, wrote};
pub(crate) use order::Order;
pub(crate) use refusal::Compactions;

/// Returns whether two replies to `call` are equal in all client-visible fields.
pub(crate) fn same_reply(call: &Call, expected: &Reply, actual: &Reply) -> bool {
    compare::matches_call(call, actual) && compare::difference(call, expected, actual).is_none()
}

fn id_of(history: &History, index: u32) -> OperationId {
    history.operations[index as usize].id
}
