//! Buffers the events of a watch between the background thread and Python.
//!
//! Invariants:
//! - Waiting consumes nothing, so a canceled wait loses no event.
//! - The buffer exceeds [`BYTES_MAX`] by at most one batch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::{KeyRange, KeyValue, Revision};
use pyo3::prelude::*;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::call::{Call, Signal};
use crate::connection::{Link, until};
use crate::convert::{Key, Seconds, Value, within};
use crate::errors::{Effect, Failure};
use crate::process::{Background, Owned};

const BYTES_MAX: usize = 1024 * 1024;

/// The memory of an event besides its key and its value.
const EVENT_BYTES: usize = 100;

/// An open watch outlasts any outage.
const RECONNECT_TIMEOUT: Duration = Duration::from_hours(10 * 365 * 24);

/// The fields of `hstore.Event`.
type Event = (Key, Option<Value>, i64);

pub(crate) enum Source {
    /// With the first revision, or 0 for the next change.
    Keys(KeyRange, Revision),
    Leader(Bytes),
}

#[pyclass(frozen, module = "hstore._native")]
pub(crate) struct Feed(Owned<Open>);

struct Open {
    buffer: watch::Sender<Buffer>,
    background: Arc<Background>,
    closed: CancellationToken,
    _close_on_drop: DropGuard,
}

#[derive(Default)]
struct Buffer {
    is_started: bool,
    /// The events, each with its size.
    events: VecDeque<(Event, usize)>,
    bytes: usize,
    end: Option<Failure>,
    /// The calls that wait for an event or the end, without a timeout.
    waiters: Vec<Signal>,
}

impl Feed {
    pub(crate) fn start(link: Arc<Link>, source: Source) -> Feed {
        let closed = link.closed.child_token();
        let open = Open {
            buffer: watch::Sender::default(),
            background: Arc::clone(&link.background),
            closed: closed.clone(),
            _close_on_drop: closed.clone().drop_guard(),
        };
        let buffer = open.buffer.clone();
        open.background.runtime.spawn(async move {
            let result = until(&closed, Box::pin(fill(&link, source, &buffer))).await;
            update(&buffer, |it| it.end = result.err());
        });
        Feed(Owned::new(open))
    }

    /// Starts a call that returns whether `is_ready` held within `timeout`, or fails with the feed.
    fn wait(&self, timeout: Option<Seconds>, is_ready: fn(&Buffer) -> bool) -> PyResult<Call> {
        let open = self.0.get()?;
        let mut buffer = open.buffer.subscribe();
        let work = async move {
            let waiting = buffer.wait_for(|it| is_ready(it) || it.end.is_some());
            match within(timeout, waiting).await {
                Some(Ok(buffer)) if is_ready(&buffer) => Ok(true),
                Some(Ok(buffer)) => Err(buffer.end.clone().unwrap_or(Failure::Closed)),
                Some(Err(_dropped)) => Err(Failure::Closed),
                None => Ok(false),
            }
        };
        Ok(Call::start(
            Arc::clone(&open.background),
            Effect::None,
            work,
        ))
    }
}

#[pymethods]
impl Feed {
    /// Waits until the watch is registered.
    fn started(&self) -> PyResult<Call> {
        self.wait(None, |it| it.is_started)
    }

    /// Returns false if `timeout` passes before there is anything to pop or to raise.
    fn ready(&self, timeout: Option<Seconds>) -> PyResult<Call> {
        let open = self.0.get()?;
        let mut call = None;
        open.buffer.send_if_modified(|it| {
            if timeout.is_none() && it.events.is_empty() && it.end.is_none() {
                let (waiting, signal) = Call::signaled(Arc::clone(&open.background));
                it.waiters.retain(Signal::is_awaited);
                it.waiters.push(signal);
                call = Some(waiting);
            }
            false
        });
        call.map_or_else(|| self.wait(timeout, |it| !it.events.is_empty()), Ok)
    }

    /// Returns the next event that has arrived.
    fn pop(&self) -> PyResult<Option<Event>> {
        let open = self.0.get()?;
        if open.closed.is_cancelled() {
            return Err(Failure::Closed.raise(Effect::None));
        }
        let mut next = None;
        open.buffer.send_if_modified(|it| {
            let was_full = it.bytes >= BYTES_MAX;
            if let Some((event, bytes)) = it.events.pop_front() {
                it.bytes -= bytes;
                next = Some(event);
            }
            was_full && it.bytes < BYTES_MAX
        });
        Ok(next)
    }

    /// Blocks until there is an event.
    fn next(&self, py: Python<'_>) -> PyResult<Event> {
        loop {
            if let Some(event) = self.pop()? {
                return Ok(event);
            }
            self.ready(None)?.wait(py)?;
        }
    }

    fn is_closed(&self) -> bool {
        self.0.own().is_some_and(|it| it.closed.is_cancelled())
    }

    fn close(&self) {
        if let Some(open) = self.0.own() {
            open.closed.cancel();
        }
    }
}

async fn fill(link: &Link, source: Source, buffer: &watch::Sender<Buffer>) -> Result<(), Failure> {
    let client = link.client().await?;
    match source {
        Source::Keys(keys, from) => {
            let mut watch = client.watch(keys).from(from).begin();
            watch.ready().await?;
            buffer.send_modify(|it| it.is_started = true);
            let mut watch = watch.with_reconnect_timeout(RECONNECT_TIMEOUT);
            loop {
                let changes = watch.next().await?.changes.into_iter();
                push(buffer, changes.map(|it| (it.pair, it.deleted))).await;
            }
        }
        Source::Leader(name) => {
            client.leader(name.clone()).await?;
            buffer.send_modify(|it| it.is_started = true);
            let mut leaders = client.observe(name);
            loop {
                push(buffer, [(leaders.next().await?, false)].into_iter()).await;
            }
        }
    }
}

/// Changes the buffer, and then wakes its waiters.
fn update(buffer: &watch::Sender<Buffer>, change: impl FnOnce(&mut Buffer)) {
    let mut waiters = Vec::new();
    buffer.send_modify(|it| {
        change(it);
        waiters = std::mem::take(&mut it.waiters);
    });
    waiters.into_iter().for_each(Signal::send);
}

/// Adds pairs and whether each was deleted, and then waits for room.
async fn push(buffer: &watch::Sender<Buffer>, changes: impl Iterator<Item = (KeyValue, bool)>) {
    update(buffer, |buffer| {
        for (pair, is_deleted) in changes {
            let bytes = EVENT_BYTES + pair.key.len() + pair.value.len();
            let value = (!is_deleted).then_some(Value(pair.value));
            let event = (Key(pair.key), value, pair.mod_revision.0);
            buffer.bytes += bytes;
            buffer.events.push_back((event, bytes));
        }
    });
    drop(buffer.subscribe().wait_for(|it| it.bytes < BYTES_MAX).await);
}
