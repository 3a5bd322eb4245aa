//! etcd's KV service.

mod list;
pub(crate) mod metered;
pub(crate) mod range_stream;

use std::sync::Arc;

use hstore_core::command::{Command, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::limits::Limits;
use hstore_core::outcome::Reply;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node, NodeError, ResponsePermit};
use hstore_proto::convert::request;
use hstore_proto::convert::response::{self, WrongReply};
use hstore_proto::etcdserverpb::kv_server::Kv;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use hstore_proto::status;
use hstore_storage::store::ResponseBudget as _;
use tonic::{Request, Response, Status};

use super::render;
use crate::errors::{node_error, refused_read};
use crate::pipeline::admit::learner;
use crate::pipeline::admit::response::{SMALL_BYTES, permit};
use crate::pipeline::audit::reads::{Read, ReadKeys};
use crate::pipeline::call::{CallContext, RpcResult};
use crate::pipeline::write::{propose, result_of};

#[derive(Clone, Debug)]
pub(crate) struct KvService {
    pub(crate) node: Node,
    pub(crate) limits: Limits,
}

impl KvService {
    async fn propose(
        &self,
        call: CallContext,
        command: Command,
    ) -> Result<(ResponseHeader, Reply), Status> {
        let (header, result) = propose(&self.node, call, command).await?;
        let reply = result.map_err(|refusal| status::refused(&refusal))?;
        Ok((render::header(header), reply))
    }

    async fn read_txn(
        &self,
        call: CallContext,
        txn: Txn,
        consistency: Consistency,
        permit: Arc<ResponsePermit>,
    ) -> Result<(ResponseHeader, Reply), Status> {
        let mut audit = call.begin_read(|| ReadKeys::of_txn(&txn));
        let read = self
            .node
            .read_txn(&call.principal, txn, consistency, call.deadline, &permit)
            .await;
        let (header, result) = read
            .map_err(node_error)
            .and_then(result_of)
            .inspect_err(|error| audit.failed(error))?;
        let reply = result
            .map_err(|refusal| status::refused(&refusal))
            .inspect_err(|error| audit.failed(error))?;
        audit.replied(&reply);
        Ok((render::header(header), reply))
    }

    /// Returns the consistency of a request, or an error if this node is a learner that cannot give it.
    fn consistency(&self, call: &CallContext, serializable: bool) -> Result<Consistency, Status> {
        if serializable {
            return Ok(Consistency::Serializable);
        }
        learner::check_serving(&self.node, call.needs_leader)?;
        Ok(Consistency::Linearizable)
    }

    fn parse_range(
        &self,
        call: &CallContext,
        request: RangeRequest,
    ) -> Result<(Range, Consistency), Status> {
        let consistency = self.consistency(call, request.serializable)?;
        let range = request::range(request, &self.limits)
            .map_err(|error| status::refused_request(&error))?;
        Ok((range, consistency))
    }

    /// Reads one key. A large value is charged to `permit`, if there is one.
    pub(crate) async fn handle_get(
        &self,
        call: CallContext,
        request: RangeRequest,
        permit: Option<Arc<ResponsePermit>>,
    ) -> Result<RangeResponse, Status> {
        let (range, consistency) = self.parse_range(&call, request)?;
        let mut audit = call.begin_read(|| ReadKeys::of_range(&range));
        if let Some(permit) = &permit {
            let response = self
                .read_range(&call, range.clone(), consistency, None)
                .await
                .inspect_err(|error| audit.failed(error))?;
            // The request size limit bounds a single value, so it is never too large.
            let bytes = response.kvs.first().map_or(0, |pair| pair.value.len());
            if bytes <= SMALL_BYTES || permit.take(bytes) || permit.exceeded_limit().is_some() {
                audit.succeeded(response.kvs.iter().filter_map(Read::of_pair));
                return Ok(response);
            }
        }
        let response = self
            .read_range(&call, range, consistency, permit)
            .await
            .inspect_err(|error| audit.failed(error))?;
        audit.succeeded(response.kvs.iter().filter_map(Read::of_pair));
        Ok(response)
    }

    async fn handle_list(
        &self,
        call: CallContext,
        request: RangeRequest,
        permit: Arc<ResponsePermit>,
    ) -> RpcResult<RangeResponse> {
        let (range, consistency) = self.parse_range(&call, request)?;
        let mut audit = call.begin_read(|| ReadKeys::of_range(&range));
        let read = self
            .node
            .list(&call.principal, range, consistency, call.deadline, &permit);
        let (header, result) = read
            .await
            .map_err(|error| read_error(error, Some(&permit)))
            .inspect_err(|error| audit.failed(error))?;
        let list = result
            .map_err(|refusal| refused_read(&self.node, &refusal))
            .inspect_err(|error| audit.failed(error))?;
        let returned = list.records().filter(|(_, value_bytes)| *value_bytes > 0);
        audit.succeeded(returned.map(|(it, _)| Read(&it.key, it.meta.mod_revision)));
        list::respond(render::header(header), list)
    }

