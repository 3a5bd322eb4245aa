//! Converts state machine results to protobuf responses.

use hstore_core::outcome::Reply;
use hstore_core::range::RangeResult;
use hstore_core::record::Record;

use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{
    CompactionResponse, DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, TxnResponse,
};
use crate::hstore::v1::HistoryRecord;
use crate::mvccpb::event::EventType;
use crate::mvccpb::{Event, KeyValue};

/// A reply's type does not match its command, which indicates a state machine bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store returned a reply of the wrong type")]
pub struct WrongReply;

/// Builds a range response.
pub fn range(header: ResponseHeader, result: RangeResult) -> RangeResponse {
    RangeResponse {
        header: Some(header),
        kvs: result.records.into_iter().map(key_value).collect(),
        more: result.more,
        count: result.count as i64,
    }
}

/// Builds a put response.
pub fn put(header: ResponseHeader, reply: Reply) -> Result<PutResponse, WrongReply> {
    match reply {
        Reply::Put { previous } => Ok(PutResponse {
            header: Some(header),
            prev_kv: previous.map(key_value),
        }),
        _ => Err(WrongReply),
    }
}

/// Builds a delete response.
pub fn delete(header: ResponseHeader, reply: Reply) -> Result<DeleteRangeResponse, WrongReply> {
    match reply {
        Reply::Delete { deleted, previous } => Ok(DeleteRangeResponse {
            header: Some(header),
            deleted: deleted as i64,
            prev_kvs: previous.into_iter().map(key_value).collect(),
        }),
        _ => Err(WrongReply),
    }
}

/// Builds a transaction response.
pub fn txn(header: ResponseHeader, reply: Reply) -> Result<TxnResponse, WrongReply> {
    let written = has_writes(&reply);
    let mut builder = TxnResponseBuilder {
        // Operations before the first write see the previous revision.
        read_revision: header.revision - i64::from(written),
        write_revision: header.revision,
    };
    builder.txn(header, reply)
}

/// Builds a compaction response.
pub fn compact(header: ResponseHeader, reply: &Reply) -> Result<CompactionResponse, WrongReply> {
    match reply {
        Reply::Compact => Ok(CompactionResponse {
            header: Some(header),
        }),
        _ => Err(WrongReply),
    }
}

/// Converts a record to an etcd key-value pair.
pub fn key_value(record: Record) -> KeyValue {
    KeyValue {
        key: record.key,
        create_revision: record.meta.create_revision.0,
        mod_revision: record.meta.mod_revision.0,
        version: record.meta.version,
        value: record.value,
        lease: record.meta.lease,
    }
}

/// Converts a record to a watch event. `previous` is the replaced record, if requested.
pub fn event(record: Record, previous: Option<Record>) -> Event {
    let kind = if record.meta.is_tombstone() {
        EventType::Delete
    } else {
        EventType::Put
    };
    Event {
        r#type: kind.into(),
        kv: Some(key_value(record)),
        prev_kv: previous.map(key_value),
    }
}

/// Converts a record to a key history entry.
pub fn history_record(record: Record) -> HistoryRecord {
    HistoryRecord {
        create_revision: record.meta.create_revision.0,
        mod_revision: record.meta.mod_revision.0,
        version: record.meta.version,
        value: record.value,
        lease: record.meta.lease,
        deleted: record.meta.is_tombstone(),
    }
}

/// Builds the responses of a transaction's operations in order. As in etcd, their headers contain
/// only a revision, and the header of a nested transaction is empty.
struct TxnResponseBuilder {
    /// The revision that the next operation sees.
    read_revision: i64,
    write_revision: i64,
}

impl TxnResponseBuilder {
    fn txn(&mut self, header: ResponseHeader, reply: Reply) -> Result<TxnResponse, WrongReply> {
        let Reply::Txn { succeeded, replies } = reply else {
            return Err(WrongReply);
        };
        let responses = replies
            .into_iter()
            .map(|reply| self.operation(reply))
            .collect::<Result<_, _>>()?;
        Ok(TxnResponse {
            header: Some(header),
            succeeded,
            responses,
        })
    }

    fn operation(&mut self, reply: Reply) -> Result<ResponseOp, WrongReply> {
        let is_txn = matches!(reply, Reply::Txn { .. });
        if !is_txn && has_writes(&reply) {
            self.read_revision = self.write_revision;
        }
        let header = ResponseHeader {
            revision: if is_txn { 0 } else { self.read_revision },
            ..ResponseHeader::default()
        };
        let response = match reply {
            Reply::Range(result) => Response::ResponseRange(range(header, result)),
            Reply::Put { .. } => Response::ResponsePut(put(header, reply)?),
            Reply::Delete { .. } => Response::ResponseDeleteRange(delete(header, reply)?),
            Reply::Txn { .. } => Response::ResponseTxn(self.txn(header, reply)?),
            _ => return Err(WrongReply),
        };
        Ok(ResponseOp {
            response: Some(response),
        })
    }
}

fn has_writes(reply: &Reply) -> bool {
    match reply {
        Reply::Put { .. } => true,
        Reply::Delete { deleted, .. } => *deleted > 0,
        Reply::Txn { replies, .. } => replies.iter().any(has_writes),
        _ => false,
    }
}
