//! Request, result and error types for locks and elections.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::Put;
use hstore_core::concurrency;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::outcome::Refusal;
use hstore_core::validate::{self, Violation};

use crate::error::NodeError;
use crate::status::Header;

/// A request to acquire a lock or to campaign in an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The principal whose permissions are used to write the key and to read and watch the queue.
    pub principal: Principal,
    /// The name of the lock or election.
    pub name: Bytes,
    /// The lease that the key is attached to.
    pub lease: ClaimLease,
    /// Whether this is a lock or a campaign.
    pub kind: ClaimKind,
}

/// The lease of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimLease {
    /// An existing lease. Claims with the same lease share one queue entry.
    Named(i64),
    /// A new lease with this ID, which is not renewed.
    Fresh(i64),
}

impl ClaimLease {
    /// Returns the lease ID.
    pub fn id(self) -> i64 {
        match self {
            ClaimLease::Named(id) | ClaimLease::Fresh(id) => id,
        }
    }
}

/// The purpose of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    /// Campaigns in an election with the given value.
    Campaign(Bytes),
    /// Acquires a lock.
    Lock,
}

impl Claim {
    /// Returns the claim's key in the queue.
    pub fn key(&self) -> Bytes {
        concurrency::key(&self.name, self.lease.id())
    }

    /// Validates the claim like a put of its key.
    pub fn check(&self, limits: &Limits) -> Result<(), Violation> {
        validate::put(&self.put(), limits)
    }

    /// Returns the put that joins the queue.
    pub(super) fn put(&self) -> Put {
        Put {
            key: self.key(),
            value: match &self.kind {
                ClaimKind::Campaign(value) => value.clone(),
                ClaimKind::Lock => Bytes::new(),
            },
            lease: self.lease.id(),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }

    /// Returns the key range of the queue.
    pub(super) fn queue(&self) -> KeyRange {
        concurrency::queue_range(&self.name)
    }
}

/// A claim that was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantedClaim {
    /// The claim's key.
    pub key: Bytes,
    /// The lease that the key is attached to.
    pub lease: i64,
    /// The fencing token: the key's create revision, which increases with each holder. A
    /// transaction that compares it cannot write after the lock is lost.
    pub token: Revision,
    /// The store revision when the claim joined the queue.
    pub joined: Revision,
    /// The header of the read that granted the claim.
    pub header: Header,
}

/// The reason a claim was not granted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The key expired with its lease or was deleted. It may now belong to a later claim.
    #[error("the lock or election key was deleted, or its lease expired")]
    Lost,
    /// The node failed to process a request.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The deadline passed while the claim was waiting in the queue.
    #[error("deadline exceeded while waiting for the lock or election")]
    NotInTime,
    /// The state machine rejected a request.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl ClaimError {
    /// Returns the stable error code for a claim of the given kind.
    pub fn code(&self, kind: &ClaimKind) -> ErrorCode {
        match (self, kind) {
            (ClaimError::Lost, ClaimKind::Campaign(_)) => ErrorCode::ElectionLost,
            (ClaimError::Lost, ClaimKind::Lock) => ErrorCode::LockLost,
            (ClaimError::Node(error), _) => error.code(),
            (ClaimError::NotInTime, _) => ErrorCode::Timeout,
            (ClaimError::Refused(refusal), _) => refusal.code(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_size_limit_includes_lease_suffix() {
        let limits = Limits {
            key_bytes_max: 8,
            ..Limits::default()
        };
        let claim = |name: &'static str| Claim {
            principal: Principal::Anonymous,
            name: name.into(),
            lease: ClaimLease::Named(255),
            kind: ClaimKind::Lock,
        };
        assert_eq!(claim("12345").check(&limits), Ok(()));
        let result = claim("123456").check(&limits);
        assert_eq!(result, Err(Violation::KeyTooLarge { bytes: 9, limit: 8 }));
    }
}