    async fn read_range(
        &self,
        call: &CallContext,
        range: Range,
        consistency: Consistency,
        permit: Option<Arc<ResponsePermit>>,
    ) -> Result<RangeResponse, Status> {
        let held = permit.clone();
        let (header, result) = self
            .node
            .range_within(&call.principal, range, consistency, call.deadline, held)
            .await
            .map_err(|error| read_error(error, permit.as_deref()))?;
        let result = result.map_err(|refusal| refused_read(&self.node, &refusal))?;
        Ok(response::range(render::header(header), result))
    }

    pub(crate) async fn handle_put(
        &self,
        call: CallContext,
        request: PutRequest,
    ) -> Result<PutResponse, Status> {
        let put =
            request::put(request, &self.limits).map_err(|error| status::refused_request(&error))?;
        let (header, reply) = self.propose(call, Command::Put(put)).await?;
        response::put(header, reply).map_err(wrong_reply)
    }

    pub(crate) async fn handle_delete_range(
        &self,
        call: CallContext,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let delete = request::delete(request, &self.limits)
            .map_err(|error| status::refused_request(&error))?;
        let (header, reply) = self.propose(call, Command::Delete(delete)).await?;
        response::delete(header, reply).map_err(wrong_reply)
    }

    /// With a `permit`, a transaction that only reads is served like a range, without the log.
    pub(crate) async fn handle_txn(
        &self,
        call: CallContext,
        request: TxnRequest,
        permit: Option<Arc<ResponsePermit>>,
    ) -> Result<TxnResponse, Status> {
        let consistency = self.consistency(&call, is_serializable(&request))?;
        let txn =
            request::txn(request, &self.limits).map_err(|error| status::refused_request(&error))?;
        let (header, reply) = match permit.filter(|_| txn.is_read_only()) {
            Some(permit) => Box::pin(self.read_txn(call, txn, consistency, permit)).await?,
            None => self.propose(call, Command::Txn(txn)).await?,
        };
        response::txn(header, reply).map_err(wrong_reply)
    }
}

/// Returns whether all operations are serializable reads. Unlike in etcd, a transaction that only
/// compares stays linearizable, because its client has not asked for less.
fn is_serializable(txn: &TxnRequest) -> bool {
    let mut operations = metered::operations(txn).peekable();
    operations.peek().is_some()
        && operations.all(|op| matches!(op, Op::RequestRange(range) if range.serializable))
}

implement!(
    #[service]
    impl Kv for KvService {
        type RangeStreamStream = range_stream::ResponseStream;

        async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let request = request.into_inner();
            if request.range_end.is_empty() {
                let response = self.handle_get(call, request, Some(permit)).await?;
                return Ok(Response::new(response));
            }
            self.handle_list(call, request, permit).await
        }

        async fn range_stream(
            &self,
            request: Request<RangeRequest>,
        ) -> RpcResult<Self::RangeStreamStream> {
            range_stream::start(&self.node, &self.limits, request).await
        }

        async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let response = self.handle_put(call, request.into_inner()).await?;
            Ok(Response::new(response))
        }

        async fn delete_range(
            &self,
            request: Request<DeleteRangeRequest>,
        ) -> RpcResult<DeleteRangeResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let response = self.handle_delete_range(call, request.into_inner()).await?;
            Ok(Response::new(response))
        }

        async fn txn(&self, request: Request<TxnRequest>) -> RpcResult<TxnResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let permit = Some(permit(&request)?);
            let response = self.handle_txn(call, request.into_inner(), permit).await?;
            Ok(Response::new(response))
        }

        async fn compact(
            &self,
            request: Request<CompactionRequest>,
        ) -> RpcResult<CompactionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let request = request.into_inner();
            let physical = request.physical;
            let deadline = call.deadline;
            let compact = request::compact(request, &self.limits)
                .map_err(|error| status::refused_request(&error))?;
            let (header, reply) = self.propose(call, Command::Compact(compact)).await?;
            if physical {
                let result = self.node.reclaimed(compact.revision, deadline).await;
                result.map_err(node_error)?;
            }
            let response = response::compact(header, &reply).map_err(wrong_reply)?;
            Ok(Response::new(response))
        }
    }
);

fn read_error(error: NodeError, permit: Option<&ResponsePermit>) -> Status {
    let exceeded_limit = permit.and_then(ResponsePermit::exceeded_limit);
    exceeded_limit.map_or_else(|| node_error(error), response_too_large)
}

/// Returns the error for a range that exceeds the response size limit. It uses a status code that
/// etcd clients do not retry.
fn response_too_large(bytes_max: usize) -> Status {
    let code = ErrorCode::RequestTooLarge;
    let message = "hstore: response is too large: set a limit or use RangeStream";
    let detail = format!(
        "the response exceeds this node's limit of {} MiB: paginate with a limit or use \
         RangeStream",
        bytes_max >> 20
    );
    status::failure_as(code, status::grpc_code(code), message, detail)
}

fn wrong_reply(error: WrongReply) -> Status {
    status::failure(ErrorCode::Internal, error)
}
