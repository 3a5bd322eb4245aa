//! Decides which calls are measured and limited, and gives handlers access to their meter.

use hstore_proto::etcdserverpb::RangeRequest;
use prost::Message;
use tonic::codegen::http;
use tonic::{Code, Request, Status};

use super::budget::BodySource;
use super::dispatch::{Dispatcher, KEEP_ALIVE_PATH, WATCH_PATH, is_long};
use crate::auth::access::{ACCESS_TABLE, AccessLevel, is_diagnostic};
use crate::auth::identity::{TokenError, identify};
use crate::call_metrics::grpc_code;
use crate::usage::{Continuation, Meter, SharedMeter};

/// Attaches a meter to an authorized request, unless that exceeds a limit.
pub(super) fn begin(
    dispatcher: &Dispatcher,
    method: usize,
    request: &mut http::Request<BodySource>,
) -> Result<CallUsage, Status> {
    let (path, level) = ACCESS_TABLE[method];
    // Each watch of a stream has a meter of its own.
    if level == AccessLevel::Anyone || path == WATCH_PATH || is_diagnostic(path) {
        return Ok(CallUsage(None));
    }
    let node = dispatcher.node();
    let principal = identify(
        dispatcher.caller(),
        request.headers(),
        node.cluster_id(),
        &node.auth(),
    );
    let timed = (level != AccessLevel::Root && !is_long(method)).then_some(path);
    let mut meter = Meter::new(
        dispatcher.client(),
        principal.map_err(TokenError::status)?,
        timed,
    );
    match path {
        // Health checks list the alarms and read a key, so a range is admitted once it is decoded.
        KEEP_ALIVE_PATH | "/etcdserverpb.Maintenance/Alarm" | "/etcdserverpb.KV/Range" => {}
        "/v3electionpb.Election/Observe" => meter.open_watch().and_then(|()| meter.admit())?,
        _ if request.extensions().get::<Continuation>().is_some() => {}
        _ => meter.admit()?,
    }
    let meter = SharedMeter::new(meter);
    request.extensions_mut().insert(meter.clone());
    Ok(CallUsage(Some(meter)))
}

/// Returns whether `request` is the read of `etcdctl endpoint health`.
pub(crate) fn is_health_check(request: &RangeRequest) -> bool {
    request.key == "health" && request.range_end.is_empty()
}

/// The meter of a call, if it has one.
pub(super) struct CallUsage(Option<SharedMeter>);

impl CallUsage {
    /// Records the size and the key of `request`.
    pub(super) fn of<T: Message>(request: &Request<T>, key: &[u8]) -> CallUsage {
        let usage = CallUsage(request.extensions().get().cloned());
        usage.with(|meter| {
            meter.copy_key(key);
            meter.add_bytes(request.get_ref().encoded_len());
        });
        usage
    }

    pub(super) fn with<T>(&self, update: impl FnOnce(&mut Meter) -> T) -> Option<T> {
        self.0.as_ref().map(|meter| update(&mut meter.lock()))
    }

    /// Records the call, and passes the meter on to the body of its response.
    pub(super) fn finish<B>(self, response: &mut http::Response<B>) {
        if let Some(meter) = self.0 {
            meter
                .lock()
                .finish(grpc_code(response.headers()).unwrap_or(Code::Ok));
            response.extensions_mut().insert(meter);
        }
    }
}
