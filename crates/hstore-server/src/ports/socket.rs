//! Creates listening sockets, for one address family or for both.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

/// The listen host that stands for all IPv4 and IPv6 addresses.
pub(super) const ANY_HOST: &str = "*";

/// Returns the address of `ANY_HOST`, which is IPv4's wildcard if this process cannot use IPv6.
pub(super) fn any_address() -> IpAddr {
    match net::socket(AddressFamily::INET6, SocketType::STREAM, None) {
        Ok(_socket) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_unsupported) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns a non-blocking socket. IPv6's wildcard accepts IPv4 too, whatever the system's default.
pub(crate) fn listen(ip: IpAddr, port: u16) -> io::Result<TcpListener> {
    let address = SocketAddr::new(ip, port);
    if ip != Ipv6Addr::UNSPECIFIED {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        return Ok(listener);
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(AddressFamily::INET6, SocketType::STREAM, flags, None)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &address)?;
    // The kernel lowers the backlog to its own limit.
    net::listen(&socket, i32::MAX)?;
    Ok(socket.into())
}
