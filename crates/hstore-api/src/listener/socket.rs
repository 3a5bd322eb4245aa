//! Creates listening sockets, and sets the options of accepted connections.

use std::io;
use std::net::{Ipv6Addr, TcpListener};
use std::time::Duration;

use rustix::net::sockopt;
use socket2::{SockAddr, Socket, Type};
use tokio::net::TcpStream;

/// etcd's values. A silent connection is dropped after 165 s. A client that only waits for events
/// misses the reset during an outage, and then waits forever, so a shorter time does harm.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const TCP_KEEPALIVE_PROBES: u32 = 9;

/// Returns a non-blocking TCP or Unix socket that listens with the kernel's largest backlog, since
/// all clients reconnect at once after a failover.
///
/// IPv6's wildcard accepts IPv4 too, whatever the system's default.
pub fn listen(address: &SockAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    if let Some(address) = address.as_socket() {
        socket.set_reuse_address(true)?;
        if address.ip() == Ipv6Addr::UNSPECIFIED {
            socket.set_only_v6(false)?;
        }
    }
    socket.bind(address)?;
    // The kernel lowers the backlog to its own limit.
    socket.listen(i32::MAX)?;
    Ok(socket.into())
}

pub(super) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // HTTP/1 cannot detect a dead client during a long-lived response such as a watch.
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, TCP_KEEPALIVE_PROBES)?;
    Ok(())
}
