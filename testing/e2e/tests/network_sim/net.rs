//! The simulated network: link faults, connections and host reachability.
//!
//! There is no retransmission. A connection that loses data on a cut link stalls until an endpoint
//! notices, as if a middlebox had dropped its state. A held link delivers late, as TCP does after a
//! short outage.
//!
//! Invariants:
//! - Dialing over a broken link or to a powered-off host hangs.
//! - Dialing a live host whose process is dead fails with `ConnectionRefused`.
//! - Every accepted connection is counted until it is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_api::Listen;
use hstore_client::{Dial, Wire};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream};

/// Latency of a healthy link. It is at least one tick, so no packet arrives before it was sent.
pub(crate) const LATENCY_MIN: Duration = Duration::from_millis(1);
pub(crate) const LATENCY_MAX: Duration = Duration::from_millis(4);

/// The state of a link between two hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    #[default]
    Healthy,
    /// Drops packets in both directions.
    Cut,
    /// Drops packets sent by the named host.
    OneWay(String),
    /// Queues packets until the link is released.
    Held,
    /// Delivers packets with the given one-way latency.
    Slow(Duration),
}

/// A fault that is triggered by a connection's next write.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteFault {
    /// Sends half of the bytes, then resets the connection.
    Reset = 1,
    /// Sends half of the bytes, then silently drops all traffic in both directions.
    Stall = 2,
}

const HEALTHY: u8 = 0;
const RESET_PENDING: u8 = WriteFault::Reset as u8;
const STALL_PENDING: u8 = WriteFault::Stall as u8;
const RESET: u8 = 3;
const STALLED: u8 = 4;

/// One end of a connection.
struct Socket {
    /// The local host, and the port that was dialed.
    host: String,
    port: u16,
    accepted: bool,
    fault: AtomicU8,
    net: Net,
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.accepted {
            let mut state = self.net.state();
            let key = (self.host.clone(), self.port);
            if let Some(open) = state.open.get_mut(&key) {
                *open -= 1;
            }
        }
    }
}

#[derive(Default)]
struct State {
    links: BTreeMap<(String, String), Link>,
    powered_off: BTreeSet<String>,
    /// Hosts that are up but whose process is dead.
    dead: BTreeSet<String>,
    sockets: Vec<Weak<Socket>>,
    open: BTreeMap<(String, u16), usize>,
    /// Number of connections that broke in the middle of a write.
    broken: u64,
}

/// A handle to the network. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct Net {
    state: Arc<Mutex<State>>,
}

fn link_key(a: &str, b: &str) -> (String, String) {
    if a < b {
        (a.to_owned(), b.to_owned())
    } else {
        (b.to_owned(), a.to_owned())
    }
}

impl Net {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn link(&self, a: &str, b: &str) -> Link {
        let state = self.state();
        state
            .links
            .get(&link_key(a, b))
            .cloned()
            .unwrap_or_default()
    }

    /// Breaks a link if it is healthy and both hosts have power. Returns whether it did.
    pub(crate) fn break_link(&self, sim: &Sim<'_>, a: &str, b: &str, link: Link) -> bool {
        {
            let mut state = self.state();
            let powered_off = state.powered_off.contains(a) || state.powered_off.contains(b);
            let slot = state.links.entry(link_key(a, b)).or_default();
            if powered_off || *slot != Link::Healthy {
                return false;
            }
            *slot = link.clone();
        }
        match link {
            Link::Healthy => {}
            Link::Cut => sim.partition(a, b),
            Link::OneWay(from) => {
                sim.partition_oneway(from.as_str(), if from == a { b } else { a });
            }
            Link::Held => sim.hold(a, b),
            Link::Slow(latency) => sim.set_link_latency(a, b, latency),
        }
        true
    }

