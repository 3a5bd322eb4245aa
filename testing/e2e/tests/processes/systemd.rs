//! The `sd_notify` messages that a node sends to a supervisor such as systemd, and the packaged unit
//! on old versions of systemd.

use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use hstore_harness::world::{STRACE, World, assert_contains, probe, require, server_binary, until};

use crate::etcd_mode::etcd;

const UNIT: &str = include_str!("../../../../packaging/hstore.service");

/// The calls of glibc, Rust's library and the crates that `@system-service` lacks in systemd 239.
/// With `?`, strace accepts a name that it does not know.
const UNLISTED_CALLS: &str = "?clone3,?close_range,?epoll_pwait2,?faccessat2,?fchmodat2,?openat2,\
                              ?pidfd_open,?pidfd_send_signal,?rseq";

/// A fake supervisor. It reads continuously, because the socket may queue only ten datagrams.
struct Supervisor {
    datagrams: Receiver<String>,
    lines: Vec<String>,
    /// Number of `lines` consumed by `wait_for`.
    consumed: usize,
}

impl Supervisor {
    fn bind(address: &SocketAddr) -> Supervisor {
        let socket = UnixDatagram::bind_addr(address).unwrap();
        let (sender, datagrams) = channel();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read) = socket.recv(&mut buffer) {
                let text = String::from_utf8_lossy(&buffer[..read]).into_owned();
                if sender.send(text).is_err() {
                    break;
                }
            }
        });
        Supervisor {
            datagrams,
            lines: Vec::new(),
            consumed: 0,
        }
    }

    /// Waits for a line that starts with `prefix` and follows the previous match.
    #[track_caller]
    fn wait_for(&mut self, prefix: &str) -> String {
        until(prefix, || {
            while let Ok(text) = self.datagrams.try_recv() {
                self.lines.extend(text.lines().map(str::to_owned));
            }
            let mut new = self.lines[self.consumed..].iter();
            let index = new.position(|it| it.starts_with(prefix))?;
            self.consumed += index + 1;
            Some(self.lines[self.consumed - 1].clone())
        })
    }
}

#[test]
fn node_sends_ready_watchdog_reloading_and_stopping() {
    let world = World::new();
    let path = world.path("notify");
    let mut supervisor = Supervisor::bind(&SocketAddr::from_pathname(&path).unwrap());
    let mut command = world.command(server_binary(), "");
    command
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "200000");
    let node = world.launch_with("n1", command, "start");
    supervisor.wait_for("READY=1");
    let mut node = node.ready();
    let status = supervisor.wait_for("STATUS=leader of cluster");
    assert!(status.ends_with(", 1 voter"), "{status}");
    supervisor.wait_for("WATCHDOG=1");
    let before = supervisor
        .lines
        .iter()
        .position(|line| line == "READY=1")
        .unwrap();
    assert!(
        supervisor.lines[..before]
            .iter()
            .all(|line| line == "WATCHDOG=1"),
        "{:?}",
        supervisor.lines
    );

    world.server("restart n1").ok();
    supervisor.wait_for("RELOADING=1");
    supervisor.wait_for("READY=1");
    world.server("stop n1 --standby --force").ok();
    supervisor.wait_for("STATUS=in standby");
    supervisor.wait_for("WATCHDOG=1");
    world.server("restart n1").ok();
    supervisor.wait_for("RELOADING=1");
    supervisor.wait_for("READY=1");
    assert!(
        !supervisor.lines.iter().any(|line| line == "STOPPING=1"),
        "{:?}",
        supervisor.lines
    );

    node.stop();
    supervisor.wait_for("STOPPING=1");
}

#[test]
#[cfg(all(target_os = "linux", not(hstore_portable)))]
fn abstract_notify_socket_works_and_missing_socket_is_ignored() {
    use std::ffi::OsString;
    use std::os::linux::net::SocketAddrExt as _;

    let world = World::new();
    let name = format!("hstore-test-{}", std::process::id());
    let mut supervisor = Supervisor::bind(&SocketAddr::from_abstract_name(&name).unwrap());
    let mut command = world.command(server_binary(), "");
    command
        .env("NOTIFY_SOCKET", OsString::from(format!("@{name}")))
        .env("WATCHDOG_USEC", "100000")
        .env("WATCHDOG_PID", "1");
    let mut first = world.launch_with("n1", command, "start").ready();
    supervisor.wait_for("READY=1");
    first.stop();
    supervisor.wait_for("STOPPING=1");
    assert!(
        !supervisor.lines.iter().any(|line| line == "WATCHDOG=1"),
        "{:?}",
        supervisor.lines
    );

    let mut command = world.command(server_binary(), "");
    command.env("NOTIFY_SOCKET", world.path("nobody"));
    let mut alone = world.launch_with("n2", command, "start").ready();
    alone.stop();
}

#[test]
fn node_with_etcd_flags_is_ready_only_with_a_leader() {
    let world = World::new();
    let path = world.path("notify");
    let [a, b] = ["a", "b"].map(|name| format!("{name}=http://{}", world.addresses(name).peer));
    let member = |name| {
        etcd(
            &world,
            name,
            "http",
            &format!("--name {name} --initial-cluster {a},{b}"),
        )
    };
    let mut nodes = ["a", "b"].map(|name| world.spawn(name, &mut member(name)));
    for node in &mut nodes {
        node.await_output("ready to serve client requests");
    }
    drop(nodes);
    let mut supervisor = Supervisor::bind(&SocketAddr::from_pathname(&path).unwrap());
    let mut alone = world.spawn("alone", member("a").env("NOTIFY_SOCKET", &path));
    supervisor.wait_for("STATUS=");
    assert_eq!(supervisor.lines[0], "STATUS=waiting for a leader");
    assert!(!alone.output().contains("ready to serve"));
    let _b = world.spawn("b", &mut member("b"));
    supervisor.wait_for("READY=1");
    alone.await_output("ready to serve client requests");
}

/// Returns the values of a directive in the unit.
fn directive(name: &str) -> Vec<&'static str> {
    let pairs = UNIT.lines().filter_map(|line| line.split_once('='));
    let matches = pairs.filter(|(key, _)| *key == name);
    matches.map(|(_, value)| value).collect()
}

#[test]
fn node_runs_under_the_system_call_filter_of_systemd_239() {
    require!(probe(STRACE));
    let world = World::new();
    let fault = format!("error={}", directive("SystemCallErrorNumber")[0]);
    let start = || {
        let filtered = world.strace(UNLISTED_CALLS, &fault);
        world.launch_with("n1", filtered, "start --tls").ready()
    };
    let mut node = start();
    node.cli("set key value").ok();
    world.server("stop n1").ok();
    assert_eq!(node.wait_exit().0, 0);
    assert_contains(&start().cli("get key").ok(), "value");
}

/// Without the colon, systemd 247 and 248 abort. With a source, they refuse a start without the file.
#[test]
fn unit_names_its_credentials_with_an_empty_source() {
    let credentials = directive("LoadCredential");
    assert!(!credentials.is_empty() && credentials.iter().all(|it| it.ends_with(':')));
}
