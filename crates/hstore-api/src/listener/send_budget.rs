//! Limits the response bytes buffered for slow clients, across all connections of the port. For a
//! streaming response such as a watch, only the current chunk counts.
//!
//! Invariants:
//! - The limit can be exceeded only by a single reservation, made while there is no other.
//! - Reserved bytes are released when they are sent or abandoned for any reason.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use hstore_core::capacity::{self, Usage};
use http_body::{Frame, SizeHint};
use tonic::Status;

use crate::framing::holding;
use crate::pipeline::meter::call_metrics::MeteredBody;

/// HTTP/1 chunks up to this size are not counted. It matches the default HTTP/2 flow-control
/// window.
const SMALL_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct SendBudget {
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// A reservation in the [`SendBudget`], released on drop.
#[derive(Debug)]
pub(super) struct SendPermit {
    budget: Arc<SendBudget>,
    bytes: usize,
}

impl SendBudget {
    pub(super) fn new(bytes_max: usize) -> Arc<SendBudget> {
        Arc::new(SendBudget {
            bytes: AtomicUsize::new(0),
            bytes_max,
        })
    }

    pub(super) fn try_reserve(self: &Arc<SendBudget>, bytes: usize) -> Option<SendPermit> {
        // Relaxed ordering suffices, because the counter guards no other memory.
        let reserved = self
            .bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |before| {
                let after = before.checked_add(bytes)?;
                (before == 0 || after <= self.bytes_max).then_some(after)
            });
        reserved.ok().map(|_before| SendPermit {
            budget: Arc::clone(self),
            bytes,
        })
    }

    pub(super) fn usage(&self) -> Usage {
        capacity::BLOCKED_RESPONSES.usage(self.bytes.load(Ordering::Relaxed), self.bytes_max)
    }
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// An HTTP/1 response body whose chunks count against the budget until they are written.
pub(super) struct BudgetedBody {
    body: MeteredBody,
    budget: Arc<SendBudget>,
}

impl BudgetedBody {
    pub(super) fn new(body: MeteredBody, budget: Arc<SendBudget>) -> BudgetedBody {
        BudgetedBody { body, budget }
    }

    fn reserve_chunk(&self, bytes: Bytes) -> Result<Bytes, Status> {
        if bytes.len() <= SMALL_BYTES {
            return Ok(bytes);
        }
        if let Some(permit) = self.body.permit() {
            return Ok(holding(bytes, permit));
        }
        let Some(permit) = self.budget.try_reserve(bytes.len()) else {
            let message = "too much response data is buffered for slow clients";
            return Err(Status::resource_exhausted(message));
        };
        Ok(holding(bytes, permit))
    }
}

impl http_body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(bytes) => self.reserve_chunk(bytes).map(Frame::data),
            Err(frame) => Ok(frame),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sole_reservation_may_exceed_the_limit() {
        let budget = SendBudget::new(10);
        let one = budget.try_reserve(11).unwrap();
        assert!(budget.try_reserve(1).is_none());
        drop(one);
        let one = budget.try_reserve(9).unwrap();
        assert!(budget.try_reserve(2).is_none());
        let two = budget.try_reserve(1).unwrap();
        drop((one, two));
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
    }
}
