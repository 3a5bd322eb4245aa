//! Identifies the node that opened a connection.
//!
//! A node with its own source IP address is identified by that address. Otherwise the process that
//! owns the socket is looked up in `/proc`. This scans the TCP table and the nodes' file
//! descriptors, so it only suits small clusters.
//!
//! Invariants:
//! - A connection that belongs to no node gets the number 0, to which no rule applies.
//! - `/proc` is never read for a registered IP address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::NodeNumber;

/// The source IP addresses and process IDs that identify nodes.
#[derive(Debug, Default)]
pub struct Origins {
    registry: Mutex<Registry>,
}

#[derive(Clone, Debug, Default)]
struct Registry {
    hosts: BTreeMap<IpAddr, NodeNumber>,
    processes: BTreeMap<NodeNumber, u32>,
}

impl Origins {
    /// Registers `host` as a source IP address that only `node` uses.
    pub fn register_host(&self, node: NodeNumber, host: IpAddr) {
        self.lock().hosts.insert(host, node);
    }

    /// Registers the current process ID of `node`.
    pub fn register_process(&self, node: NodeNumber, pid: u32) {
        self.lock().processes.insert(node, pid);
    }

    /// Returns the node that owns the socket connected from `local` to `remote`, or 0.
    pub(crate) fn origin(&self, local: SocketAddr, remote: SocketAddr) -> NodeNumber {
        let registry = self.lock().clone();
        if let Some(node) = registry.hosts.get(&local.ip()) {
            return *node;
        }
        if registry.processes.is_empty() {
            return 0;
        }
        let Some(inode) = socket_inode(local, remote) else {
            return 0;
        };
        let mut processes = registry.processes.iter();
        let owner = processes.find(|(_, pid)| owns_socket(**pid, inode));
        owner.map_or(0, |(node, _)| *node)
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Looks up a socket's inode number in `/proc/net/tcp`.
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (local, remote) = (proc_address(local)?, proc_address(remote)?);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_node_by_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let stream = std::net::TcpStream::connect(remote).unwrap();
        let local = stream.local_addr().unwrap();
        let origins = Origins::default();
        assert_eq!(origins.origin(local, remote), 0);
        origins.register_process(3, std::process::id());
        assert_eq!(origins.origin(local, remote), 3);
        drop((stream, listener));
        assert_eq!(origins.origin(local, "127.0.0.1:1".parse().unwrap()), 0);
    }

    #[test]
    fn identifies_node_by_source_address() {
        let origins = Origins::default();
        origins.register_process(3, std::process::id());
        origins.register_host(7, "127.0.0.7".parse().unwrap());
        let remote = "127.0.0.107:1".parse().unwrap();
        assert_eq!(origins.origin("127.0.0.7:5".parse().unwrap(), remote), 7);
        assert_eq!(origins.origin("127.0.0.8:5".parse().unwrap(), remote), 0);
    }
}
