//! The encoding of changes, evaluated calls and their replies.

use bytes::Bytes;
use prost::{Message, Oneof};

use super::{DecodeError, frame};
use crate::change::{
    Change, ChangeCommand, ChangeFailure, ChangeReply, Effect, EvaluatedCall, Evaluation,
    FailureKind, Function, Guard, Query,
};
use crate::id::Revision;
use crate::outcome::Reply;
use crate::record::{Meta, Record};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeMessage {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(uint64, tag = "2")]
    value_bytes_max: u64,
    #[prost(oneof = "QueryMessage", tags = "3, 4, 5, 6, 7")]
    query: Option<QueryMessage>,
    #[prost(oneof = "FunctionMessage", tags = "8, 9, 10, 11, 12, 13, 14, 15")]
    function: Option<FunctionMessage>,
}

#[derive(Clone, PartialEq, Oneof)]
enum QueryMessage {
    #[prost(message, tag = "3")]
    NewValue(()),
    #[prost(message, tag = "4")]
    OldValue(()),
    #[prost(string, tag = "5")]
    Pointer(String),
    #[prost(message, tag = "6")]
    Nothing(()),
    #[prost(bytes = "bytes", tag = "7")]
    Function(Bytes),
}

#[derive(Clone, PartialEq, Oneof)]
enum FunctionMessage {
    #[prost(message, tag = "8")]
    Increment(IncrementMessage),
    #[prost(sint64, tag = "9")]
    Min(i64),
    #[prost(sint64, tag = "10")]
    Max(i64),
    #[prost(bytes = "bytes", tag = "11")]
    Append(Bytes),
    #[prost(bytes = "bytes", tag = "12")]
    SetIfAbsent(Bytes),
    #[prost(bytes = "bytes", tag = "13")]
    MergePatch(Bytes),
    #[prost(bytes = "bytes", tag = "14")]
    JsonPatch(Bytes),
    #[prost(message, tag = "15")]
    User(UserMessage),
}

#[derive(Clone, Copy, PartialEq, Message)]
struct IncrementMessage {
    #[prost(sint64, tag = "1")]
    delta: i64,
    #[prost(sint64, optional, tag = "2")]
    min: Option<i64>,
    #[prost(sint64, optional, tag = "3")]
    max: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct UserMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "bytes", tag = "2")]
    argument: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EvaluatedCallMessage {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(string, tag = "2")]
    function: String,
    #[prost(message, optional, tag = "3")]
    evaluation: Option<EvaluationMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct EvaluationMessage {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(int64, tag = "2")]
    revision: i64,
    #[prost(fixed64, tag = "3")]
    chain: u64,
    #[prost(uint32, tag = "4")]
    writes: u32,
    #[prost(bytes = "bytes", optional, tag = "5")]
    value: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    result: Option<Bytes>,
    #[prost(message, optional, tag = "7")]
    failure: Option<FailureMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct FailureMessage {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    message: String,
}

#[derive(Clone, PartialEq, Message)]
struct ReplyMessage {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(bytes = "bytes", optional, tag = "2")]
    result: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    failure: Option<FailureMessage>,
}

const CHANGED: u32 = 1;
const UNCHANGED: u32 = 2;
const FAILED: u32 = 3;
const RETRY: u32 = 4;
const OVERLOADED: u32 = 5;

/// Returns the encoding of a change's reply: the previous record of a put reply, with an empty key
/// and no revision, which no put can return.
pub(super) fn change_reply_record(reply: &ChangeReply) -> Record {
    let (status, result, failure) = match reply {
        ChangeReply::Done { changed, result } => (
            if *changed { CHANGED } else { UNCHANGED },
            result.clone(),
            None,
        ),
        ChangeReply::Failed(failure) => (FAILED, None, Some(failure.into())),
        ChangeReply::Retry => (RETRY, None, None),
        ChangeReply::Overloaded => (OVERLOADED, None, None),
    };
    let value = frame::encode(&ReplyMessage {
        status,
        result,
        failure,
    });
    let key = Bytes::new();
    let meta = Meta::default();
    Record { key, value, meta }
}

/// Returns the reply that is encoded as a put reply with this previous record.
pub(super) fn put_or_change_reply(previous: Option<Record>) -> Reply {
    match previous.as_ref().and_then(change_reply_in) {
        Some(reply) => Reply::Change(reply),
        None => Reply::Put { previous },
    }
}

/// Reverses [`change_reply_record`]. Returns `None` for the record of a key.
fn change_reply_in(record: &Record) -> Option<ChangeReply> {
    if !record.key.is_empty() || record.meta != Meta::default() {
        return None;
    }
    let message: ReplyMessage = frame::decode(record.value.clone()).ok()?;
    Some(match message.status {
        CHANGED | UNCHANGED => ChangeReply::Done {
            changed: message.status == CHANGED,
            result: message.result,
        },
        FAILED => ChangeReply::Failed(message.failure?.try_into().ok()?),
        RETRY => ChangeReply::Retry,
        OVERLOADED => ChangeReply::Overloaded,
        _ => return None,
    })
}

