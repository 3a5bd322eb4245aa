//! Injected bugs in which a node decides locally something that must be decided at apply time.
//!
//! Without the `planted` feature these functions have no effect.

use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal};
use hstore_core::injected_bugs::Bug;
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Outcome, Refusal};

use super::Shared;

/// Authorizes a put up front and proposes it as the node, which bypasses the check at apply time.
pub(crate) fn authorize_early(shared: &Shared, mut proposal: Proposal) -> Proposal {
    if Bug::RightsJudgedWhenAsked.is_enabled()
        && let Command::Put(put) = &proposal.command
        && !put.prev_kv
    {
        let keys = KeyRange::One(put.key.clone());
        if shared
            .store()
            .auth()
            .check_write(&proposal.principal, &keys)
            .is_ok()
        {
            proposal.principal = Principal::Node;
        }
    }
    proposal
}

/// Rejects a put based on this node's quota instead of the replicated alarm.
pub(crate) fn reject_by_local_quota(shared: &Shared, proposal: &Proposal) -> Option<Outcome> {
    if !Bug::AlarmOnlyLocal.is_enabled() || !matches!(proposal.command, Command::Put(_)) {
        return None;
    }
    let quota = shared.local.effective().quota_bytes?;
    let stats = shared.store().stats();
    (stats.used_bytes() > quota).then_some(Outcome::new(stats.revision, Err(Refusal::NoSpace)))
}
