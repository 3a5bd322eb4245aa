//! Records in the trust document that a member has left, however that came about. Its disk still
//! holds the key of the CA.
//!
//! Every member does this, so that no single crash loses the record.

use std::collections::BTreeSet;
use std::time::Duration;

use hstore_core::id::NodeId;
use hstore_node::Node;
use hstore_tls::Trust;
use tokio::time::sleep;
use tonic::Status;

use super::trust::{State, update};
use crate::pipeline::call::CallContext;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Never completes.
pub(crate) async fn record_departures(node: Node) {
    let mut state = node.leader_state();
    let mut document = node.subscribe_trust();
    let mut members = BTreeSet::new();
    let mut authority = None;
    loop {
        let current = state
            .borrow_and_update()
            .membership
            .members
            .keys()
            .copied()
            .collect();
        let previous = std::mem::replace(&mut members, current);
        if let Some(authority) = authority.filter(|_| !previous.is_subset(&members)) {
            while record(&node, &previous, authority).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
        if authority.is_none() || document.has_changed().unwrap_or(false) {
            let trust = Trust::decode(&document.borrow_and_update().bytes);
            authority = trust.ok().map(|trust| trust.authority_id());
        }
        let changed = tokio::select! {
            changed = state.changed() => changed,
            changed = document.changed() => changed.inspect(|()| document.mark_changed()),
        };
        if changed.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Marks the CA `authority` as exposed, if it is still current and one of `members` is gone. A node
/// that replays its log sees removals from before the last rotation.
async fn record(node: &Node, members: &BTreeSet<NodeId>, authority: u64) -> Result<(), Status> {
    let mark = |state: &mut State| {
        let current = node.roster().membership.members;
        let has_left = members.iter().any(|member| !current.contains_key(member));
        if let Ok(trust) = state.established()
            && has_left
            && trust.authority_id() == authority
        {
            trust.record_removal();
        }
        Ok(())
    };
    update(node, &CallContext::internal(), mark).await.map(drop)
}
