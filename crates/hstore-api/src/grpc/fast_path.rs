//! The fast path for unary KV and change requests that touch few keys and have arrived in full.
//!
//! It bypasses tonic and does not support streaming, compression or partially received messages.
//! Those requests, and any that fail to decode, are served by tonic. `tests/paths.rs` checks that
//! a client cannot tell the two paths apart.
//!
//! Invariants:
//! - Both paths run the same checks, through the same `Dispatcher` methods.
//! - Potentially expensive requests never take the fast path.

use std::pin::pin;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use hstore_http2::RequestHead;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use hstore_proto::hstore::v1::{ChangeRequest, ChangeResponse};
use prost::Message;
use tonic::codegen::http;
use tonic::{Code, Status};

use super::call::CallContext;
use super::dispatch::{Dispatcher, StartedCall, TraceMode};
use super::framing::{self, ENCODING, PREFIX_BYTES};
use super::functions::{CHANGE_PATH, handle_change};
use super::kv::KvService;
use super::metered_kv::keys_of;
use super::metering::is_health_check;
use crate::audit::Target;
use crate::auth::access::{self, AccessLevel};
use crate::call_metrics::{self, MeteredBody};
use crate::deadline::TIMEOUT_DEFAULT;
use crate::memory::{CALL_BYTES, Charge, FAST_CALL_BYTES, header_bytes};
use crate::methods::{decoded_bytes, input_type};
use crate::usage::Meter;

/// A decoded request that qualifies for the fast path.
pub(crate) struct FastCall {
    dispatcher: Dispatcher,
    method: usize,
    head: Arc<RequestHead>,
    request: KvRequest,
    /// The request body, for the record of a denial.
    body: Bytes,
    charge: Charge,
}

enum KvRequest {
    /// Boxed, like its handler, so that changes do not enlarge the future of every put and get.
    Change(Box<ChangeRequest>),
    Etcd(Op),
}

enum KvResponse {
    Change(ChangeResponse),
    DeleteRange(DeleteRangeResponse),
    Put(PutResponse),
    Range(RangeResponse),
    Txn(TxnResponse),
}

/// The result of a `FastCall`, ready to be sent.
pub(crate) struct FastResponse {
    /// `None` if the RPC was rejected before it started.
    call: Option<call_metrics::CallMeter>,
    /// The response and its framed length.
    result: Result<(KvResponse, usize), Status>,
    charge: Charge,
}

impl FastCall {
    /// Returns `None` if the request must be served by tonic.
    pub(crate) fn parse(
        dispatcher: &Dispatcher,
        head: &Arc<RequestHead>,
        body: &Bytes,
    ) -> Option<FastCall> {
        let path = head.uri.path();
        let method = path.strip_prefix("/etcdserverpb.KV/");
        let method = method.or_else(|| (path == CHANGE_PATH).then_some("Change"))?;
        let message_bytes = framing::declared_len(body)?;
        if !framing::is_grpc(&head.headers)
            || head.headers.contains_key(&ENCODING)
            || message_bytes > dispatcher.message_bytes_max()
            || body.len() != PREFIX_BYTES + message_bytes
        {
            return None;
        }
        let index = access::method_index(path)?;
        let mut bytes = FAST_CALL_BYTES + header_bytes(&head.headers) + body.len();
        // The other requests have no lists.
        if method == "Txn" {
            bytes += decoded_bytes(
                input_type(index),
                &body[PREFIX_BYTES..],
                dispatcher.elements_max(),
            )
            .ok()?;
        }
        let charge = Charge::new(dispatcher.budget(), bytes).ok()?;
        let mut message = body.clone();
        message.advance(PREFIX_BYTES);
        Some(FastCall {
            dispatcher: dispatcher.clone(),
            method: index,
            head: Arc::clone(head),
            request: decode(method, message)?,
            body: body.clone(),
            charge,
        })
    }

    /// Authorizes and executes the request.
    pub(crate) fn execute(self) -> impl Future<Output = FastResponse> {
        // The future of an `async fn` would hold both `self` and its parts.
        let FastCall {
            dispatcher,
            method,
            head,
            request,
            body,
            charge,
        } = self;
        async move {
            let headers = &head.headers;
            let StartedCall {
                call,
                trace_mode,
                verdict,
            } = match dispatcher.start_call(method, headers) {
                Ok(started) => started,
                Err(error) => {
                    return FastResponse {
                        call: None,
                        result: Err(error),
                        charge,
                    };
                }
            };
            call_metrics::record_received(method, body.len());
            // Pin the future here, or each await site would reserve space for a copy of it.
            let handler = pin!(async {
                dispatcher
                    .authorize(AccessLevel::Keys, headers, verdict)
                    .await?;
                let kv = dispatcher.kv();
                let call =
                    CallContext::parse(dispatcher.caller(), headers, &kv.node, TIMEOUT_DEFAULT)?;
                // Moved, since a borrowed variable would keep its space in the future.
                let (request, call, mut meter) = admit(&dispatcher, method, request, call)?;
                meter.add_bytes(body.len());
                let result = handle(request, kv, call.audited_by(dispatcher.auditor())).await;
                let bytes = result.as_ref().map_or(0, KvResponse::framed_len);
                meter.add_bytes(bytes);
                meter.finish(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
                result.map(|response| (response, bytes))
            });
            let result = match trace_mode {
                TraceMode::Off | TraceMode::Stream(_) => handler.await,
                TraceMode::Unary(traced) => {
                    let code = |result: &Result<_, Status>| {
                        let error = result.as_ref().err();
                        error.map_or(Code::Ok, Status::code)
                    };
                    traced.run(handler, code).await
                }
            };
            if let Err(error) = &result {
                let message = body.slice(PREFIX_BYTES..);
                let target = Target::Message(method, &message);
                dispatcher
                    .auditor()
                    .denied(head.uri.path(), headers, error, target);
            }
            FastResponse {
                call: Some(call),
                charge,
                result,
            }
        }
    }
}

impl KvResponse {
    fn framed_len(&self) -> usize {
        let message = match self {
            KvResponse::Change(message) => message.encoded_len(),
            KvResponse::DeleteRange(message) => message.encoded_len(),
            KvResponse::Put(message) => message.encoded_len(),
            KvResponse::Range(message) => message.encoded_len(),
            KvResponse::Txn(message) => message.encoded_len(),
        };
        PREFIX_BYTES + message
    }
}

impl FastResponse {
    /// Returns the length of the framed response message, or the status if the RPC failed.
    pub(crate) fn encoded_len(&self) -> Result<usize, &Status> {
        self.result.as_ref().map(|(_, bytes)| *bytes)
    }

