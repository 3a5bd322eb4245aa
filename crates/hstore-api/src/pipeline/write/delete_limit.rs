//! Refuses a delete whose tombstones and events would not fit in memory, before it is proposed.
//!
//! They belong to one revision, so every node holds them all at once. A constant in the state
//! machine would either not protect small nodes or restrict large ones.

use hstore_core::auth::Principal;
use hstore_core::command::{Operation, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_core::proposal::Command;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node};
use tonic::Status;

use crate::errors::{node_error, with_remedy};
use crate::pipeline::call::CallContext;

/// A request may delete one key for this much of the node's memory.
const MEMORY_BYTES_PER_KEY: u64 = 1024;

/// Returns the multi-key ranges that `command` deletes, in any branch.
pub(crate) fn ranges(command: &Command) -> Vec<&KeyRange> {
    let mut ranges = Vec::new();
    match command {
        Command::Delete(delete) if !matches!(delete.keys, KeyRange::One(_)) => {
            ranges.push(&delete.keys);
        }
        Command::Txn(txn) => collect_ranges(txn, &mut ranges),
        _ => {}
    }
    ranges
}

fn collect_ranges<'a>(txn: &'a Txn, ranges: &mut Vec<&'a KeyRange>) {
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match operation {
            Operation::Delete(delete) if !matches!(delete.keys, KeyRange::One(_)) => {
                ranges.push(&delete.keys);
            }
            Operation::Txn(txn) => collect_ranges(txn, ranges),
            Operation::Delete(_) | Operation::Put(_) | Operation::Range(_) => {}
        }
    }
}

pub(crate) async fn check(
    node: &Node,
    memory_bytes: Option<u64>,
    call: &CallContext,
    command: &Command,
) -> Result<(), Status> {
    let keys_max = memory_bytes.unwrap_or(u64::MAX) / MEMORY_BYTES_PER_KEY;
    if node.status().store.keys <= keys_max {
        return Ok(());
    }
    let mut count = 0;
    for keys in ranges(command) {
        // The state machine denies such a caller, who must not learn the size of the range.
        if node.auth().check_write(&call.principal, keys).is_err() {
            continue;
        }
        let range = Range {
            count_only: true,
            ..Range::new(keys.clone())
        };
        let read = node.range(
            &Principal::Node,
            range,
            Consistency::Serializable,
            call.deadline,
        );
        let (_header, result) = read.await.map_err(node_error)?;
        count += result.map_or(0, |result| result.count);
        if count > keys_max {
            let text = "hstore: too many keys for one delete: delete smaller ranges";
            let detail = format!(
                "this node has the memory to delete {keys_max} keys at once. Delete smaller ranges"
            );
            return Err(with_remedy(ErrorCode::RequestTooLarge, text, detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hstore_core::limits::Limits;
    use hstore_proto::etcdserverpb::kv_server::Kv as _;
    use hstore_proto::etcdserverpb::request_op::Request as Op;
    use hstore_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

    use super::*;
    use crate::pipeline::call::direct;
    use crate::services::kv::KvService;
    use crate::testing::api_context_with;

    #[tokio::test]
    async fn deletes_of_one_request_share_the_limit() {
        let (api, _lifecycle) = api_context_with(|_config| {}).await;
        let node = &api.node;
        let kv = KvService {
            node: node.clone(),
            limits: Limits::default(),
            memory_bytes: Some(2 * MEMORY_BYTES_PER_KEY),
        };
        for key in ["a", "b", "c"] {
            let put = PutRequest {
                key: key.into(),
                ..PutRequest::default()
            };
            kv.put(direct(node, put)).await.unwrap();
        }
        let delete = |key: &'static str, end: &'static str| DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        };
        let txn = |ops: Vec<Op>| TxnRequest {
            success: ops
                .into_iter()
                .map(|op| RequestOp { request: Some(op) })
                .collect(),
            ..TxnRequest::default()
        };
        let inner = txn(vec![Op::RequestDeleteRange(delete("b", "d"))]);
        let outer = txn(vec![
            Op::RequestDeleteRange(delete("a", "b")),
            Op::RequestTxn(inner),
        ]);
        for error in [
            kv.txn(direct(node, outer)).await.unwrap_err(),
            kv.delete_range(direct(node, delete("a", "d")))
                .await
                .unwrap_err(),
        ] {
            assert!(error.message().contains("smaller ranges"), "{error}");
        }
        let allowed = kv.delete_range(direct(node, delete("a", "c"))).await;
        assert_eq!(allowed.unwrap().get_ref().deleted, 2);
    }
}