impl From<&ChangeCommand> for ChangeMessage {
    fn from(command: &ChangeCommand) -> Self {
        let change = command.change.clone();
        let query = match change.query {
            Query::NewValue => QueryMessage::NewValue(()),
            Query::OldValue => QueryMessage::OldValue(()),
            Query::Pointer(pointer) => QueryMessage::Pointer(pointer),
            Query::Nothing => QueryMessage::Nothing(()),
            Query::Function(argument) => QueryMessage::Function(argument),
        };
        let function = match change.function {
            Function::Increment { delta, min, max } => {
                FunctionMessage::Increment(IncrementMessage { delta, min, max })
            }
            Function::Min(operand) => FunctionMessage::Min(operand),
            Function::Max(operand) => FunctionMessage::Max(operand),
            Function::Append(suffix) => FunctionMessage::Append(suffix),
            Function::SetIfAbsent(value) => FunctionMessage::SetIfAbsent(value),
            Function::MergePatch(patch) => FunctionMessage::MergePatch(patch),
            Function::JsonPatch(patch) => FunctionMessage::JsonPatch(patch),
            Function::User { name, argument } => {
                FunctionMessage::User(UserMessage { name, argument })
            }
        };
        ChangeMessage {
            key: change.key,
            value_bytes_max: command.value_bytes_max as u64,
            query: Some(query),
            function: Some(function),
        }
    }
}

impl TryFrom<ChangeMessage> for ChangeCommand {
    type Error = DecodeError;

    fn try_from(message: ChangeMessage) -> Result<Self, DecodeError> {
        let query = match message.query.ok_or(DecodeError::UNKNOWN_VARIANT)? {
            QueryMessage::NewValue(()) => Query::NewValue,
            QueryMessage::OldValue(()) => Query::OldValue,
            QueryMessage::Pointer(pointer) => Query::Pointer(pointer),
            QueryMessage::Nothing(()) => Query::Nothing,
            QueryMessage::Function(argument) => Query::Function(argument),
        };
        let function = match message.function.ok_or(DecodeError::UNKNOWN_VARIANT)? {
            FunctionMessage::Increment(IncrementMessage { delta, min, max }) => {
                Function::Increment { delta, min, max }
            }
            FunctionMessage::Min(operand) => Function::Min(operand),
            FunctionMessage::Max(operand) => Function::Max(operand),
            FunctionMessage::Append(suffix) => Function::Append(suffix),
            FunctionMessage::SetIfAbsent(value) => Function::SetIfAbsent(value),
            FunctionMessage::MergePatch(patch) => Function::MergePatch(patch),
            FunctionMessage::JsonPatch(patch) => Function::JsonPatch(patch),
            FunctionMessage::User(UserMessage { name, argument }) => {
                Function::User { name, argument }
            }
        };
        Ok(ChangeCommand {
            change: Change::new(message.key, function, query),
            value_bytes_max: usize::try_from(message.value_bytes_max).unwrap_or(usize::MAX),
        })
    }
}

impl From<&EvaluatedCall> for EvaluatedCallMessage {
    fn from(call: &EvaluatedCall) -> Self {
        let evaluation = call.evaluation.as_ref().map(|evaluation| {
            let effect = evaluation.effect.as_ref();
            EvaluationMessage {
                version: evaluation.version,
                revision: evaluation.guard.revision.0,
                chain: evaluation.guard.chain,
                writes: evaluation.guard.writes,
                value: effect.ok().and_then(|effect| effect.value.clone()),
                result: effect.ok().and_then(|effect| effect.result.clone()),
                failure: effect.err().map(FailureMessage::from),
            }
        });
        EvaluatedCallMessage {
            key: call.key.clone(),
            function: call.function.clone(),
            evaluation,
        }
    }
}

impl TryFrom<EvaluatedCallMessage> for EvaluatedCall {
    type Error = DecodeError;

    fn try_from(message: EvaluatedCallMessage) -> Result<Self, DecodeError> {
        Ok(EvaluatedCall {
            key: message.key,
            function: message.function,
            evaluation: message.evaluation.map(Evaluation::try_from).transpose()?,
        })
    }
}

impl TryFrom<EvaluationMessage> for Evaluation {
    type Error = DecodeError;

    fn try_from(message: EvaluationMessage) -> Result<Self, DecodeError> {
        let value = message.value;
        let result = message.result;
        Ok(Evaluation {
            version: message.version,
            guard: Guard {
                revision: Revision(message.revision),
                chain: message.chain,
                writes: message.writes,
            },
            effect: match message.failure {
                Some(failure) => Err(failure.try_into()?),
                None => Ok(Effect { value, result }),
            },
        })
    }
}

impl From<&ChangeFailure> for FailureMessage {
    fn from(failure: &ChangeFailure) -> Self {
        FailureMessage {
            kind: failure.kind() as u32,
            message: failure.message().to_owned(),
        }
    }
}

impl TryFrom<FailureMessage> for ChangeFailure {
    type Error = DecodeError;

    fn try_from(failure: FailureMessage) -> Result<Self, DecodeError> {
        let mut kinds = FailureKind::ALL.iter().copied();
        let kind = kinds.find(|kind| *kind as u32 == failure.kind);
        let kind = kind.ok_or(DecodeError::UNKNOWN_VARIANT)?;
        Ok(ChangeFailure::new(kind, failure.message))
    }
}
