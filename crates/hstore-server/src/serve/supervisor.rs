//! Reports readiness, status, liveness and shutdown to a supervisor such as systemd, using the
//! `sd_notify(3)` protocol.
//!
//! Invariants:
//! - Without a supervisor, nothing is sent.
//! - An unresponsive supervisor never blocks or fails the node.
//! - `READY=1` is sent only once the node is serving, and is not lost if the socket's queue is
//!   full.
//! - `WATCHDOG=1` is sent by the task that handles signals and failures, so it stops if that task
//!   or the process hangs. It does not depend on quorum.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{self, SocketAddr};
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_node::{LeaderState, Node, Role};
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Variables that hold the watchdog timeout in microseconds and the process that it applies to.
const WATCHDOG_USEC: &str = "WATCHDOG_USEC";
const WATCHDOG_PID: &str = "WATCHDOG_PID";

const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Supervisor {
    socket: Option<UnixDatagram>,
    watchdog_interval: Option<Duration>,
}

impl Supervisor {
    /// Connects to `NOTIFY_SOCKET`. The variable stays set, because an in-place restart needs it
    /// again.
    pub(crate) fn from_env() -> Supervisor {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let socket = variable(NOTIFY_SOCKET).and_then(|address| match connect(&address) {
            Ok(socket) => Some(socket),
            Err(error) => {
                tracing::warn!(%error, ?address, "cannot connect to the supervisor");
                None
            }
        });
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        let is_for_us = number(WATCHDOG_PID).is_none_or(|pid| pid == u64::from(std::process::id()));
        let period = number(WATCHDOG_USEC).filter(|usec| is_for_us && *usec > 0);
        Supervisor {
            socket,
            // Ping at half the timeout, as is conventional, so that one late ping is harmless.
            watchdog_interval: period.map(|usec| Duration::from_micros(usec.div_ceil(2))),
        }
    }

    /// Reports readiness during a takeover, so that the next member can be replaced.
    pub(crate) async fn forwarding(&self) {
        self.notify("READY=1\nSTATUS=forwarding clients to etcd")
            .await;
    }

    /// Keeps the unit active, even if standby began before the node was ready.
    pub(crate) async fn in_standby(&self) {
        self.notify("READY=1\nSTATUS=in standby").await;
    }

    async fn notify(&self, lines: &str) {
        if let Some(socket) = &self.socket
            && let Ok(sent) =
                tokio::time::timeout(Duration::from_secs(5), socket.send(lines.as_bytes())).await
        {
            log_send_error(sent, lines);
        }
    }

    pub(crate) fn stopping(&self) {
        self.try_notify("STOPPING=1\nSTATUS=stopping");
    }

    /// Reports an in-place restart as a reload: the process keeps its PID and sends `READY=1`
    /// again.
    pub(crate) fn restarting(&self) {
        self.try_notify("RELOADING=1\nSTATUS=restarting");
    }

    /// Sends periodic watchdog pings. Never returns.
    pub(crate) async fn run_watchdog(&self) {
        let Some(period) = self.watchdog_interval.filter(|_| self.socket.is_some()) else {
            return std::future::pending::<()>().await;
        };
        let mut ticker = interval(period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            self.try_notify("WATCHDOG=1");
        }
    }

    /// Waits until the node has caught up with a leader, and logs etcd's readiness line.
    pub(crate) async fn wait_until_serving(&self, node: &Node) {
        while node.caught_up(Instant::now() + READ_TIMEOUT).await.is_err() {
            self.try_notify("STATUS=waiting for a leader");
            sleep(READ_RETRY_DELAY).await;
        }
        if node.leader_state().borrow().membership.members.len() > 1 {
            log_peer_connection();
        }
        tracing::info!("ready to serve client requests");
    }

