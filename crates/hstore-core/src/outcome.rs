//! The results of lease commands and lookups. The other results are in [`reply`](crate::reply).

use crate::id::LeaseTime;

pub use crate::deprecated::in_outcome::*;

/// The result of a lease command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseReply {
    /// Expired leases and their keys were removed.
    Expired {
        /// The number of removed leases.
        count: u64,
        /// Whether more expired leases remain.
        more: bool,
    },
    /// The lease was created.
    Granted {
        /// The granted TTL in seconds, raised to the minimum if necessary.
        ttl: i64,
    },
    /// The lease was reset to its full TTL.
    Renewed {
        /// The TTL in seconds.
        ttl: i64,
    },
    /// The lease and its keys were removed.
    Revoked,
}

/// The TTL and expiry time of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseState {
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The time at which the lease expires unless it is renewed.
    pub ends: LeaseTime,
}
