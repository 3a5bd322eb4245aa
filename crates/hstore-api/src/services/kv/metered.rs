//! Wraps the KV service to measure the work that the sizes of a request and its response hide.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_node::Consistency;
use hstore_proto::convert::keys::from_wire;
use hstore_proto::etcdserverpb::kv_server::Kv;
use hstore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::response_op::Response as OpResponse;
use hstore_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use tokio::time::{Instant, timeout};
use tonic::Request;

use super::KvService;
use crate::methods::Cost;
use crate::pipeline::call::RpcResult;
use crate::pipeline::meter::Continuation;
use crate::pipeline::meter::call::{CallUsage, admit};

/// Bounds on counting the keys that one request scans.
const COUNTED_RANGES_MAX: usize = 8;
const COUNT_TIMEOUT: Duration = Duration::from_millis(250);

/// A read that finishes within this time is charged by the count in its response.
const COUNT_DELAY: Duration = Duration::from_millis(10);

pub(crate) struct MeteredKv(pub(crate) KvService);

implement!(
    #[service]
    impl Kv for MeteredKv {
        type RangeStreamStream = <KvService as Kv>::RangeStreamStream;

        async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
            let range = request.get_ref();
            let usage = CallUsage::of(&request, &range.key);
            if request.extensions().get::<Continuation>().is_none() {
                usage
                    .with(|meter| admit(meter, Cost::Read, Some(range)))
                    .transpose()?;
            }
            let Some(scanned) = scanned_range(range) else {
                return self.0.range(request).await;
            };
            let mut reading = self.0.range(request);
            let Ok(result) = timeout(COUNT_DELAY, &mut reading).await else {
                return join(self.count(&usage, vec![scanned]), reading).await.1;
            };
            let response = result?;
            usage.with(|meter| meter.add_keys(response.get_ref().count.unsigned_abs()));
            Ok(response)
        }

        async fn range_stream(
            &self,
            request: Request<RangeRequest>,
        ) -> RpcResult<Self::RangeStreamStream> {
            CallUsage::of(&request, &request.get_ref().key);
            self.0.range_stream(request).await
        }

        async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
            CallUsage::of(&request, &request.get_ref().key);
            self.0.put(request).await
        }

        async fn delete_range(
            &self,
            request: Request<DeleteRangeRequest>,
        ) -> RpcResult<DeleteRangeResponse> {
            let usage = CallUsage::of(&request, &request.get_ref().key);
            let response = self.0.delete_range(request).await?;
            usage.with(|meter| meter.add_keys(response.get_ref().deleted.unsigned_abs()));
            Ok(response)
        }

        async fn txn(&self, request: Request<TxnRequest>) -> RpcResult<TxnResponse> {
            let usage = CallUsage::of(&request, txn_keys(request.get_ref()).0);
            let mut compared = Vec::new();
            collect_compared(request.get_ref(), &mut compared);
            let response = join(self.count(&usage, compared), self.0.txn(request))
                .await
                .1?;
            usage.with(|meter| meter.add_keys(touched_keys(response.get_ref())));
            Ok(response)
        }

        async fn compact(
            &self,
            request: Request<CompactionRequest>,
        ) -> RpcResult<CompactionResponse> {
            self.0.compact(request).await
        }
    }
);

impl MeteredKv {
    /// Records the number of keys in `ranges`, which the index knows without visiting them. This
    /// does not wait for the request, so the requests that it delays can already name it.
    async fn count(&self, usage: &CallUsage, ranges: Vec<KeyRange>) {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        for keys in ranges {
            let Some(principal) = usage.with(|meter| meter.principal.clone()) else {
                return;
            };
            let range = Range {
                count_only: true,
                ..Range::new(keys)
            };
            let read = self
                .0
                .node
                .range(&principal, range, Consistency::Serializable, deadline);
            let Ok((_header, Ok(result))) = Box::pin(read).await else {
                return;
            };
            usage.with(|meter| {
                meter.add_keys(result.count);
                meter.sent(0);
            });
        }
    }
}

/// Returns the range of a read that sorts or filters, and so visits keys that it does not return.
fn scanned_range(range: &RangeRequest) -> Option<KeyRange> {
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    let is_sorted =
        range.sort_target() != SortTarget::Key || range.sort_order() == SortOrder::Descend;
    let scans = !range.range_end.is_empty() && (is_sorted || filters != [0; 4]);
    scans.then(|| from_wire(range.key.clone(), range.range_end.clone()))
}

pub(super) fn operations(txn: &TxnRequest) -> impl Iterator<Item = &Op> {
    let both = txn.success.iter().chain(&txn.failure);
    both.filter_map(|op| op.request.as_ref())
}

pub(crate) fn has_write(txn: &TxnRequest) -> bool {
    operations(txn).any(|op| match op {
        Op::RequestDeleteRange(_) | Op::RequestPut(_) => true,
        Op::RequestRange(_) => false,
        Op::RequestTxn(nested) => has_write(nested),
    })
}

fn collect_compared(txn: &TxnRequest, ranges: &mut Vec<KeyRange>) {
    let compared = txn.compare.iter().filter(|it| !it.range_end.is_empty());
    let compared = compared.take(COUNTED_RANGES_MAX - ranges.len());
    ranges.extend(compared.map(|it| from_wire(it.key.clone(), it.range_end.clone())));
    for op in operations(txn) {
        if let Op::RequestTxn(nested) = op {
            collect_compared(nested, ranges);
        }
    }
}

fn touched_keys(txn: &TxnResponse) -> u64 {
    let keys = txn.responses.iter().map(|op| match &op.response {
        Some(OpResponse::ResponseDeleteRange(delete)) => delete.deleted.unsigned_abs(),
        Some(OpResponse::ResponseRange(range)) => range.count.unsigned_abs(),
        Some(OpResponse::ResponseTxn(nested)) => touched_keys(nested),
        Some(OpResponse::ResponsePut(_)) | None => 0,
    });
    keys.sum()
}

/// Returns the key to which `op` is attributed, and whether it starts a range.
pub(crate) fn keys_of(op: &Op) -> (&Bytes, bool) {
    match op {
        Op::RequestDeleteRange(delete) => (&delete.key, !delete.range_end.is_empty()),
        Op::RequestPut(put) => (&put.key, false),
        Op::RequestRange(range) => (&range.key, !range.range_end.is_empty()),
        Op::RequestTxn(txn) => txn_keys(txn),
    }
}

/// Chooses the first range of a transaction, or else its first key.
fn txn_keys(txn: &TxnRequest) -> (&Bytes, bool) {
    static NONE: Bytes = Bytes::new();
    let compared = txn
        .compare
        .iter()
        .map(|it| (&it.key, !it.range_end.is_empty()));
    let all = compared.chain(operations(txn).map(keys_of));
    all.min_by_key(|(_, is_range)| !is_range)
        .unwrap_or((&NONE, false))
}
