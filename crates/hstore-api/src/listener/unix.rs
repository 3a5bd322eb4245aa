//! Accepts connections on a Unix socket.
//!
//! The descriptors are held in the TCP types, whose reads and writes work on any stream socket.
//! A second stream type would compile the whole request path twice.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicU16, Ordering};

use rustix::net::{AddressFamily, getsockname};
use tokio::net::{TcpListener, TcpStream, UnixListener};

pub(super) fn is_unix(listener: &TcpListener) -> bool {
    getsockname(listener).is_ok_and(|address| address.address_family() == AddressFamily::UNIX)
}

/// Returns the next connection. Its remote address is `0.0.0.0`, with a sequence number as the
/// port, because fair queueing distinguishes clients by address. Cancel safe.
pub(super) async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    static ACCEPTED: AtomicU16 = AtomicU16::new(0);
    let listener = UnixListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
    let (stream, _unnamed) = listener.accept().await?;
    let stream = TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())?;
    let number = ACCEPTED.fetch_add(1, Ordering::Relaxed);
    Ok((stream, (Ipv4Addr::UNSPECIFIED, number).into()))
}
