//! Tests whether this member has caught up; see `membership::readiness`.
//!
//! The test is a linearizable read, which fails in the same cases as a client's request: without
//! a leader, over a one-way link, and while the log or a snapshot has yet to be applied.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::Term;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::NodeError;
use crate::peer::kind;
use crate::shared::Shared;

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let limit = shared.consensus.timing().catch_up;
    let mut confirmed_by = None;
    loop {
        let (started_at, was_caught_up) = (Instant::now(), shared.members.is_caught_up());
        let leader = leader_process(&shared);
        let is_confirmed = was_caught_up && leader == confirmed_by;
        let is_caught_up = is_confirmed && is_plainly_current(&shared)
            || match read(&shared, started_at + limit).await {
                Ok(()) => {
                    confirmed_by = leader;
                    true
                }
                // A full queue shows nothing about the lag.
                Err(NodeError::Overloaded) => was_caught_up,
                Err(_) => false,
            };
        let next_result_by = Instant::now() + shared.consensus.timing().catch_up_interval + limit;
        shared
            .members
            .set_caught_up_until(is_caught_up.then_some(next_result_by));
        admit_clients(&shared, is_caught_up);
        if is_caught_up && !was_caught_up {
            notify_leader(&shared).await;
        }
        sleep_until(started_at + shared.consensus.timing().catch_up_interval).await;
    }
}

async fn read(shared: &Shared, deadline: Instant) -> Result<(), NodeError> {
    // Without a leader, the read would keep retrying.
    let mut state = shared.leader_state.clone();
    if timeout_at(deadline, state.wait_for(|it| it.quorum))
        .await
        .is_err()
    {
        return Err(NodeError::NoQuorum);
    }
    shared.reads.ready(deadline).await
}

/// Identifies the leadership. After a rollback, another process can lead the same term.
fn leader_process(shared: &Shared) -> Option<(Term, Option<u64>)> {
    let report = shared.monitor.report(shared.consensus.leader()?);
    Some((shared.consensus.term(), report.map(|it| it.process)))
}

/// Returns whether this node has applied as much as its leader, which makes another read
/// unnecessary. A read may cost the leader a heartbeat to every member.
fn is_plainly_current(shared: &Shared) -> bool {
    let Some(leader) = shared.consensus.leader() else {
        return false;
    };
    let applied = shared.consensus.applied().borrow().index();
    let report = shared.monitor.report(leader);
    leader == shared.identity.node || report.is_some_and(|it| (1..=applied.0).contains(&it.applied))
}

/// A learner refuses clients while it is behind.
fn admit_clients(shared: &Shared, is_caught_up: bool) {
    let is_behind = !is_caught_up && shared.config.serves_as_learner && !shared.is_voter();
    let update = |was: &mut bool| std::mem::replace(was, is_behind) != is_behind;
    match (shared.is_behind.send_if_modified(update), is_behind) {
        (true, true) => tracing::warn!("this learner is behind or cut off; refusing clients"),
        (true, false) => tracing::info!("this learner has caught up; serving clients"),
        (false, _) => {}
    }
}

/// Spares a promotion the wait for the leader's next probe.
async fn notify_leader(shared: &Shared) {
    if let Some(leader) = shared
        .consensus
        .leader()
        .filter(|it| *it != shared.identity.node)
    {
        let deadline = Instant::now() + shared.consensus.timing().catch_up_interval;
        let _missed = shared
            .rpc
            .call(leader, kind::PROBE_NOW, Bytes::new(), deadline)
            .await;
    }
}
