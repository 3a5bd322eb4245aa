//! Buffers a request body of any length and duration until it holds a whole message.
//!
//! Invariants:
//! - Every buffered byte is charged to the request budget.
//! - A partial message has a time limit. The pause between two messages has none.

use std::sync::Arc;

use bytes::BytesMut;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{BODY_TIMEOUT, BodySource, BoundedBody, BufferedBody, Reservation, timed_out};

#[derive(Debug)]
pub(crate) struct StreamBuffer {
    /// `None` once the body has ended.
    body: Option<BoundedBody>,
    bytes: BytesMut,
    /// Covers exactly `bytes`.
    reservation: Reservation,
    /// The time by which the partial message must be complete.
    deadline: Option<Instant>,
}

impl StreamBuffer {
    pub(crate) fn new(reservation: Reservation, source: BodySource) -> StreamBuffer {
        StreamBuffer {
            body: Some(BoundedBody::streaming(source)),
            bytes: BytesMut::new(),
            reservation,
            deadline: None,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends the next chunk of the body. Returns `false` at its end.
    pub(crate) async fn fill(&mut self) -> Result<bool, Status> {
        let Some(body) = &mut self.body else {
            return Ok(false);
        };
        let frame = if self.bytes.is_empty() {
            body.frame().await
        } else {
            let deadline = self.deadline.get_or_insert(Instant::now() + BODY_TIMEOUT);
            let frame = timeout_at(*deadline, body.frame()).await;
            frame.map_err(|_elapsed| timed_out())?
        };
        match frame {
            Some(frame) => self.push(&frame?.into_data().unwrap_or_default())?,
            None => self.body = None,
        }
        Ok(self.body.is_some())
    }

    /// Reads until `bytes` are buffered. Returns `false` if the body ends first.
    pub(crate) async fn fill_to(&mut self, bytes: usize) -> Result<bool, Status> {
        while self.bytes.len() < bytes && self.fill().await? {}
        Ok(self.bytes.len() >= bytes)
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), Status> {
        self.reservation.grow(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Removes the first `len` bytes, together with their share of the reservation.
    pub(crate) fn take(&mut self, len: usize) -> BufferedBody {
        let bytes = self.bytes.split_to(len).freeze();
        if self.bytes.is_empty() {
            // An idle stream must not keep the allocation of its largest message.
            self.bytes = BytesMut::new();
        }
        self.deadline = None;
        let charge = Arc::new(self.reservation.charge.split(len));
        BufferedBody { bytes, charge }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{StreamExt as _, stream};
    use hstore_core::error::ErrorCode;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::time::timeout;
    use tonic::body::Body;

    use super::*;
    use crate::memory::Budget;
    use crate::testing::error_code;

    #[tokio::test(start_paused = true)]
    async fn only_a_partial_message_holds_budget_and_times_out() {
        let budget = Arc::new(Budget::new(4));
        let chunk = stream::iter([Ok::<_, Status>(Frame::data(Bytes::from_static(b"abcd")))]);
        let body = Body::new(StreamBody::new(chunk.chain(stream::pending())));
        let mut buffer =
            StreamBuffer::new(Reservation::new(&budget, 9), BodySource::Internal(body));
        assert!(buffer.fill_to(4).await.unwrap());
        let first = buffer.take(3);
        assert_eq!(error_code(buffer.push(b"e")), ErrorCode::Overloaded);
        drop(first);
        assert_eq!(error_code(buffer.fill().await), ErrorCode::Timeout);
        buffer.take(1);
        assert!(timeout(10 * BODY_TIMEOUT, buffer.fill()).await.is_err());
        assert!(budget.reserve(4) && !budget.reserve(1));
    }
}
