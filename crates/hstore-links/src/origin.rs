//! Identifies the node that opened a connection.
//!
//! A node is identified by its own source IP address, or by a [`greeting`]. Otherwise the process
//! that owns the socket is looked up, which only works on Linux and only suits small clusters.
//!
//! Invariants:
//! - A connection that belongs to no node gets the number 0, to which no rule applies.
//! - No process is looked up for a registered IP address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::{NodeNumber, platform};

/// The first byte of a greeting. Neither TLS nor a text protocol starts with it.
const GREETING_MARKER: u8 = 0xff;

/// Returns the bytes with which `node` starts a connection. The proxy does not forward them.
pub fn greeting(node: u8) -> [u8; 2] {
    [GREETING_MARKER, node]
}

/// The source IP addresses and process IDs that identify nodes.
#[derive(Debug, Default)]
pub struct Origins {
    registry: Mutex<Registry>,
    expects_greetings: AtomicBool,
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

    /// Identifies nodes by their greetings alone. Each connection then waits for its first byte.
    pub fn expect_greetings(&self) {
        self.expects_greetings.store(true, Ordering::Relaxed);
    }

    /// Returns the node that has opened an accepted connection, or 0.
    pub(crate) async fn identify(self: Arc<Self>, stream: &mut TcpStream) -> NodeNumber {
        if self.expects_greetings.load(Ordering::Relaxed) {
            return read_greeting(stream).await.map_or(0, NodeNumber::from);
        }
        let (Ok(from), Ok(to)) = (stream.peer_addr(), stream.local_addr()) else {
            return 0;
        };
        // On a busy host, the lookup would stall the other links.
        let find = move || self.origin(from, to);
        tokio::task::spawn_blocking(find).await.unwrap_or(0)
    }

    /// Returns the node that owns the socket connected from `local` to `remote`, or 0.
    pub(crate) fn origin(&self, local: SocketAddr, remote: SocketAddr) -> NodeNumber {
        let registry = self.lock().clone();
        if let Some(node) = registry.hosts.get(&local.ip()) {
            return *node;
        }
        platform::socket_owner(local, remote, &registry.processes).unwrap_or(0)
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn read_greeting(stream: &mut TcpStream) -> Option<u8> {
    let mut bytes = [0; 2];
    stream.peek(&mut bytes).await.ok()?;
    if bytes[0] != GREETING_MARKER {
        return None;
    }
    stream.read_exact(&mut bytes).await.ok()?;
    Some(bytes[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn identifies_node_by_greeting_and_keeps_the_other_bytes() {
        use tokio::io::AsyncWriteExt as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origins = Arc::new(Origins::default());
        origins.expect_greetings();
        for (start, expected) in [(&greeting(7)[..], 7), (&[], 0)] {
            let address = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(&[start, b"data"].concat()).await.unwrap();
            drop(client);
            let mut stream = listener.accept().await.unwrap().0;
            let mut rest = String::new();
            assert_eq!(origins.clone().identify(&mut stream).await, expected);
            stream.read_to_string(&mut rest).await.unwrap();
            assert_eq!(rest, "data");
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", not(hstore_portable)))]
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
