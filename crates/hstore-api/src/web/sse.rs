//! Server-sent event responses.
//!
//! Invariants:
//! - Events are pulled only when the connection can accept them, so nothing accumulates here for a
//!   slow client.
//! - An idle stream sends comments as heartbeats, so both ends can detect a dead connection.
//! - The response ends when the node stops.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use hstore_node::Node;
use hyper::Response;
use hyper::body::Frame;
use hyper::header::HeaderValue;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::body::Body;

use super::response::stream_response;

pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// The default idle time after which a heartbeat comment is sent.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(15);

/// How long to wait for final events after the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Events that are ready share a frame until it has this size.
const FRAME_BYTES: usize = 16 * 1024;

/// The browser's reconnection delay.
const RETRY_MS: u32 = 1000;

#[derive(Clone, Debug)]
pub(super) struct Event {
    /// The event type. Must not contain line breaks.
    pub(super) name: &'static str,
    /// The ID from which a reconnecting client resumes.
    pub(super) id: Option<i64>,
    /// The payload as compact JSON. Without one, a browser records the ID and dispatches no event.
    pub(super) data: Option<String>,
}

impl Event {
    fn write(&self, text: &mut String) {
        text.extend(["event: ", self.name, "\n"]);
        if let Some(id) = self.id {
            writeln!(text, "id: {id}").expect("a string can grow");
        }
        if let Some(data) = &self.data {
            text.extend(["data: ", data, "\n"]);
        }
        text.push('\n');
    }
}

/// Returns a response that streams `events`.
pub(super) fn response(
    node: &Node,
    events: impl Stream<Item = Event> + Send + 'static,
    heartbeat: Duration,
) -> Response<Body> {
    let node = node.clone();
    let stopped = async move {
        let _reason = node.failed().await;
    };
    let state = EventEncoder {
        events: events.fuse().boxed(),
        stopped: stopped.boxed(),
        heartbeat,
        deadline: None,
    };
    let preamble = Bytes::from(format!("retry: {RETRY_MS}\n\n"));
    let chunks = stream::iter([preamble]).chain(stream::unfold(state, |mut state| async {
        let text = state.next().await?;
        Some((text, state))
    }));
    let frames = chunks.map(|text| Ok::<_, Status>(Frame::data(text)));
    let mut response = stream_response(EVENT_STREAM, frames);
    // nginx would hold the events back until its buffer is full.
    response
        .headers_mut()
        .insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

struct EventEncoder {
    events: stream::BoxStream<'static, Event>,
    stopped: BoxFuture<'static, ()>,
    heartbeat: Duration,
    /// The deadline for final events. Set when the node stops.
    deadline: Option<Instant>,
}

impl EventEncoder {
    async fn next(&mut self) -> Option<Bytes> {
        if self.deadline.is_none() {
            tokio::select! {
                // Send pending events before handling shutdown.
                biased;
                event = self.events.next() => return Some(self.frame(&event?)),
                () = &mut self.stopped => self.deadline = Some(Instant::now() + DRAIN_TIMEOUT),
                () = sleep(self.heartbeat) => return Some(Bytes::from_static(b": still here\n\n")),
            }
        }
        // The stream may still yield an event that explains the shutdown.
        let last = timeout_at(self.deadline?, self.events.next()).await;
        Some(self.frame(&last.ok()??))
    }

    /// Encodes `first` and the events that are ready after it.
    fn frame(&mut self, first: &Event) -> Bytes {
        let mut text = String::new();
        first.write(&mut text);
        while text.len() < FRAME_BYTES
            && let Some(Some(event)) = self.events.next().now_or_never()
        {
            event.write(&mut text);
        }
        Bytes::from(text)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::json;

    use super::*;
    use crate::testing::*;

    async fn next(body: &mut Body) -> Option<String> {
        let frame = within(body.frame()).await?;
        let data = frame.unwrap().into_data().unwrap();
        Some(String::from_utf8(data.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn events_are_sent_in_order_until_stream_ends() {
        let world = world().await;
        let events = [
            ("put", None, Some(json!({"text": "a\nb\r"}).to_string())),
            ("delete", Some(7), Some("1".to_owned())),
            ("progress", Some(9), None),
        ];
        let events = stream::iter(events.map(|(name, id, data)| Event { name, id, data }));
        let mut body = response(&world.node, events, HEARTBEAT).into_body();
        assert_eq!(next(&mut body).await.unwrap(), "retry: 1000\n\n");
        let first = "event: put\ndata: {\"text\":\"a\\nb\\r\"}\n\n";
        let second = "event: delete\nid: 7\ndata: 1\n\n";
        let third = "event: progress\nid: 9\n\n";
        assert_eq!(
            next(&mut body).await.unwrap(),
            [first, second, third].concat()
        );
        assert_eq!(next(&mut body).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_heartbeats_until_node_stops() {
        let world = world().await;
        let mut body = response(&world.node, stream::pending(), HEARTBEAT).into_body();
        assert_eq!(next(&mut body).await.unwrap(), "retry: 1000\n\n");
        let started_at = Instant::now();
        assert_eq!(next(&mut body).await.unwrap(), ": still here\n\n");
        assert_eq!(started_at.elapsed().as_secs(), HEARTBEAT.as_secs());
        world.node.abort();
        assert_eq!(next(&mut body).await, None);
    }
}
