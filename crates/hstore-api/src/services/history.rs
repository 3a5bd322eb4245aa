//! hstore's Kv service, which adds per-key history to etcd's KV API.

use std::mem;

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::range::Range;
use hstore_core::validate::{self};
use hstore_node::{Consistency, Node};
use hstore_proto::convert::response;
use hstore_proto::hstore::v1::kv_server::Kv;
use hstore_proto::hstore::v1::{HistoryRequest, HistoryResponse};
use tonic::Request;

use super::chunked;
use crate::errors::{invalid_request, node_error};
use crate::pipeline::admit::response::permit;
use crate::pipeline::audit::reads::{Read, ReadKeys};
use crate::pipeline::call::{CallContext, RpcResult};
use crate::pipeline::meter::call::CallUsage;

/// The default and maximum number of records per page.
const RECORDS_MAX: u64 = 1000;

#[derive(Clone, Debug)]
pub(crate) struct HistoryService {
    pub(crate) node: Node,
    pub(crate) limits: Limits,
}

implement!(
    #[service]
    impl Kv for HistoryService {
        async fn history(&self, request: Request<HistoryRequest>) -> RpcResult<HistoryResponse> {
            CallUsage::of(&request, &request.get_ref().key);
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let request = request.into_inner();
            validate::range(
                &Range::new(KeyRange::One(request.key.clone())),
                &self.limits,
            )
            .map_err(invalid_request)?;
            let limit = match request.limit {
                0 => RECORDS_MAX,
                limit => limit.min(RECORDS_MAX),
            };
            let mut audit =
                call.begin_read(|| ReadKeys::requested(KeyRange::One(request.key.clone())));
            // Read one extra record to detect whether another page follows.
            let (header, mut records) = self
                .node
                .history_within(
                    &call.principal,
                    (
                        request.key,
                        limit + 1,
                        Revision(request.before_revision.max(0)),
                    ),
                    Consistency::Linearizable,
                    call.deadline,
                    &permit,
                )
                .await
                .map_err(node_error)
                .inspect_err(|error| audit.failed(error))?;
            let more = records.len() as u64 > limit;
            records.truncate(limit as usize);
            audit.succeeded(records.iter().filter_map(Read::of_record));
            let response = HistoryResponse {
                revision: header.revision.0,
                compacted_revision: self.node.status().store.compacted.0,
                records: records.into_iter().map(response::history_record).collect(),
                more,
            };
            chunked::respond(response, |head, tail| {
                tail.more = mem::take(&mut head.more);
                mem::take(&mut head.records)
            })
        }
    }
);
