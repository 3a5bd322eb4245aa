//! Per-user limits, and the attribution of load to users, clients and key prefixes.
//!
//! Every call and every watch has a [`Meter`], which checks the limits and reports to the tracker.
//! The lease limit is replicated, so the state machine enforces it.

pub(crate) mod call;
pub(crate) mod call_metrics;
mod limits;
mod summary;
#[cfg(test)]
mod tests;
mod tracker;
pub(crate) mod usage;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hstore_core::capacity;
use hstore_node::Node;
use hstore_proto::hstore::v1::LoadReport;
use tokio::time::Instant;

use self::limits::Limiter;
pub(crate) use self::limits::{LEASES_REFUSED, REQUESTS_REFUSED, WATCHES_REFUSED};
use self::tracker::Tracker;
pub(crate) use self::usage::{Continuation, Meter, SharedMeter};

/// The first records of a connection omit its port, so that short connections add up by host.
const HOST_RECORDS: u8 = 16;

/// The state that all connections of a node share.
#[derive(Debug)]
struct Usage {
    limiter: Limiter,
    tracker: Mutex<Tracker>,
}

/// One connection as a source of load.
#[derive(Debug)]
pub(crate) struct Client {
    usage: Arc<Usage>,
    address: String,
    /// Stops increasing at `HOST_RECORDS`.
    records: AtomicU8,
}

impl Client {
    /// Creates the state of a node, and a client without an address.
    pub(crate) fn new(node: Node) -> Arc<Client> {
        let usage = Usage {
            limiter: Limiter::new(node),
            tracker: Mutex::new(Tracker::new(Instant::now())),
        };
        Client::at(Arc::new(usage), None)
    }

    /// Returns another client of the same node.
    pub(crate) fn for_connection(&self, address: Option<SocketAddr>) -> Arc<Client> {
        Client::at(Arc::clone(&self.usage), address)
    }

    /// Returns the heaviest sources of the whole node.
    pub(crate) fn report(&self) -> LoadReport {
        locked(&self.usage.tracker).report(Instant::now())
    }

    fn at(usage: Arc<Usage>, address: Option<SocketAddr>) -> Arc<Client> {
        let address = address.map(|it| it.to_string()).unwrap_or_default();
        Arc::new(Client {
            usage,
            address,
            records: AtomicU8::new(0),
        })
    }

    /// Returns the name for the next record.
    fn next_name(&self) -> &str {
        if self.records.load(Ordering::Relaxed) >= HOST_RECORDS {
            return &self.address;
        }
        self.records.fetch_add(1, Ordering::Relaxed);
        self.address.rsplit_once(':').map_or("", |(host, _)| host)
    }

    /// Measures `user-watches` on the whole node.
    pub(crate) fn watch_usage(&self) -> capacity::Usage {
        self.usage.limiter.usage()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
