//! Request validation. As in etcd, the shape and size of a request are checked before it is
//! proposed, without consulting the store.
//!
//! Invariants:
//! - A command that passes validation can be applied at any later time.
//! - Validating a request of n bytes takes O(n log n) time.

use crate::change::Change;
use crate::command::{
    Compact, CompareTarget, Delete, GrantLease, Operation, Put, ReserveNode, Txn,
};
use crate::error::ErrorCode;
use crate::key::KeyRange;
use crate::limits::{ADDRESS_BYTES_MAX, LEASE_TTL_MAX_S, Limits, TXN_DEPTH_CEILING};
use crate::range::Range;
use crate::settings::SettingViolation;

pub use auth::auth;
use writes::WriteSet;

mod auth;
mod writes;

/// The reason a request failed validation. `hstore-proto` maps these to etcd's error texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A node address is longer than any valid host name.
    #[error("the address is longer than {limit} bytes")]
    AddressTooLong {
        /// The maximum length in bytes.
        limit: usize,
    },
    /// One branch of a transaction writes a key twice, or writes and deletes it.
    #[error("the transaction writes the same key twice")]
    DuplicateKey,
    /// A key is empty.
    #[error("the key is empty")]
    EmptyKey,
    /// A key is longer than the limit.
    #[error("the key is {bytes} bytes, the limit is {limit}")]
    KeyTooLarge {
        /// The actual length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// A put sets both `ignore_lease` and a lease.
    #[error("a lease cannot be combined with ignore_lease")]
    LeaseProvided,
    /// A lease grant has ID 0. The server must generate an ID before proposing the grant.
    #[error("the lease has no ID")]
    LeaseWithoutId,
    /// A lease TTL exceeds the maximum.
    #[error("the TTL is {ttl} s, the limit is {LEASE_TTL_MAX_S} s")]
    LeaseTtlTooLarge {
        /// The requested TTL in seconds.
        ttl: i64,
    },
    /// A node reservation has no peer address.
    #[error("the peer address is missing")]
    NoAddress,
    /// A request is larger than the limit.
    #[error("the request is {bytes} bytes, the limit is {limit}")]
    RequestTooLarge {
        /// The actual size in bytes.
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// A transaction has more operations or comparisons than the limit.
    #[error("a transaction has too many operations, the limit is {limit}")]
    TooManyOperations {
        /// The maximum number of operations or comparisons.
        limit: usize,
    },
    /// Transactions are nested deeper than the limit.
    #[error("transactions are nested too deeply, the limit is {limit}")]
    TxnTooDeep {
        /// The maximum nesting depth.
        limit: usize,
    },
    /// A user name, role name or password hash is longer than the limit.
    #[error("the name is {bytes} bytes, the limit is {limit}")]
    NameTooLong {
        /// The actual length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// A settings change is invalid.
    #[error(transparent)]
    Setting(#[from] SettingViolation),
    /// A put sets both `ignore_value` and a value.
    #[error("a value cannot be combined with ignore_value")]
    ValueProvided,
}

impl Violation {
    /// Returns the error code reported to clients.
    pub fn code(&self) -> ErrorCode {
        match self {
            Violation::DuplicateKey => ErrorCode::DuplicateKey,
            Violation::EmptyKey => ErrorCode::EmptyKey,
            Violation::KeyTooLarge { .. } => ErrorCode::KeyTooLarge,
            Violation::AddressTooLong { .. }
            | Violation::LeaseProvided
            | Violation::LeaseWithoutId
            | Violation::NameTooLong { .. }
            | Violation::NoAddress
            | Violation::ValueProvided => ErrorCode::InvalidArgument,
            Violation::Setting(violation) => violation.code(),
            Violation::LeaseTtlTooLarge { .. } => ErrorCode::LeaseTtlTooLarge,
            Violation::RequestTooLarge { .. } => ErrorCode::RequestTooLarge,
            Violation::TooManyOperations { .. } | Violation::TxnTooDeep { .. } => {
                ErrorCode::TooManyOperations
            }
        }
    }
}

/// Validates the encoded size of a request. The other checks count only keys and values, which is
/// enough to reject grossly oversized requests early.
pub fn encoded(bytes: usize, limits: &Limits) -> Result<(), Violation> {
    let limit = limits.request_bytes_max;
    if bytes > limit {
        return Err(Violation::RequestTooLarge { bytes, limit });
    }
    Ok(())
}

/// Validates a node ID reservation.
pub fn reserve_node(request: &ReserveNode) -> Result<(), Violation> {
    if request.peer_address.is_empty() {
        return Err(Violation::NoAddress);
    }
    address(&request.peer_address)
}

/// Validates a node address. An empty address means unspecified and is accepted.
pub fn address(address: &str) -> Result<(), Violation> {
    if address.len() > ADDRESS_BYTES_MAX {
        let limit = ADDRESS_BYTES_MAX;
        return Err(Violation::AddressTooLong { limit });
    }
    Ok(())
}

/// Validates a put.
pub fn put(put: &Put, limits: &Limits) -> Result<(), Violation> {
    put_fields(put, limits)?;
    encoded(size_of_put(put), limits)
}

/// Validates the key and the size of a change.
pub fn change(change: &Change, limits: &Limits) -> Result<(), Violation> {
    key(&change.key, limits)?;
    encoded(change.size(), limits)
}

/// Validates a delete.
pub fn delete(delete: &Delete, limits: &Limits) -> Result<(), Violation> {
    keys(&delete.keys, limits)
}

/// Validates a range read.
pub fn range(range: &Range, limits: &Limits) -> Result<(), Violation> {
    keys(&range.keys, limits)
}

/// Accepts every compaction, because only the state machine can check the revision.
pub fn compact(_compact: &Compact, _limits: &Limits) -> Result<(), Violation> {
    Ok(())
}

/// Validates a lease grant. The state machine checks whether the lease already exists.
pub fn grant_lease(grant: GrantLease) -> Result<(), Violation> {
    let GrantLease { lease, ttl } = grant;
    if lease == 0 {
        return Err(Violation::LeaseWithoutId);
    }
    if ttl > LEASE_TTL_MAX_S {
        return Err(Violation::LeaseTtlTooLarge { ttl });
    }
    Ok(())
}

/// Validates a transaction.
pub fn txn(txn: &Txn, limits: &Limits) -> Result<(), Violation> {
    let depth = limits.txn_depth_max.min(TXN_DEPTH_CEILING);
    txn_level(txn, limits.txn_operations_max, depth, limits)?;
    WriteSet::from_branch(&txn.then)?;
    WriteSet::from_branch(&txn.otherwise)?;
    encoded(size_of_txn(txn), limits)
}

fn put_fields(put: &Put, limits: &Limits) -> Result<(), Violation> {
    key(&put.key, limits)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Violation::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Violation::LeaseProvided);
    }
    Ok(())
}

fn key(key: &[u8], limits: &Limits) -> Result<(), Violation> {
    if key.is_empty() {
        return Err(Violation::EmptyKey);
    }
    key_size(key, limits)
}

fn keys(keys: &KeyRange, limits: &Limits) -> Result<(), Violation> {
    key(keys.start(), limits)?;
    end_size(keys, limits)
}

fn end_size(keys: &KeyRange, limits: &Limits) -> Result<(), Violation> {
    match keys {
        KeyRange::Span { end, .. } => key_size(end, limits),
        KeyRange::One(_) | KeyRange::From(_) => Ok(()),
    }
}

fn key_size(key: &[u8], limits: &Limits) -> Result<(), Violation> {
    let bytes = key.len();
    let limit = limits.key_bytes_max;
    if bytes > limit {
        return Err(Violation::KeyTooLarge { bytes, limit });
    }
    Ok(())
}

/// Validates a transaction recursively. As in etcd, the longest of its three lists counts against
/// the operation limit, and nested transactions get the remainder.
fn txn_level(txn: &Txn, operations: usize, depth: usize, limits: &Limits) -> Result<(), Violation> {
    let Some(depth) = depth.checked_sub(1) else {
        let limit = limits.txn_depth_max.min(TXN_DEPTH_CEILING);
        return Err(Violation::TxnTooDeep { limit });
    };
    let then = txn.then.len();
    let otherwise = txn.otherwise.len();
    let largest = txn.compare.len().max(then).max(otherwise);
    let Some(remaining) = operations.checked_sub(largest) else {
        let limit = limits.txn_operations_max;
        return Err(Violation::TooManyOperations { limit });
    };
    for compare in &txn.compare {
        keys(&compare.keys, limits)?;
    }
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match operation {
            Operation::Delete(request) => delete(request, limits)?,
            Operation::Put(put) => put_fields(put, limits)?,
            Operation::Range(request) => range(request, limits)?,
            Operation::Txn(txn) => txn_level(txn, remaining, depth, limits)?,
        }
    }
    Ok(())
}

fn size_of_put(put: &Put) -> usize {
    put.key.len() + put.value.len()
}

fn size_of_keys(keys: &KeyRange) -> usize {
    match keys {
        KeyRange::One(key) | KeyRange::From(key) => key.len(),
        KeyRange::Span { start, end } => start.len() + end.len(),
    }
}

fn size_of_txn(txn: &Txn) -> usize {
    let compares = txn.compare.iter().map(|compare| {
        let value = match &compare.target {
            CompareTarget::Value(value) => value.len(),
            _ => 0,
        };
        size_of_keys(&compare.keys) + value
    });
    let operations = txn.then.iter().chain(&txn.otherwise);
    let operations = operations.map(|operation| match operation {
        Operation::Delete(delete) => size_of_keys(&delete.keys),
        Operation::Put(put) => size_of_put(put),
        Operation::Range(range) => size_of_keys(&range.keys),
        Operation::Txn(txn) => size_of_txn(txn),
    });
    compares.sum::<usize>() + operations.sum::<usize>()
}
