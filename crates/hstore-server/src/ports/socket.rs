//! Creates listening sockets, for IPv4, IPv6, both, or a path.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use socket2::{Domain, SockAddr, Socket, Type};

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
                hstore_api::listen(&SockAddr::unix(path)?)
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
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}

/// Returns the address of `ANY_HOST`, which is IPv4's wildcard if this process cannot use IPv6.
pub(super) fn any_address() -> IpAddr {
    match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(_socket) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_unsupported) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Returns a non-blocking socket.
pub(super) fn listen(ip: IpAddr, port: u16) -> io::Result<TcpListener> {
    hstore_api::listen(&SocketAddr::new(ip, port).into())
}
