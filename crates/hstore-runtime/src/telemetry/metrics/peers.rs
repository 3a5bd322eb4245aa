//! Per-peer traffic metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use hstore_core::id::NodeId;

use super::Counter;

/// Maximum number of peers with their own series, far more than a cluster has. Further peers are
/// aggregated under ID 0.
const PEERS_MAX: usize = 64;

/// The metrics of every peer that this process has communicated with.
pub static PEERS: PeerRegistry = PeerRegistry {
    peers: Mutex::new(BTreeMap::new()),
};

/// The traffic counters of all peers, by node ID.
#[derive(Debug)]
pub struct PeerRegistry {
    peers: Mutex<BTreeMap<NodeId, Arc<PeerMeter>>>,
}

/// The traffic counters of one peer.
#[derive(Debug)]
pub struct PeerMeter {
    /// Bytes sent to the peer.
    pub sent_bytes: Counter,
    /// Bytes received from the peer.
    pub received_bytes: Counter,
    /// Failed connection attempts.
    pub failures: Counter,
}

impl PeerRegistry {
    /// Returns the counters of a peer. Called once per connection.
    pub fn get_or_insert(&self, peer: NodeId) -> Arc<PeerMeter> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = peers.len() >= PEERS_MAX && !peers.contains_key(&peer);
        let peer = if is_full { NodeId(0) } else { peer };
        Arc::clone(peers.entry(peer).or_insert_with(PeerMeter::new))
    }

    /// Returns the counters of all peers, ordered by ID.
    pub fn all(&self) -> Vec<(NodeId, Arc<PeerMeter>)> {
        let peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        peers
            .iter()
            .map(|(peer, meter)| (*peer, Arc::clone(meter)))
            .collect()
    }
}

impl PeerMeter {
    fn new() -> Arc<PeerMeter> {
        Arc::new(PeerMeter {
            sent_bytes: Counter::new(),
            received_bytes: Counter::new(),
            failures: Counter::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_beyond_limit_are_aggregated() {
        for peer in 1..=1000 {
            PEERS.get_or_insert(NodeId(peer)).sent_bytes.add_one();
        }
        let all = PEERS.all();
        assert_eq!(all.len(), PEERS_MAX + 1);
        assert_eq!(all[0].0, NodeId(0));
        assert_eq!(all[0].1.sent_bytes.get(), 1000 - PEERS_MAX as u64);
        assert_eq!(PEERS.get_or_insert(NodeId(1)).sent_bytes.get(), 1);
    }
}
