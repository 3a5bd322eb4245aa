//! Tests for converting state machine replies into etcd responses.

use bytes::Bytes;
use hstore_core::id::{NodeId, Revision};
use hstore_core::outcome::Reply;
use hstore_core::range::RangeResult;
use hstore_core::record::{Meta, Record};
use hstore_proto::convert::response::{self, WrongReply};
use hstore_proto::etcdserverpb::response_op::Response;
use hstore_proto::etcdserverpb::{ResponseHeader, ResponseOp, TxnResponse};

use crate::wire::key_value;

fn record() -> Record {
    Record {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        meta: Meta {
            create_revision: Revision(2),
            mod_revision: Revision(3),
            sub: 9,
            version: 4,
            lease: 5,
        },
    }
}

fn header() -> ResponseHeader {
    ResponseHeader {
        cluster_id: 7,
        member_id: 8,
        revision: 9,
        raft_term: 10,
    }
}

fn range_result() -> RangeResult {
    RangeResult {
        records: vec![record()],
        more: true,
        count: 6,
    }
}

#[test]
fn range_result_converts_to_response() {
    let response = response::range(header(), range_result());
    assert_eq!(response.header, Some(header()));
    assert_eq!(response.kvs, [key_value()]);
    assert!(response.more);
    assert_eq!(response.count, 6);
}

#[test]
fn write_replies_convert_to_responses() {
    let previous = Some(record());
    let put = response::put(header(), Reply::Put { previous });
    assert_eq!(put.expect("put reply").prev_kv, Some(key_value()));
    let delete = Reply::Delete {
        deleted: 1,
        previous: vec![record()],
    };
    let delete = response::delete(header(), delete).expect("delete reply");
    assert_eq!((delete.deleted, delete.prev_kvs), (1, vec![key_value()]));
    let compact = response::compact(header(), &Reply::Compact).expect("compact reply");
    assert_eq!(compact.header, Some(header()));
}

/// The expected header revisions are those that etcd 3.4 returns. Brackets enclose nested
/// operations.
#[test]
fn each_txn_operation_reports_revision_it_observed() {
    let get = || Reply::Range(range_result());
    let put = || Reply::Put { previous: None };
    let delete = |deleted| Reply::Delete {
        deleted,
        previous: vec![],
    };
    let txn = |replies| Reply::Txn {
        succeeded: true,
        replies,
    };
    let table = [
        (vec![get(), put(), get(), delete(0)], "8 9 9 9"),
        (vec![delete(0), get(), delete(1), get()], "8 8 9 9"),
        (vec![get(), delete(0)], "9 9"),
        (vec![get(), txn(vec![get(), put()]), get()], "8 0[8 9] 9"),
        (vec![txn(vec![get()])], "0[9]"),
        (vec![], ""),
    ];
    for (replies, revisions) in table {
        let response = response::txn(header(), txn(replies)).expect("txn reply");
        assert!(response.succeeded);
        assert_eq!(response.header, Some(header()));
        assert_eq!(describe(&response), revisions);
    }
}

fn describe(txn: &TxnResponse) -> String {
    let describe_op = |op: &ResponseOp| match op.response.as_ref().expect("response is set") {
        Response::ResponseRange(reply) => revision(reply.header),
        Response::ResponsePut(reply) => revision(reply.header),
        Response::ResponseDeleteRange(reply) => revision(reply.header),
        Response::ResponseTxn(inner) => format!("{}[{}]", revision(inner.header), describe(inner)),
    };
    let revisions: Vec<_> = txn.responses.iter().map(describe_op).collect();
    revisions.join(" ")
}

fn revision(header: Option<ResponseHeader>) -> String {
    let header = header.expect("header is set");
    let expected = ResponseHeader {
        revision: header.revision,
        ..ResponseHeader::default()
    };
    assert_eq!(header, expected, "only the revision is set");
    header.revision.to_string()
}

#[test]
fn reply_of_wrong_type_is_rejected() {
    assert_eq!(response::put(header(), Reply::Compact), Err(WrongReply));
    assert_eq!(response::delete(header(), Reply::Compact), Err(WrongReply));
    assert_eq!(response::txn(header(), Reply::Compact), Err(WrongReply));
    assert_eq!(
        response::compact(header(), &Reply::Node(NodeId(1))),
        Err(WrongReply)
    );
    let txn = Reply::Txn {
        succeeded: true,
        replies: vec![Reply::Compact],
    };
    assert_eq!(response::txn(header(), txn), Err(WrongReply));
}

#[test]
fn history_marks_tombstones_as_deleted() {
    let entry = response::history_record(record());
    assert!(!entry.deleted);
    assert_eq!((entry.mod_revision, entry.version), (3, 4));
    let tombstone = Record {
        value: Bytes::new(),
        meta: Meta {
            mod_revision: Revision(4),
            ..Meta::default()
        },
        ..record()
    };
    let entry = response::history_record(tombstone);
    assert!(entry.deleted);
    assert_eq!((entry.mod_revision, entry.version), (4, 0));
}
