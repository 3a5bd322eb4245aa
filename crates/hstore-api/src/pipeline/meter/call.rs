//! Decides which calls are measured and limited, and gives handlers access to their meter.

use std::sync::Arc;

use hstore_core::auth::Principal;
use hstore_node::Node;
use hstore_proto::etcdserverpb::RangeRequest;
use prost::Message;
use tonic::codegen::http;
use tonic::{Code, Request, Status};

use super::call_metrics::grpc_code;
use super::{Client, Continuation, Meter, SharedMeter};
use crate::methods::{AccessLevel, Cost, Method};
use crate::pipeline::call::Connection;
use crate::pipeline::identify::identity::{TokenError, identify};

/// Starts to measure an authorized call.
pub(crate) fn meter(client: &Arc<Client>, method: &Method, principal: Principal) -> Meter {
    let is_timed = method.access != AccessLevel::Root && !method.is_long();
    Meter::new(client, principal, is_timed.then_some(method.path))
}

/// Counts a call against the limits of its user. A read is counted once `decoded` is known.
pub(crate) fn admit(
    meter: &mut Meter,
    cost: Cost,
    decoded: Option<&RangeRequest>,
) -> Result<(), Status> {
    match cost {
        Cost::Free | Cost::Exempt | Cost::PerWatch => {}
        Cost::Read if decoded.is_none_or(is_health_check) => {}
        Cost::Read | Cost::Request => meter.admit()?,
        Cost::Watch => meter.open_watch().and_then(|()| meter.admit())?,
    }
    Ok(())
}

/// Returns whether `request` is the read of `etcdctl endpoint health`.
pub(crate) fn is_health_check(request: &RangeRequest) -> bool {
    request.key == "health" && request.range_end.is_empty()
}

/// The meter of a call, if it has one.
pub(crate) struct CallUsage(Option<SharedMeter>);

impl CallUsage {
    /// Attaches a meter to an authorized request, unless that exceeds a limit.
    pub(crate) fn begin<B>(
        node: &Node,
        connection: &Connection,
        method: &Method,
        request: &mut http::Request<B>,
    ) -> Result<CallUsage, Status> {
        if matches!(method.cost, Cost::Free | Cost::PerWatch) {
            return Ok(CallUsage(None));
        }
        let caller = &connection.caller;
        let auth = node.auth();
        let principal = identify(caller, request.headers(), node.cluster_id(), &auth);
        let principal = principal.map_err(TokenError::status)?;
        let mut meter = meter(&connection.client, method, principal);
        if request.extensions().get::<Continuation>().is_none() {
            admit(&mut meter, method.cost, None)?;
        }
        let meter = SharedMeter::new(meter);
        request.extensions_mut().insert(meter.clone());
        Ok(CallUsage(Some(meter)))
    }

    /// Records the size and the key of `request`.
    pub(crate) fn of<T: Message>(request: &Request<T>, key: &[u8]) -> CallUsage {
        let usage = CallUsage(request.extensions().get().cloned());
        usage.with(|meter| {
            meter.copy_key(key);
            meter.add_bytes(request.get_ref().encoded_len());
        });
        usage
    }

    pub(crate) fn with<T>(&self, update: impl FnOnce(&mut Meter) -> T) -> Option<T> {
        self.0.as_ref().map(|meter| update(&mut meter.lock()))
    }

    /// Records the call, and passes the meter on to the body of its response.
    pub(crate) fn finish<B>(self, response: &mut http::Response<B>) {
        if let Some(meter) = self.0 {
            meter
                .lock()
                .finish(grpc_code(response.headers()).unwrap_or(Code::Ok));
            response.extensions_mut().insert(meter);
        }
    }
}