    pub(crate) fn repair_link(&self, sim: &Sim<'_>, a: &str, b: &str) {
        let previous = self
            .state()
            .links
            .remove(&link_key(a, b))
            .unwrap_or_default();
        match previous {
            Link::Healthy => {}
            Link::Cut | Link::OneWay(_) => sim.repair(a, b),
            Link::Held => sim.release(a, b),
            Link::Slow(_) => {
                sim.set_link_latency(a, b, LATENCY_MIN);
                sim.set_link_max_message_latency(a, b, LATENCY_MAX);
            }
        }
    }

    /// Repairs every link, and disarms the write faults that have not fired, which would otherwise
    /// break idle connections later. Connections that are already broken stay broken.
    pub(crate) fn repair_all(&self, sim: &Sim<'_>) {
        let broken: Vec<_> = self.state().links.keys().cloned().collect();
        for (a, b) in broken {
            self.repair_link(sim, &a, &b);
        }
        for socket in self.sockets() {
            if let RESET_PENDING | STALL_PENDING = socket.fault.load(Ordering::Relaxed) {
                socket.fault.store(HEALTHY, Ordering::Relaxed);
            }
        }
    }

    fn sockets(&self) -> Vec<Arc<Socket>> {
        let state = self.state();
        state.sockets.iter().filter_map(Weak::upgrade).collect()
    }

    /// Powers off a host, so that its peers do not even see its connections close. Returns `false`
    /// and does nothing if any of its links is already broken.
    pub(crate) fn power_off(&self, sim: &Sim<'_>, host: &str, others: &[String]) -> bool {
        {
            let mut state = self.state();
            let broken = |other: &String| {
                state
                    .links
                    .get(&link_key(host, other))
                    .is_some_and(|link| *link != Link::Healthy)
            };
            if others.iter().any(broken) {
                return false;
            }
            state.powered_off.insert(host.to_owned());
        }
        for other in others {
            sim.partition(host, other.as_str());
        }
        true
    }

    /// Marks a host's process as dead, so that the host refuses connections.
    pub(crate) fn mark_dead(&self, host: &str) {
        self.state().dead.insert(host.to_owned());
    }

    /// Undoes `power_off` or `mark_dead`.
    pub(crate) fn restore_host(&self, sim: &Sim<'_>, host: &str, others: &[String]) {
        let was_off = {
            let mut state = self.state();
            state.dead.remove(host);
            state.powered_off.remove(host)
        };
        if was_off {
            let powered_off = self.state().powered_off.clone();
            for other in others.iter().filter(|other| !powered_off.contains(*other)) {
                sim.repair(host, other.as_str());
            }
        }
    }

