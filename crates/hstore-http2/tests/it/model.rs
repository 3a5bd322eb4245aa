//! A property test over arbitrary interleavings of client frames and handler actions. It checks
//! that nothing panics, flow control is respected and no wakeup is lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::BytesMut;
use hstore_http2::{Body, Limits, Responder};
use http::HeaderMap;
use proptest::prelude::*;

use crate::frames::*;

/// One event. Streams are identified by an index that counts back from the most recently opened.
#[derive(Clone, Debug)]
enum Step {
    Client(ClientFrame),
    Handler(Action),
    Shutdown,
    /// The socket accepts no output during the next run of the driver.
    BlockWrite,
}

#[derive(Clone, Debug)]
enum ClientFrame {
    Open(bool),
    Data(usize, usize, u8),
    Trailers(usize),
    Reset(usize),
    ConnectionWindow(u32),
    StreamWindow(usize, u32),
    InitialWindow(u32),
    Pong,
    GoAway,
    Raw(u8, u8, usize, Vec<u8>),
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Head(usize, bool),
    Send(usize, usize, bool),
    Complete(usize, usize),
    End(usize),
    Read(usize),
    DropResponder(usize),
    DropBody(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => client_frame().prop_map(Step::Client),
        30 => handler_action().prop_map(Step::Handler),
        1 => Just(Step::BlockWrite),
        // Keep steps that eventually close the connection rare.
        1 => prop_oneof![
            1 => Just(Step::Client(ClientFrame::GoAway)),
            1 => Just(Step::Shutdown),
            1 => raw_frame().prop_map(Step::Client),
            12 => Just(Step::BlockWrite),
        ],
    ]
}

fn indexes() -> std::ops::Range<usize> {
    0..30
}

fn client_frame() -> impl Strategy<Value = ClientFrame> {
    let flags = prop::sample::select(vec![0, END_STREAM, PADDED, PADDED | END_STREAM]);
    prop_oneof![
        6 => any::<bool>().prop_map(ClientFrame::Open),
        6 => (indexes(), 0..80_usize, flags).prop_map(|(index, bytes, flags)| ClientFrame::Data(index, bytes, flags)),
        1 => indexes().prop_map(ClientFrame::Trailers),
        2 => indexes().prop_map(ClientFrame::Reset),
        3 => (1..200_u32).prop_map(ClientFrame::ConnectionWindow),
        3 => (indexes(), 1..200_u32).prop_map(|(index, bytes)| ClientFrame::StreamWindow(index, bytes)),
        3 => (0..300_u32).prop_map(ClientFrame::InitialWindow),
        1 => Just(ClientFrame::Pong),
    ]
}

fn raw_frame() -> impl Strategy<Value = ClientFrame> {
    // Other frame types would invalidate the model of the client's state.
    let kinds = vec![
        DATA,
        PRIORITY,
        RST_STREAM,
        PUSH_PROMISE,
        PING,
        GOAWAY,
        CONTINUATION,
        99,
    ];
    let payload = prop::collection::vec(0..9_u8, 0..9);
    (prop::sample::select(kinds), any::<u8>(), indexes(), payload)
        .prop_map(|(kind, flags, index, payload)| ClientFrame::Raw(kind, flags, index, payload))
}

