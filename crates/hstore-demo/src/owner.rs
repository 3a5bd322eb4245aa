//! Keeps the host's other users out. A node takes whatever the demo forwards for its owner's request.

use hstore_term::platform::socket_owner;
use tokio::net::TcpStream;
use tokio::task::block_in_place;

/// Returns whether `stream` was opened by the user who runs the demo, or by root.
pub(crate) fn is_owners(stream: &TcpStream) -> bool {
    let find = || socket_owner(stream.peer_addr()?, stream.local_addr()?);
    // The lookup is slow on a host with many sockets. If it delayed the relayed heartbeats, the nodes
    // would open connections faster than they can be checked.
    block_in_place(find).is_ok_and(|owner| !owner.is_another_user())
}
