//! Keeps the host's other users out. A node takes whatever the demo forwards for its owner's request.

use std::io;
use std::os::fd::AsFd as _;

use hstore_term::platform::socket_owner;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

/// Returns whether `stream` is still open, and was opened by the user who runs the demo or by root.
///
/// The lookup is slow on a host with many sockets, so it must not block the runtime. It is slowest
/// for closed connections, which are skipped so that they cannot fill the accept queue.
pub(crate) fn is_owners(stream: &TcpStream) -> bool {
    let find = || socket_owner(stream.peer_addr()?, stream.local_addr()?);
    block_in_place(|| {
        matches!(Handle::current().block_on(is_closed(stream)), Ok(false))
            && find().is_ok_and(|owner| !owner.is_another_user())
    })
}

async fn is_closed(stream: &TcpStream) -> io::Result<bool> {
    // tokio assumes that an accepted stream is ready. A duplicate reports the actual readiness.
    let copy = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    // A new connection is writable, so this does not wait for the client.
    let ready = copy.ready(Interest::READABLE | Interest::WRITABLE).await?;
    Ok(ready.is_read_closed())
}
