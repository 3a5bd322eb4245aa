//! Converts change requests to and from their protobuf form.

use bytes::Bytes;
use hstore_core::change::{Function, Query};

use crate::hstore::v1::change_request::{Function as WireFunction, Query as WireQuery};
use crate::hstore::v1::{ChangeRequest, ChangeResult, FunctionCall, Increment};

/// Builds the request that applies `function` to `key`. A function or query without a protobuf
/// form yields an empty request, which every server rejects.
pub fn to_wire(key: Bytes, function: Function, query: Query) -> ChangeRequest {
    let function = match function {
        Function::Increment { delta, min, max } => {
            WireFunction::Increment(Increment { delta, min, max })
        }
        Function::Min(number) => WireFunction::Min(number),
        Function::Max(number) => WireFunction::Max(number),
        Function::Append(bytes) => WireFunction::Append(bytes),
        Function::SetIfAbsent(value) => WireFunction::SetIfAbsent(value),
        Function::MergePatch(patch) => WireFunction::MergePatch(patch),
        Function::JsonPatch(patch) => WireFunction::JsonPatch(patch),
        Function::User { name, argument } => WireFunction::Call(FunctionCall { name, argument }),
    };
    let query = match query {
        Query::NewValue => None,
        Query::OldValue => Some(WireQuery::Select(ChangeResult::OldValue.into())),
        Query::Nothing => Some(WireQuery::Select(ChangeResult::Nothing.into())),
        Query::Pointer(pointer) => Some(WireQuery::Pointer(pointer)),
        Query::Function(argument) => Some(WireQuery::QueryArgument(argument)),
    };
    ChangeRequest {
        key,
        function: Some(function),
        query,
        idempotency_key: Bytes::new(),
    }
}

/// Returns the function of a request.
pub fn function(function: WireFunction) -> Function {
    match function {
        WireFunction::Increment(Increment { delta, min, max }) => {
            Function::Increment { delta, min, max }
        }
        WireFunction::Min(number) => Function::Min(number),
        WireFunction::Max(number) => Function::Max(number),
        WireFunction::Append(bytes) => Function::Append(bytes),
        WireFunction::SetIfAbsent(value) => Function::SetIfAbsent(value),
        WireFunction::MergePatch(patch) => Function::MergePatch(patch),
        WireFunction::JsonPatch(patch) => Function::JsonPatch(patch),
        WireFunction::Call(FunctionCall { name, argument }) => Function::User { name, argument },
    }
}

/// Returns the query of a request, or `None` if it is unknown.
pub fn query(query: Option<WireQuery>) -> Option<Query> {
    Some(match query {
        None => Query::NewValue,
        Some(WireQuery::Select(result)) => match ChangeResult::try_from(result).ok()? {
            ChangeResult::NewValue => Query::NewValue,
            ChangeResult::OldValue => Query::OldValue,
            ChangeResult::Nothing => Query::Nothing,
        },
        Some(WireQuery::Pointer(pointer)) => Query::Pointer(pointer),
        Some(WireQuery::QueryArgument(argument)) => Query::Function(argument),
    })
}
