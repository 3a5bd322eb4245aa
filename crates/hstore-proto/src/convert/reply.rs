//! Converts protobuf responses back to `hstore-core` replies, for history recorders and checkers.
//! This is the inverse of `response`.
//!
//! Invariant: a reply contains only data from the response. Nothing is inferred.

use hstore_core::id::Revision;
use hstore_core::outcome::Reply;
use hstore_core::range::RangeResult;
use hstore_core::record::{Meta, Record};

use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, TxnResponse,
};
use crate::mvccpb::KeyValue;

/// A malformed response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.as_str())]
pub enum BadResponse {
    /// The response has no header, and therefore no revision.
    NoHeader,
    /// A transaction operation has no response.
    NoStep,
    /// A count is negative.
    BelowZero,
}

impl BadResponse {
    /// Returns the error message.
    pub fn as_str(self) -> &'static str {
        match self {
            BadResponse::NoHeader => "a response without a header",
            BadResponse::NoStep => "a transaction operation without a response",
            BadResponse::BelowZero => "a response with a negative count",
        }
    }
}

/// Returns the revision in a response header.
pub fn revision(header: Option<&ResponseHeader>) -> Result<Revision, BadResponse> {
    let header = header.ok_or(BadResponse::NoHeader)?;
    Ok(Revision(header.revision))
}

/// Converts a range response to its revision and reply.
pub fn range(response: RangeResponse) -> Result<(Revision, Reply), BadResponse> {
    let revision = revision(response.header.as_ref())?;
    Ok((revision, Reply::Range(range_result(response)?)))
}

/// Converts a put response to its revision and reply.
pub fn put(response: PutResponse) -> Result<(Revision, Reply), BadResponse> {
    let revision = revision(response.header.as_ref())?;
    Ok((revision, put_reply(response)))
}

/// Converts a delete response to its revision and reply.
pub fn delete(response: DeleteRangeResponse) -> Result<(Revision, Reply), BadResponse> {
    let revision = revision(response.header.as_ref())?;
    Ok((revision, delete_reply(response)?))
}

/// Converts a transaction response to its revision and reply.
pub fn txn(response: TxnResponse) -> Result<(Revision, Reply), BadResponse> {
    let revision = revision(response.header.as_ref())?;
    Ok((revision, txn_reply(response)?))
}

/// Converts a key-value pair to a record. `sub` is not transmitted and is set to 0.
pub fn record(pair: KeyValue) -> Record {
    Record {
        key: pair.key,
        value: pair.value,
        meta: Meta {
            create_revision: Revision(pair.create_revision),
            mod_revision: Revision(pair.mod_revision),
            sub: 0,
            version: pair.version,
            lease: pair.lease,
        },
    }
}

fn range_result(response: RangeResponse) -> Result<RangeResult, BadResponse> {
    Ok(RangeResult {
        records: response.kvs.into_iter().map(record).collect(),
        more: response.more,
        count: count(response.count)?,
    })
}

fn put_reply(response: PutResponse) -> Reply {
    Reply::Put {
        previous: response.prev_kv.map(record),
    }
}

fn delete_reply(response: DeleteRangeResponse) -> Result<Reply, BadResponse> {
    Ok(Reply::Delete {
        deleted: count(response.deleted)?,
        previous: response.prev_kvs.into_iter().map(record).collect(),
    })
}

fn txn_reply(response: TxnResponse) -> Result<Reply, BadResponse> {
    let replies = response.responses.into_iter().map(|step| {
        Ok(match step.response.ok_or(BadResponse::NoStep)? {
            Response::ResponseRange(response) => Reply::Range(range_result(response)?),
            Response::ResponsePut(response) => put_reply(response),
            Response::ResponseDeleteRange(response) => delete_reply(response)?,
            Response::ResponseTxn(response) => txn_reply(response)?,
        })
    });
    Ok(Reply::Txn {
        succeeded: response.succeeded,
        replies: replies.collect::<Result<_, BadResponse>>()?,
    })
}

fn count(value: i64) -> Result<u64, BadResponse> {
    u64::try_from(value).map_err(|_negative| BadResponse::BelowZero)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::response;
    use crate::etcdserverpb::ResponseOp;

    fn header() -> ResponseHeader {
        ResponseHeader {
            revision: 9,
            ..ResponseHeader::default()
        }
    }

    fn sample_record(value: &'static str) -> Record {
        Record {
            key: "k".into(),
            value: value.into(),
            meta: Meta {
                create_revision: Revision(3),
                mod_revision: Revision(7),
                sub: 0,
                version: 2,
                lease: 5,
            },
        }
    }

    #[test]
    fn replies_round_trip() {
        let read = RangeResult {
            records: vec![sample_record("1"), sample_record("2")],
            more: true,
            count: 4,
        };
        let put = Reply::Put {
            previous: Some(sample_record("1")),
        };
        let delete = Reply::Delete {
            deleted: 3,
            previous: vec![sample_record("2")],
        };
        let nested = Reply::Txn {
            succeeded: false,
            replies: vec![Reply::Range(read.clone())],
        };
        let txn = Reply::Txn {
            succeeded: true,
            replies: vec![put.clone(), delete.clone(), nested],
        };
        let at = Revision(9);
        let result = range(response::range(header(), read.clone()));
        assert_eq!(result, Ok((at, Reply::Range(read))));
        let converted = response::put(header(), put.clone()).map(super::put);
        assert_eq!(converted, Ok(Ok((at, put))));
        let converted = response::delete(header(), delete.clone()).map(super::delete);
        assert_eq!(converted, Ok(Ok((at, delete))));
        let converted = response::txn(header(), txn.clone()).map(super::txn);
        assert_eq!(converted, Ok(Ok((at, txn))));
    }

    #[test]
    fn malformed_responses_are_rejected() {
        assert_eq!(range(RangeResponse::default()), Err(BadResponse::NoHeader));
        let header = Some(header());
        let response = RangeResponse {
            header,
            count: -1,
            ..RangeResponse::default()
        };
        assert_eq!(range(response), Err(BadResponse::BelowZero));
        let response = DeleteRangeResponse {
            header,
            deleted: -1,
            ..DeleteRangeResponse::default()
        };
        assert_eq!(delete(response), Err(BadResponse::BelowZero));
        let response = TxnResponse {
            header,
            responses: vec![ResponseOp { response: None }],
            ..TxnResponse::default()
        };
        assert_eq!(txn(response), Err(BadResponse::NoStep));
    }
}
