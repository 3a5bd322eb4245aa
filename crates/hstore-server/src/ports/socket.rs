//! Creates listening sockets, for IPv4, IPv6, both, or a path.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};

/// The listen host that stands for all IPv4 and IPv6 addresses.
pub(super) const ANY_HOST: &str = "*";

/// The address of a listener. A Unix socket is held as a `TcpListener` too, which `hstore_api`
/// recognizes when it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl ListenAddress {
    pub(crate) fn of(socket: &TcpListener) -> io::Result<ListenAddress> {
        socket
            .local_addr()
            .map(ListenAddress::Tcp)
            .or_else(|error| {
                let address =
                    UnixListener::from(OwnedFd::from(socket.try_clone()?)).local_addr()?;
                Ok(ListenAddress::Unix(
                    address.as_pathname().ok_or(error)?.to_owned(),
                ))
            })
    }

    /// Returns a non-blocking socket.
    pub(crate) fn listen(&self) -> io::Result<TcpListener> {
        match self {
            ListenAddress::Tcp(address) => listen(address.ip(), address.port()),
            ListenAddress::Unix(path) => {
                remove_unused_socket(path)?;
                let socket = UnixListener::bind(path)?;
                socket.set_nonblocking(true)?;
                Ok(OwnedFd::from(socket).into())
            }
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Tcp(address) => address.fmt(f),
            ListenAddress::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Removes `path` if it is a socket on which no process listens.
pub(crate) fn remove_unused_socket(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
        return Ok(());
    }
    // A blocking socket would wait for a listener whose backlog is full.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let probe = net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    match net::connect(probe, &SocketAddrUnix::new(path)?) {
        Err(rustix::io::Errno::CONNREFUSED) => fs::remove_file(path),
        _ => Ok(()),
    }
}

/// Returns the address of `ANY_HOST`, which is IPv4's wildcard if this process cannot use IPv6.
pub(super) fn any_address() -> IpAddr {
    match net::socket(AddressFamily::INET6, SocketType::STREAM, None) {
        Ok(_socket) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_unsupported) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns a non-blocking socket. IPv6's wildcard accepts IPv4 too, whatever the system's default.
pub(super) fn listen(ip: IpAddr, port: u16) -> io::Result<TcpListener> {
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
