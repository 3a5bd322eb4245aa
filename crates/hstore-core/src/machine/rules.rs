//! The rules of the state machine that depend on the cluster version.
//!
//! A node proposes no client's request below [`ClusterVersion::MINIMUM`], where all are in force.
//! Logs and archives of earlier releases still replay under the rules of their time, because
//! every node must reproduce their outcomes and state hashes.

use super::lease::{LEASE_LIMIT_MAX, LEASE_LIMIT_MIN};
use crate::version::ClusterVersion;

/// The rules at one cluster version.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each rule is independent")]
pub(crate) struct Rules {
    /// A session belongs to the user who opened it.
    pub(crate) sessions_have_owners: bool,
    /// A lease counts toward the limit of the user who granted it.
    pub(crate) leases_have_owners: bool,
    /// A renewal needs the permission to write the lease's keys.
    pub(crate) authorizes_renewals: bool,
    /// The role `backup` can be granted without being created first.
    pub(crate) has_backup_role: bool,
    /// A new user accepts only the certificates that are listed as its credentials.
    pub(crate) refuses_unlisted_certificates: bool,
    /// A user that was created without a password can be given one.
    pub(crate) sets_first_password: bool,
    /// A reply that is too large to encode enters the state hash record by record.
    pub(crate) hashes_large_replies_by_record: bool,
    /// A command is postponed once its log entry has loaded too many records.
    pub(crate) bounds_entries: bool,
    /// The records that one write loads are bounded.
    pub(crate) bounds_writes: bool,
    /// A reserved node ID stays reserved until its node is a member.
    pub(crate) keeps_reservations: bool,
    /// The most leases that a valid state has.
    pub(crate) leases_max: u64,
}

impl Rules {
    /// The first version whose `leases_max` is [`LEASE_LIMIT_MAX`].
    pub(super) const MANY_LEASES: ClusterVersion = ClusterVersion(4);

    #[inline]
    pub(crate) fn at(version: ClusterVersion) -> Rules {
        let since_3 = version >= ClusterVersion(3);
        Rules {
            sessions_have_owners: since_3,
            leases_have_owners: since_3,
            authorizes_renewals: since_3,
            has_backup_role: since_3,
            refuses_unlisted_certificates: since_3,
            sets_first_password: since_3,
            hashes_large_replies_by_record: since_3,
            bounds_entries: since_3,
            bounds_writes: since_3,
            keeps_reservations: since_3,
            leases_max: if version >= Rules::MANY_LEASES {
                LEASE_LIMIT_MAX
            } else {
                LEASE_LIMIT_MIN
            },
        }
    }
}