    /// Appends the framed response message to `out`. Writes nothing if the RPC failed.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self.result.as_ref().map(|(response, _)| response) {
            Ok(KvResponse::Change(message)) => framing::encode(message, out),
            Ok(KvResponse::DeleteRange(message)) => framing::encode(message, out),
            Ok(KvResponse::Put(message)) => framing::encode(message, out),
            Ok(KvResponse::Range(message)) => framing::encode(message, out),
            Ok(KvResponse::Txn(message)) => framing::encode(message, out),
            Err(_error) => {}
        }
    }

    /// Records the response size and status code.
    pub(crate) fn record_sent(self, bytes: usize) {
        if let Some(call) = self.call {
            call.finish(
                bytes,
                self.result.err().map_or(Code::Ok, |status| status.code()),
            );
        }
    }

    /// Converts the result to a regular HTTP response.
    pub(crate) fn into_response(self) -> http::Response<MeteredBody> {
        let mut response = match self.encoded_len() {
            Ok(bytes) => {
                let mut message = BytesMut::with_capacity(bytes);
                self.encode(&mut message);
                framing::ok_response(std::iter::once(message.freeze()))
            }
            Err(error) => error.clone().into_http(),
        };
        self.charge.shrink_to(CALL_BYTES);
        response.extensions_mut().insert(Arc::new(self.charge));
        match self.call {
            Some(call) => MeteredBody::grpc(call, response),
            None => MeteredBody::plain(response),
        }
    }
}

/// Decodes a request. Returns `None` for other methods, malformed messages and key ranges, whose
/// response size is unbounded.
fn decode(method: &str, message: Bytes) -> Option<KvRequest> {
    let request = match method {
        "DeleteRange" => Op::RequestDeleteRange(Message::decode(message).ok()?),
        "Put" => Op::RequestPut(Message::decode(message).ok()?),
        "Range" => Op::RequestRange(Message::decode(message).ok()?),
        "Txn" => Op::RequestTxn(Message::decode(message).ok()?),
        "Change" => return Message::decode(message).ok().map(KvRequest::Change),
        _other => return None,
    };
    let (_key, is_range) = keys_of(&request);
    (!is_range).then_some(KvRequest::Etcd(request))
}

/// Starts to measure a request, unless it exceeds its user's rate.
fn admit(
    dispatcher: &Dispatcher,
    method: usize,
    request: KvRequest,
    call: CallContext,
) -> Result<(KvRequest, CallContext, Box<Meter>), Status> {
    let path = Some(access::ACCESS_TABLE[method].0);
    let mut meter = Box::new(Meter::new(
        dispatcher.client(),
        call.principal.clone(),
        path,
    ));
    meter.key = match &request {
        KvRequest::Change(change) => change.key.clone(),
        KvRequest::Etcd(op) => keys_of(op).0.clone(),
    };
    if !matches!(&request, KvRequest::Etcd(Op::RequestRange(range)) if is_health_check(range)) {
        meter.admit()?;
    }
    Ok((request, call, meter))
}

async fn handle(
    request: KvRequest,
    kv: &KvService,
    call: CallContext,
) -> Result<KvResponse, Status> {
    Ok(match request {
        KvRequest::Change(request) => {
            KvResponse::Change(Box::pin(handle_change(&kv.node, &kv.limits, call, *request)).await?)
        }
        KvRequest::Etcd(Op::RequestDeleteRange(request)) => {
            KvResponse::DeleteRange(kv.handle_delete_range(call, request).await?)
        }
        KvRequest::Etcd(Op::RequestPut(request)) => {
            KvResponse::Put(kv.handle_put(call, request).await?)
        }
        KvRequest::Etcd(Op::RequestRange(request)) => {
            KvResponse::Range(kv.handle_range(call, request).await?.0)
        }
        KvRequest::Etcd(Op::RequestTxn(request)) => {
            KvResponse::Txn(kv.handle_txn(call, request).await?)
        }
    })
}
