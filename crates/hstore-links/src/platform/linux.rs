//! Uses `/proc`, `sock_diag(7)` and abstract Unix sockets (unix(7)).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net as unix;

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use crate::NodeNumber;

/// Binds the socket that stands for the reservation of a TCP port.
pub(crate) fn bind_reservation(port: u16) -> io::Result<OwnedFd> {
    let name = unix::SocketAddr::from_abstract_name(format!("hstore/port/{port}"))?;
    Ok(unix::UnixListener::bind_addr(&name)?.into())
}

/// Returns which of `processes` owns the socket that is connected from `local` to `remote`. This
/// scans their file descriptors.
pub(crate) fn socket_owner(
    local: SocketAddr,
    remote: SocketAddr,
    processes: &BTreeMap<NodeNumber, u32>,
) -> Option<NodeNumber> {
    if processes.is_empty() {
        return None;
    }
    let inode = socket_inode(local, remote)?;
    let owner = processes.iter().find(|(_, pid)| owns_socket(**pid, inode));
    owner.map(|(node, _)| *node)
}

/// Asks the kernel for the inode number of one IPv4 socket. Reading the whole table of sockets for
/// each connection would delay it until it times out, and the retries would add to the load.
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;
    const REQUEST_BYTES: u32 = 72;
    /// The offset of `idiag_inode` in the response.
    const INODE: usize = 84;

    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let request = [
        // `nlmsghdr`, without a sequence number or a port ID.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, without extensions, and for all states.
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`, with addresses of 16 bytes, any interface and no cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let kernel = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let mut kernel = File::from(kernel.ok()?);
    kernel.write_all(&request.concat()).ok()?;
    let mut response = [0; INODE + 4];
    kernel.read_exact(&mut response).ok()?;
    // An error has another type. It repeats the request, so it is long enough for the read.
    let is_found = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    is_found.then_some(u32::from_ne_bytes(*response.last_chunk()?))
}

fn owns_socket(pid: u32, inode: u32) -> bool {
    let wanted = format!("socket:[{inode}]");
    let Ok(handles) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    handles.flatten().any(|handle| {
        let target = std::fs::read_link(handle.path());
        target.is_ok_and(|target| target.as_os_str() == wanted.as_str())
    })
}
