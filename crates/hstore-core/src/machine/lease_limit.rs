//! Grants a lease within its user's limit. From cluster version 3 on, a lease has an owner even
//! without a limit, so that a new limit counts the existing leases.

use std::num::NonZeroU64;

use super::Machine;
use crate::auth::Principal;
use crate::command::GrantLease;
use crate::outcome::Refusal;
use crate::user_limit::{USER_LEASES, UserLimit};

impl Machine {
    /// Creates a lease. Returns the granted TTL in seconds.
    pub(super) fn grant_lease(
        &mut self,
        principal: &Principal,
        grant: GrantLease,
    ) -> Result<i64, Refusal> {
        let user = match principal {
            Principal::User(user) if self.rules().leases_have_owners => &user.name,
            _ => return self.leases.grant(grant.lease, grant.ttl, None),
        };
        let owner = owner_id(user);
        let limit = self
            .options()
            .get(USER_LEASES)
            .and_then(|text| UserLimit::parse(text)?.of(user));
        if limit.is_some_and(|limit| self.leases.count_of(owner) >= limit)
            && !self.auth.is_unlimited(principal)
            // A caller who repeats a grant must learn that it succeeded.
            && !self.leases.contains(grant.lease)
        {
            return Err(Refusal::UserLeaseLimit);
        }
        self.leases.grant(grant.lease, grant.ttl, Some(owner))
    }
}

/// Returns the FNV-1a hash of a user name. A name for each lease would not fit in the state.
pub(super) fn owner_id(user: &str) -> NonZeroU64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    NonZeroU64::new(user.bytes().fold(0xcbf2_9ce4_8422_2325, step)).unwrap_or(NonZeroU64::MIN)
}
