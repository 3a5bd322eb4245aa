//! A brute-force linearizability checker for tiny histories, used as the test oracle for the
//! witness and the search.
//!
//! It tries every order and is deliberately naive: no memoization, and no pruning other than by
//! real-time order.

use hstore_core::outcome::Reply;
use hstore_core::record::Meta;

use crate::history::{Call, History, Operation, Outcome};
use crate::model::{Model, edit_records};
use crate::witness::same_reply;

/// Selects the parts of a response that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// The entire response.
    Full,
    /// Keys, values, counts and branches, but not revisions or versions. Serializable reads are
    /// skipped.
    Values,
}

/// Returns whether some order of the operations produces the recorded responses. Operations with an
/// unknown outcome may be omitted. The log is ignored.
///
/// Takes factorial time, so it is impractical beyond ten operations.
pub fn is_linearizable(history: &History, strictness: Strictness) -> bool {
    let operations = history.operations.iter();
    let is_relevant = |operation: &&Operation| match operation.outcome {
        Outcome::Answered { .. } => strictness == Strictness::Full || !operation.is_serializable(),
        Outcome::Refused { .. } => false,
        Outcome::Unknown => true,
    };
    let pending: Vec<&Operation> = operations.filter(is_relevant).collect();
    linearize(&Model::new(history.base), &pending, strictness)
}

fn linearize(model: &Model, pending: &[&Operation], strictness: Strictness) -> bool {
    if pending.iter().all(|operation| operation.is_unknown()) {
        return true;
    }
    (0..pending.len()).any(|index| {
        let operation = pending[index];
        let mut rest = pending.to_vec();
        rest.remove(index);
        if rest.iter().any(|other| is_before(other, operation)) {
            return false;
        }
        let mut model = model.clone();
        apply_and_compare(&mut model, operation, strictness) && linearize(&model, &rest, strictness)
    })
}

/// Returns whether `one` must precede `other` because it completed before `other` was invoked. A
/// serializable read may be ordered before its own invocation.
fn is_before(one: &Operation, other: &Operation) -> bool {
    let returned = one.returned.filter(|_| !one.is_unknown());
    returned.is_some_and(|returned| returned < other.invoked) && !other.is_serializable()
}

/// Applies the operation to the model and returns whether the result matches its recorded response.
fn apply_and_compare(model: &mut Model, operation: &Operation, strictness: Strictness) -> bool {
    if let Call::Compact(compact) = &operation.call {
        // Compaction changes no response, so the order of compactions is irrelevant.
        let response = operation.response();
        return compact.revision <= model.revision()
            && (strictness == Strictness::Values
                || response.is_none_or(|(revision, _)| revision == model.revision()));
    }
    let reply = model.run(&operation.call);
    let Some((revision, actual)) = operation.response() else {
        return reply.is_ok();
    };
    let Ok(expected) = reply else {
        return false;
    };
    match strictness {
        Strictness::Full => {
            revision == model.revision() && same_reply(&operation.call, &expected, actual)
        }
        Strictness::Values => same_reply(
            &operation.call,
            &strip_metadata(expected),
            &strip_metadata(actual.clone()),
        ),
    }
}

fn strip_metadata(mut reply: Reply) -> Reply {
    edit_records(&mut reply, &|record| record.meta = Meta::default());
    reply
}
