//! A TCP proxy that injects network faults between nodes.
//!
//! Each node listens on one loopback socket address and advertises another, on which the proxy listens.
//! The proxy identifies the node that opened each connection, so rules apply separately to each
//! direction of each pair of nodes. While a node is down, its advertised address refuses
//! connections, as its host would. The proxy never interprets the traffic.
//!
//! Invariants:
//! - Bytes arrive intact and in order, or the connection ends.
//! - Without rules, the proxy only adds one hop of latency.
//! - Dropping the proxy closes all listeners and connections.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

mod addresses;
mod bandwidth;
mod listener;
mod origin;
mod platform;
mod ports;
mod relay;
mod rules;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

pub use addresses::Addresses;
pub use bandwidth::Bandwidth;
pub use origin::Origins;
pub use origin::greeting;
pub use ports::take_port;
pub use rules::{Break, LinkFault, Links, NodeNumber, RuleId, between};

/// A proxy in front of all nodes of a cluster, with fault rules for the links between them.
pub struct Proxy {
    links: Arc<Links>,
    origins: Arc<Origins>,
    listeners: JoinSet<()>,
    filter: Filter,
}

/// Returns whether an accepted connection may be relayed.
pub type Filter = fn(&TcpStream) -> bool;

/// Maps an advertised address to the node behind it.
#[derive(Clone, Copy, Debug)]
struct Route {
    /// The address that the proxy listens on.
    advertised: SocketAddr,
    /// The address that the node listens on.
    backend: SocketAddr,
    node: NodeNumber,
    /// Whether link rules apply: true for peer ports, false for client ports.
    has_rules: bool,
}

impl Proxy {
    /// Creates a proxy with no nodes.
    pub fn new() -> Proxy {
        Proxy::with_filter(|_client| true)
    }

    /// Creates a proxy that closes the connections which `filter` rejects.
    pub fn with_filter(filter: Filter) -> Proxy {
        Proxy {
            filter,
            links: Arc::new(Links::new()),
            origins: Arc::new(Origins::default()),
            listeners: JoinSet::new(),
        }
    }

    /// Starts proxying each advertised address of `node` that differs from its listen address.
    /// Connections are refused until the node listens. Must be called within a tokio runtime.
    pub fn add_node(&mut self, node: NodeNumber, addresses: &Addresses) -> io::Result<()> {
        for (advertised, backend, has_rules) in [
            (addresses.client_told, addresses.client, false),
            (addresses.peer_told, addresses.peer, true),
        ] {
            if advertised != backend {
                self.add_route(Route {
                    advertised,
                    backend,
                    node,
                    has_rules,
                })?;
            }
        }
        Ok(())
    }

    fn add_route(&mut self, route: Route) -> io::Result<()> {
        listener::check_bind(route)?;
        let links = Arc::clone(&self.links);
        let origins = Arc::clone(&self.origins);
        self.listeners
            .spawn(listener::serve(route, links, origins, self.filter));
        Ok(())
    }

    /// Returns the handle for changing link rules.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    /// Returns the registry that maps connections to their source nodes.
    pub fn origins(&self) -> &Arc<Origins> {
        &self.origins
    }
}

impl Default for Proxy {
    fn default() -> Proxy {
        Proxy::new()
    }
}

#[cfg(test)]
mod tests;
