//! Allocates the loopback addresses on which a node listens, and those that it advertises.
//!
//! No socket address is allocated twice, even by concurrent processes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::NodeNumber;
use crate::ports::take_port;

/// Added to the last octet of a node's IP address to form its advertised IP address.
const PROXY_OFFSET: u8 = 100;

/// The listen and advertised addresses of a node.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// The client listen address.
    pub client: SocketAddr,
    /// The peer listen address.
    pub peer: SocketAddr,
    /// The address advertised to clients.
    pub client_told: SocketAddr,
    /// The address advertised to peers.
    pub peer_told: SocketAddr,
}

impl Addresses {
    /// Allocates addresses for node `number` (1 to 99). If `is_proxied`, the advertised addresses
    /// are on a separate IP address for the proxy. Otherwise they equal the listen addresses.
    pub fn take(number: NodeNumber, is_proxied: bool) -> io::Result<Addresses> {
        let octet = u8::try_from(number).ok();
        let octet = octet
            .filter(|octet| (1..PROXY_OFFSET).contains(octet))
            .ok_or_else(|| {
                let message = format!("no loopback address for node {number}: expected 1 to 99");
                io::Error::new(io::ErrorKind::InvalidInput, message)
            })?;
        let own = Ipv4Addr::new(127, 0, 0, octet);
        let advertised = if is_proxied {
            Ipv4Addr::new(127, 0, 0, PROXY_OFFSET + octet)
        } else {
            own
        };
        let client = take_port(&[own, advertised])?;
        let peer = take_port(&[own, advertised])?;
        Ok(Addresses {
            client: (own, client).into(),
            peer: (own, peer).into(),
            client_told: (advertised, client).into(),
            peer_told: (advertised, peer).into(),
        })
    }

    /// Allocates four ports of 127.0.0.1 for a proxied node. macOS has no other loopback address.
    pub fn take_on_localhost() -> io::Result<Addresses> {
        let host = Ipv4Addr::LOCALHOST;
        let take = || take_port(&[host]).map(|port| (host, port).into());
        Ok(Addresses {
            client: take()?,
            peer: take()?,
            client_told: take()?,
            peer_told: take()?,
        })
    }

    /// Returns the node's own IP address, which it can use as the source of outgoing connections.
    pub fn own_host(&self) -> IpAddr {
        self.peer.ip()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    #[cfg_attr(
        any(not(target_os = "linux"), hstore_portable),
        ignore = "needs Linux's loopback"
    )]
    fn allocated_addresses_are_unique() {
        let mut seen = BTreeSet::new();
        for number in [1, 31, 99] {
            let node = Addresses::take(number, true).unwrap();
            assert_eq!(node.own_host(), node.client.ip());
            assert_ne!(node.own_host(), node.peer_told.ip());
            for address in [node.client, node.peer, node.client_told, node.peer_told] {
                assert!(seen.insert(address), "{address}");
            }
        }
        let direct = Addresses::take(1, false).unwrap();
        assert_eq!(
            (direct.client, direct.peer),
            (direct.client_told, direct.peer_told)
        );
    }

    #[test]
    fn rejects_node_number_out_of_range() {
        for number in [0, 100, 256, 1 << 20] {
            let error = Addresses::take(number, true).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{number}");
        }
    }
}