    /// Arms `fault` on the healthy connections of `host`, optionally only for `port`. Returns their
    /// number.
    pub(crate) fn arm_fault(&self, host: &str, port: Option<u16>, fault: WriteFault) -> usize {
        let sockets = self.sockets();
        let targets = sockets
            .iter()
            .filter(|socket| socket.host == host && port.is_none_or(|port| socket.port == port));
        let armed = targets.map(|socket| {
            let result = socket.fault.compare_exchange(
                HEALTHY,
                fault as u8,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            usize::from(result.is_ok())
        });
        armed.sum()
    }

    pub(crate) fn broken_count(&self) -> u64 {
        self.state().broken
    }

    /// Returns the number of accepted connections that are open at `host:port`.
    pub(crate) fn open_count(&self, host: &str, port: u16) -> usize {
        let state = self.state();
        state
            .open
            .get(&(host.to_owned(), port))
            .copied()
            .unwrap_or(0)
    }

    /// Returns a dialer that connects from `host`.
    pub(crate) fn dialer(&self, host: &str) -> Arc<dyn Dial> {
        Arc::new(Dialer {
            from: host.to_owned(),
            net: self.clone(),
        })
    }

    /// Listens on `port`. `host` must be the simulated host that is currently running.
    pub(crate) async fn listen(&self, host: &str, port: u16) -> io::Result<SimListener> {
        Ok(SimListener {
            listener: TcpListener::bind(("0.0.0.0", port)).await?,
            host: host.to_owned(),
            port,
            net: self.clone(),
        })
    }

    fn register(&self, host: &str, port: u16, accepted: bool, stream: TcpStream) -> Connection {
        let socket = Arc::new(Socket {
            host: host.to_owned(),
            port,
            accepted,
            fault: AtomicU8::new(HEALTHY),
            net: self.clone(),
        });
        let mut state = self.state();
        if accepted {
            *state.open.entry((host.to_owned(), port)).or_default() += 1;
        }
        if state.sockets.len() == state.sockets.capacity() {
            state.sockets.retain(|socket| socket.strong_count() > 0);
        }
        state.sockets.push(Arc::downgrade(&socket));
        Connection { stream, socket }
    }

    fn route(&self, from: &str, to: &str) -> Route {
        let state = self.state();
        if state.powered_off.contains(from) || state.powered_off.contains(to) {
            return Route::Lost;
        }
        match state.links.get(&link_key(from, to)) {
            Some(Link::Cut) => Route::Lost,
            Some(Link::OneWay(sender)) if sender == from => Route::Lost,
            _ if state.dead.contains(to) => Route::Refused,
            _ => Route::Open,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Open,
    /// The host is up, but no process is listening.
    Refused,
    Lost,
}

struct Dialer {
    from: String,
    net: Net,
}

impl Dial for Dialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let from = self.from.clone();
        let net = self.net.clone();
        let address = address.to_owned();
        async move {
            let (host, port) = address
                .rsplit_once(':')
                .and_then(|(host, port)| Some((host.to_owned(), port.parse::<u16>().ok()?)))
                .ok_or(io::ErrorKind::InvalidInput)?;
            if net.route(&from, &host) == Route::Refused && net.link(&from, &host) == Link::Healthy
            {
                tokio::time::sleep(2 * LATENCY_MIN).await;
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let connected = TcpStream::connect((host.as_str(), port)).await;
            // Turmoil reports a lost SYN as a refused connection and never loses the reply, so
            // emulate the hang here.
            if net.route(&from, &host) == Route::Lost || net.route(&host, &from) == Route::Lost {
                return std::future::pending().await;
            }
            let connection = net.register(&from, port, false, connected?);
            Ok(Box::new(connection) as Box<dyn Wire>)
        }
        .boxed()
    }
}

pub(crate) struct SimListener {
    listener: TcpListener,
    host: String,
    port: u16,
    net: Net,
}

impl Listen for SimListener {
    type Stream = Connection;

    async fn accept(&self) -> io::Result<(Connection, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        let connection = self.net.register(&self.host, self.port, true, stream);
        Ok((connection, from))
    }
}

/// A stream that can break in the middle of a write.
pub(crate) struct Connection {
    stream: TcpStream,
    socket: Arc<Socket>,
}

impl Connection {
    fn fault(&self) -> u8 {
        self.socket.fault.load(Ordering::Relaxed)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.fault() {
            RESET => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            STALLED => Poll::Pending,
            _ => Pin::new(&mut self.stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let fault = self.fault();
        match fault {
            RESET => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            STALLED => Poll::Ready(Ok(bytes.len())),
            RESET_PENDING | STALL_PENDING => {
                let half = bytes.len().div_ceil(2);
                let written =
                    ready!(Pin::new(&mut self.stream).poll_write(context, &bytes[..half]))?;
                let done = if fault == RESET_PENDING {
                    RESET
                } else {
                    STALLED
                };
                self.socket.fault.store(done, Ordering::Relaxed);
                self.socket.net.state().broken += 1;
                Poll::Ready(Ok(written))
            }
            _ => Pin::new(&mut self.stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.fault() {
            RESET | STALLED => Poll::Ready(Ok(())),
            _ => Pin::new(&mut self.stream).poll_shutdown(context),
        }
    }
}
