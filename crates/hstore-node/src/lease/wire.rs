//! The peer messages for unlogged renewals.

use hstore_core::auth::Auth;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RenewRequest {
    /// The term in which the sender followed the receiver after the renewals arrived, or 0.
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// The state against which the sender authorized the renewals.
    #[prost(message, required, tag = "2")]
    pub(super) auth: AuthVersion,
    #[prost(sfixed64, repeated, tag = "3")]
    pub(super) leases: Vec<i64>,
    /// The voters whose confirmations the sender collects itself; see `read::confirm`.
    #[prost(fixed64, repeated, tag = "4")]
    pub(super) witnesses: Vec<u64>,
}

/// Identifies a state of users and roles. Enabling authentication does not change the revision.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct AuthVersion {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(bool, tag = "2")]
    is_enabled: bool,
}

impl AuthVersion {
    pub(super) fn of(auth: &Auth) -> AuthVersion {
        AuthVersion {
            revision: auth.revision().0,
            is_enabled: auth.is_enabled(),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RenewResponse {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
    /// The TTL of each lease in request order. A TTL that is 0 or missing declines the renewal.
    #[prost(int64, repeated, tag = "2")]
    pub(super) ttls: Vec<i64>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct AgeRequest {
    #[prost(sfixed64, tag = "1")]
    pub(super) lease: i64,
    /// The term and node ID of the leader whose takeover the sender applied last.
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) node: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct AgeResponse {
    /// The time since the lease's latest renewal. Absent if the lease does not exist.
    #[prost(uint64, optional, tag = "1")]
    pub(super) age_ms: Option<u64>,
}