fn handler_action() -> impl Strategy<Value = Action> {
    let is_last = || prop::bool::weighted(0.1);
    prop_oneof![
        4 => (indexes(), is_last()).prop_map(|(index, is_last)| Action::Head(index, is_last)),
        12 => (indexes(), 1..400_usize, is_last())
            .prop_map(|(index, bytes, is_last)| Action::Send(index, bytes, is_last)),
        3 => (indexes(), 1..200_usize).prop_map(|(index, bytes)| Action::Complete(index, bytes)),
        1 => indexes().prop_map(Action::End),
        6 => indexes().prop_map(Action::Read),
        1 => indexes().prop_map(Action::DropResponder),
        1 => indexes().prop_map(Action::DropBody),
    ]
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A manually polled task that tracks whether it has been woken.
pub(crate) struct MockTask<T> {
    pub(crate) inner: T,
    woken: Arc<WakeFlag>,
    is_pending: bool,
    is_finished: bool,
}

impl<T> MockTask<T> {
    pub(crate) fn new(inner: T) -> MockTask<T> {
        MockTask {
            inner,
            woken: Arc::default(),
            is_pending: false,
            is_finished: false,
        }
    }

    pub(crate) fn poll<R>(
        &mut self,
        poll: impl FnOnce(&mut T, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        self.woken.0.store(false, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(&self.woken));
        let polled = poll(&mut self.inner, &mut Context::from_waker(&waker));
        self.is_pending = polled.is_pending();
        polled
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.is_pending && self.woken.0.load(Ordering::Relaxed)
    }

    fn is_asleep(&self) -> bool {
        self.is_pending && !self.woken.0.load(Ordering::Relaxed)
    }
}

struct World {
    client: TestClient,
    streams: Vec<u32>,
    responders: BTreeMap<u32, MockTask<Responder>>,
    bodies: BTreeMap<u32, MockTask<Body>>,
    /// The model of the client's receive windows.
    initial_window: i64,
    window: i64,
    stream_windows: BTreeMap<u32, i64>,
    driver: Arc<WakeFlag>,
    write_blocked: bool,
    /// Whether the driver last parked on a blocked write.
    is_unflushed: bool,
}

impl World {
    fn new() -> World {
        // Use up most of the connection window first.
        const USED_BYTES: usize = 65_400;
        let mut client = TestClient::with_limits(Limits {
            streams_max: 40,
            early_resets_max: 10,
            faults_max: 1000,
            ..LIMITS
        });
        client.send(&[setting(4, USED_BYTES as u32), request(1)].concat());
        let mut first = client.accept().into_responder();
        let mut remaining = USED_BYTES;
        while remaining > 0 {
            let data = vec![b'x'; remaining];
            let sent = poll_once(|context| first.poll_send(context, &data, true));
            remaining -= sent.flatten().unwrap_or_default();
            client.receive();
        }
        client.send(&setting(4, 50));
        client.receive();
        let mut world = World {
            client,
            streams: vec![1],
            responders: BTreeMap::new(),
            bodies: BTreeMap::new(),
            initial_window: 50,
            window: 65_535 - USED_BYTES as i64,
            stream_windows: BTreeMap::from([(1, 0)]),
            driver: Arc::default(),
            write_blocked: false,
            is_unflushed: false,
        };
        for _ in 0..25 {
            world.step(Step::Client(ClientFrame::Open(true)));
        }
        // Block more streams than the connection notifies at a time.
        for index in 0..25 {
            world.step(Step::Handler(Action::Send(index, 100, false)));
        }
        world
    }

    fn stream(&self, index: usize) -> u32 {
        let last = self.streams.len().saturating_sub(1);
        self.streams
            .get(last.saturating_sub(index))
            .copied()
            .unwrap_or(1)
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Client(input) => {
                // Check pending output against the windows before this frame changes them.
                self.drain();
                let input = self.encode(input);
                self.client.send(&input);
            }
            Step::Handler(action) => {
                self.perform(action);
                if !self.is_unflushed && !self.driver.0.load(Ordering::Relaxed) {
                    return;
                }
            }
            Step::Shutdown => self.client.connection.graceful_shutdown(),
            Step::BlockWrite => self.write_blocked = true,
        }
        self.drive();
    }

    fn encode(&mut self, input: ClientFrame) -> Vec<u8> {
        match input {
            ClientFrame::Open(end_stream) => {
                let stream = 2 * self.streams.len() as u32 + 1;
                self.streams.push(stream);
                self.stream_windows.insert(stream, self.initial_window);
                let path = format!("/{stream}");
                let block = [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat();
                let flags = if end_stream { END_STREAM } else { 0 };
                frame(HEADERS, END_HEADERS | flags, stream, &block)
            }
            ClientFrame::Data(index, bytes, flags) => {
                let mut payload = vec![0; bytes];
                if flags & PADDED != 0 {
                    payload.insert(0, bytes as u8 / 2);
                }
                frame(DATA, flags, self.stream(index), &payload)
            }
            ClientFrame::Trailers(index) => {
                let flags = END_HEADERS | END_STREAM;
                frame(HEADERS, flags, self.stream(index), &field("a", "b"))
            }
            ClientFrame::Reset(index) => u32_frame(RST_STREAM, self.stream(index), 8),
            ClientFrame::ConnectionWindow(bytes) => {
                self.window += i64::from(bytes);
                u32_frame(WINDOW_UPDATE, 0, bytes)
            }
            ClientFrame::StreamWindow(index, bytes) => {
                let stream = self.stream(index);
                *self.stream_windows.entry(stream).or_default() += i64::from(bytes);
                u32_frame(WINDOW_UPDATE, stream, bytes)
            }
            ClientFrame::InitialWindow(bytes) => {
                let delta = i64::from(bytes) - self.initial_window;
                self.initial_window += delta;
                self.stream_windows
                    .values_mut()
                    .for_each(|window| *window += delta);
                setting(4, bytes)
            }
            ClientFrame::Pong => frame(PING, ACK, 0, b"the-last"),
            ClientFrame::GoAway => frame(GOAWAY, 0, 0, &[0; 8]),
            ClientFrame::Raw(kind, flags, index, payload) => {
                frame(kind, flags, self.stream(index), &payload)
            }
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Head(index, is_last) => self.respond(index, |responder| {
                responder.inner.send_head(200, &HeaderMap::new(), is_last);
                is_last
            }),
            Action::Send(index, bytes, is_last) => self.respond(index, |responder| {
                let data = vec![b'x'; bytes];
                let send = |responder: &mut Responder, context: &mut Context<'_>| {
                    responder.poll_send(context, &data, is_last)
                };
                responder.poll(send) == Poll::Ready(Some(bytes)) && is_last
            }),
            Action::Complete(index, bytes) => self.respond(index, |responder| {
                let body = |out: &mut BytesMut| out.extend_from_slice(&vec![b'w'; bytes]);
                responder.inner.try_send_complete(b"", bytes, body, b"")
            }),
            Action::End(index) => self.respond(index, |responder| {
                responder.inner.send_end();
                true
            }),
            Action::Read(index) => {
                let stream = self.stream(index);
                if let Some(body) = self.bodies.get_mut(&stream) {
                    let _read = body.poll(Body::poll_data);
                }
            }
            Action::DropResponder(index) => drop(self.responders.remove(&self.stream(index))),
            Action::DropBody(index) => drop(self.bodies.remove(&self.stream(index))),
        }
    }

    /// Runs `action` unless the response is finished. `action` returns whether it finished the
    /// response.
    fn respond(&mut self, index: usize, action: impl FnOnce(&mut MockTask<Responder>) -> bool) {
        let stream = self.stream(index);
        if let Some(responder) = self.responders.get_mut(&stream)
            && !responder.is_finished
        {
            responder.is_pending = false;
            responder.is_finished = action(responder);
        }
    }

    /// Drives the connection until there is nothing to do.
    fn drive(&mut self) {
        let write_blocked = std::mem::take(&mut self.write_blocked);
        self.driver.0.store(false, Ordering::Relaxed);
        self.client.connection.unpark();
        loop {
            while let Some(request) = self.client.connection.accept() {
                let (head, body, responder) = request.into_parts();
                let stream = head.uri.path()[1..].parse().unwrap();
                self.bodies.insert(stream, MockTask::new(body));
                self.responders.insert(stream, MockTask::new(responder));
            }
            if !write_blocked {
                self.drain();
            }
            let is_closed = self.client.connection.ended().is_some();
            let waker = Waker::from(Arc::clone(&self.driver));
            if is_closed || self.client.connection.try_park(&waker, write_blocked) {
                self.is_unflushed = write_blocked;
                return;
            }
        }
    }

    /// Asserts that no stream with capacity is asleep, unless a woken stream has yet to poll.
    fn check_wakeups(&self) {
        if self.responders.values().any(MockTask::is_woken) {
            return;
        }
        for (stream, responder) in &self.responders {
            let has_capacity = self.window > 0 && self.stream_windows[stream] > 0;
            assert!(
                !(has_capacity && responder.is_asleep()),
                "stream {stream} has capacity but was not woken"
            );
        }
    }

    /// Polls one woken responder. Returns whether there was one.
    fn poll_woken(&mut self) -> bool {
        let woken = self
            .responders
            .values_mut()
            .find(|responder| responder.is_woken());
        woken
            .map(|responder| responder.poll(Responder::poll_capacity))
            .is_some()
    }

    /// Takes the output and asserts that it fits the windows. Returns whether there was any.
    fn drain(&mut self) -> bool {
        let frames = self.client.receive();
        for frame in frames.iter().filter(|frame| frame.kind == DATA) {
            let bytes = frame.payload.len() as i64;
            let window = self.stream_windows.get_mut(&frame.stream).unwrap();
            *window -= bytes;
            self.window -= bytes;
            assert!(
                bytes == 0 || (*window >= 0 && self.window >= 0),
                "{frame:?}"
            );
        }
        !frames.is_empty()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn respects_flow_control_and_loses_no_wakeups(steps in prop::collection::vec(step(), 1..150)) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
            if world.client.connection.ended().is_some() {
                break;
            }
            if world.is_unflushed {
                continue;
            }
            assert!(!world.drain(), "output is pending but the driver was not woken");
            world.check_wakeups();
        }
        // Finally, open the window. Each stream that polls must cause the next to be woken.
        if world.client.connection.ended().is_none() {
            world.step(Step::Client(ClientFrame::ConnectionWindow(1000)));
        }
        while world.client.connection.ended().is_none() && world.poll_woken() {
            world.drive();
            world.check_wakeups();
        }
        let is_closed = world.client.connection.ended().is_some();
        for (stream, body) in &mut world.bodies {
            if body.is_asleep() {
                assert!(!is_closed && body.poll(Body::poll_data).is_pending(), "reader of stream {stream} missed a wakeup");
            }
        }
        for (stream, responder) in &mut world.responders {
            assert!(!(is_closed && responder.is_asleep()), "stream {stream} was not woken on close");
        }
    }
}
