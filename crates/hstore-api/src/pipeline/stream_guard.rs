//! Ends a long-lived call once its caller loses access, and charges its output buffer.
//!
//! Invariant: no message is sent after this node has applied the change that ends the access.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body::Frame;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use tonic::{Code, Status};

use super::call::ServiceFuture;
use crate::memory::Charge;

/// Receives the error with which a response stream ends.
pub(crate) type OnError = Box<dyn Fn(&Status) + Send>;

/// A response extension for a body that tonic does not encode.
#[derive(Clone)]
pub(crate) struct Unbuffered;

/// Makes `response` fail with the result of `lost`. `buffer` grows to its largest message, because
/// tonic keeps that allocation.
pub(crate) fn guard(
    response: ServiceFuture,
    lost: Option<BoxFuture<'static, Status>>,
    buffer: Charge,
    on_error: OnError,
) -> ServiceFuture {
    let mut lost = lost.unwrap_or_else(|| std::future::pending().boxed());
    Box::pin(async move {
        let response = tokio::select! {
            biased;
            error = &mut lost => return Ok(error.into_http()),
            response = response => response?,
        };
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return Ok(response);
        }
        let buffer = response
            .extensions()
            .get::<Unbuffered>()
            .is_none()
            .then_some(buffer);
        Ok(response.map(|body| {
            Body::new(GuardedBody {
                body: Some(body),
                lost,
                buffer,
                on_error,
            })
        }))
    })
}

struct GuardedBody {
    /// `None` after the trailers.
    body: Option<Body>,
    lost: BoxFuture<'static, Status>,
    buffer: Option<Charge>,
    on_error: OnError,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        let trailers = if let Poll::Ready(error) = this.lost.poll_unpin(context) {
            error_trailers(&error)
        } else {
            let Some(frame) = ready!(Pin::new(body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            match frame?.into_data() {
                Ok(data) => match this
                    .buffer
                    .as_ref()
                    .map_or(Ok(()), |it| it.grow_to(data.len()))
                {
                    Ok(()) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                    Err(error) => error_trailers(&error.into()),
                },
                Err(frame) => frame.into_trailers().unwrap_or_default(),
            }
        };
        this.body = None;
        if let Some(error) = Status::from_header_map(&trailers).filter(|it| it.code() != Code::Ok) {
            (this.on_error)(&error);
        }
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

pub(crate) fn error_trailers(error: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let added = error.add_header(&mut trailers);
    added.expect("the status has no binary details");
    trailers
}