    /// Sends `READY=1`, then the node's status on every change. Waits if the queue is full, because
    /// a supervisor that misses `READY=1` kills the node. Never returns.
    pub(crate) async fn report_status(
        &self,
        mut state: watch::Receiver<LeaderState>,
        cluster: &str,
    ) {
        let mut ready = "READY=1\n";
        while let Some(socket) = &self.socket {
            let status = status_line(&state.borrow_and_update(), cluster);
            let lines = format!("{ready}STATUS={status}");
            log_send_error(socket.send(lines.as_bytes()).await, &lines);
            ready = "";
            if state.changed().await.is_err() {
                break;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Sends a notification, dropping it if the queue is full.
    fn try_notify(&self, lines: &str) {
        if let Some(socket) = &self.socket {
            log_send_error(socket.try_send(lines.as_bytes()), lines);
        }
    }
}

/// Logs the line of etcd that Bitnami's entrypoint waits for, unless it sees that of a removal.
pub(super) fn log_peer_connection() {
    tracing::info!("established TCP streaming connection with remote peer");
}

fn log_send_error(sent: io::Result<usize>, lines: &str) {
    if let Err(error) = sent {
        tracing::debug!(%error, lines, "failed to notify the supervisor");
    }
}

fn status_line(state: &LeaderState, cluster: &str) -> String {
    let term = state.term.0;
    let members = state.membership.members.keys();
    let is_voter = |node: &&NodeId| state.membership.is_voter(**node);
    let voters = match members.filter(is_voter).count() {
        1 => "1 voter".to_owned(),
        voters => format!("{voters} voters"),
    };
    match (state.role, state.quorum) {
        (Role::Stopped, _) => "stopped".to_owned(),
        (_, false) => format!("no quorum in cluster {cluster}, term {term}, {voters}"),
        (role, true) => format!(
            "{} of cluster {cluster}, term {term}, {voters}",
            role.as_str()
        ),
    }
}

fn connect(address: &OsStr) -> io::Result<UnixDatagram> {
    let bytes = address.as_bytes();
    let target = match bytes.split_first() {
        Some((b'@', name)) => hstore_term::platform::abstract_address(name)?,
        Some((b'/', _)) => SocketAddr::from_pathname(address)?,
        _ => {
            let message = "neither a path nor an abstract name";
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
    };
    let socket = net::UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect_addr(&target)?;
    UnixDatagram::from_std(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn supervisor(listener: &std::path::Path) -> Supervisor {
        Supervisor {
            socket: Some(connect(listener.as_os_str()).unwrap()),
            watchdog_interval: Some(Duration::from_millis(1)),
        }
    }

    async fn next(listener: &UnixDatagram) -> String {
        let mut buffer = [0; 512];
        let read = listener.recv(&mut buffer).await.unwrap();
        String::from_utf8_lossy(&buffer[..read]).into_owned()
    }

    #[tokio::test]
    async fn full_queue_drops_watchdog_pings_but_not_ready() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        let supervisor = supervisor(&path);
        // Overflow the socket's queue. `try_send` sends nothing until tokio has seen it writable.
        let socket = supervisor.socket.as_ref().unwrap();
        socket.writable().await.unwrap();
        for _ in 0..100_000 {
            supervisor.try_notify("WATCHDOG=1");
        }
        let (_state, receiver) = watch::channel(LeaderState::default());
        let receive = async {
            loop {
                let lines = next(&listener).await;
                if lines != "WATCHDOG=1" {
                    return lines;
                }
            }
        };
        tokio::select! {
            biased;
            () = supervisor.report_status(receiver, "k7f2") => unreachable!("never returns"),
            lines = receive => {
                assert_eq!(lines, "READY=1\nSTATUS=no quorum in cluster k7f2, term 0, 0 voters");
            }
        }
        drop(listener);
        supervisor.stopping();
    }

    #[tokio::test]
    async fn watchdog_pings_repeat() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        let supervisor = supervisor(&path);
        tokio::select! {
            () = supervisor.run_watchdog() => unreachable!("never returns"),
            () = async {
                for _ in 0..3 {
                    assert_eq!(next(&listener).await, "WATCHDOG=1");
                }
            } => {}
        }
    }

    #[tokio::test]
    async fn invalid_socket_address_is_rejected() {
        for address in ["notify", "vsock:2:3", ""] {
            assert!(connect(OsStr::new(address)).is_err(), "{address}");
        }
        assert!(connect(OsStr::new("/no/such/socket")).is_err());
    }

    #[test]
    fn status_line_shows_role_and_quorum() {
        let mut state = LeaderState::default();
        assert_eq!(
            status_line(&state, "k7f2"),
            "no quorum in cluster k7f2, term 0, 0 voters"
        );
        state.role = Role::Leader;
        state.quorum = true;
        assert_eq!(
            status_line(&state, "k7f2"),
            "leader of cluster k7f2, term 0, 0 voters"
        );
    }
}
