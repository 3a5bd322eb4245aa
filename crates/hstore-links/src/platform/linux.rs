//! Uses `/proc` and abstract Unix sockets (unix(7)).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net as unix;

use crate::NodeNumber;

/// Binds the socket that stands for the reservation of a TCP port.
pub(crate) fn bind_reservation(port: u16) -> io::Result<OwnedFd> {
    let name = unix::SocketAddr::from_abstract_name(format!("hstore/port/{port}"))?;
    Ok(unix::UnixListener::bind_addr(&name)?.into())
}

/// Returns which of `processes` owns the socket that is connected from `local` to `remote`. This
/// scans the TCP table and their file descriptors.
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

/// Looks up a socket's inode number in `/proc/net/tcp`.
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let local = proc_address(local)?;
    let remote = proc_address(remote)?;
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let is_match = fields.next()? == local && fields.next()? == remote;
        if is_match {
            fields.nth(6)?.parse().ok()
        } else {
            None
        }
    })
}

/// Formats an IPv4 address as `/proc/net/tcp` does, with the IP address in native byte order.
fn proc_address(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(host) = address.ip() else {
        return None;
    };
    let host = u32::from_ne_bytes(host.octets());
    Some(format!("{host:08X}:{:04X}", address.port()))
}

fn owns_socket(pid: u32, inode: u64) -> bool {
    let wanted = format!("socket:[{inode}]");
    let Ok(handles) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    handles.flatten().any(|handle| {
        let target = std::fs::read_link(handle.path());
        target.is_ok_and(|target| target.as_os_str() == wanted.as_str())
    })
}
