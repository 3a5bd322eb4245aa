//! The pending response of a dispatched RPC.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::http;

use crate::errors::with_code;
use crate::pipeline::audit::PendingCall;
use crate::pipeline::call::ServiceFuture;
use crate::pipeline::meter::call_metrics::{CallMeter, MeteredBody};

/// Resolves to a service's response, with a stable error code on every error.
pub(crate) struct ResponseFuture {
    inner: ServiceFuture,
    /// `None` if the RPC was rejected before it started, or once the response head is ready.
    call: Option<(CallMeter, PendingCall)>,
}

impl ResponseFuture {
    pub(crate) fn new(inner: ServiceFuture, call: CallMeter, audit: PendingCall) -> ResponseFuture {
        ResponseFuture {
            inner,
            call: Some((call, audit)),
        }
    }

    pub(crate) fn ready(response: http::Response<Body>) -> ResponseFuture {
        ResponseFuture {
            inner: Box::pin(std::future::ready(Ok(response))),
            call: None,
        }
    }
}

impl Future for ResponseFuture {
    type Output = Result<http::Response<MeteredBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = std::task::ready!(self.inner.as_mut().poll(context));
        let response = response.map(with_code);
        Poll::Ready(response.map(|response| match self.call.take() {
            Some((call, audit)) => {
                audit.finish(response.headers());
                MeteredBody::grpc(call, response)
            }
            None => MeteredBody::plain(response),
        }))
    }
}
