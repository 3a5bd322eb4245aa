//! Rejoins under a new ID; see `repair::replacement` for the steps.
//!
//! This task is a client of its own node: it allocates an ID and changes settings and members
//! through the same paths as an operator's requests.

use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::id::Incarnation;
use hstore_core::membership::Member;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use tokio::time::{Instant, sleep};

use crate::error::{Halt, NodeError, StopReason};
use crate::identity::Identity;
use crate::membership::op::LeaderOp;
use crate::repair::old_files;
use crate::repair::replacement::{DIR, Progress};
use crate::shared::Shared;
use crate::status::Recovered;

const ATTEMPT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The interval between warnings while a replacement makes no progress.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Finishes a replacement in progress, and starts one if the node gets fenced.
pub(crate) async fn run(shared: Arc<Shared>, progress: Progress, was_fenced_at_start: bool) {
    if progress == Progress::TakingOver {
        tokio::select! {
            // The successor can lose entries as well.
            biased;
            _ = shared.consensus.replica.fenced() => {}
            () = retry(|deadline| take_over(&shared, deadline)) => {
                shared.files.write_identity(|disk, dir| Ok(disk.remove_dir_all(&dir.join(DIR))?)).await;
                tracing::info!(node = %shared.identity.node, "replacement complete");
                old_files::remove(&shared.files, old_files::KEPT_IDS).await;
            }
        }
    }
    let cause = shared.consensus.replica.fenced().await;
    let reason = &cause.to_string();
    shared
        .reads
        .barrier
        .recovered
        .send_replace(Recovered::Nothing);
    shared.hub.close();
    tracing::error!(reason, "this member no longer votes or serves data");
    // After a restart, new damage must not hide the original cause.
    if !matches!(progress, Progress::Fenced(_)) {
        shared
            .files
            .update_history(|it| it.record_fence(shared.identity.node, cause))
            .await;
    }
    let incarnation = match progress {
        Progress::Fenced(incarnation) => incarnation,
        Progress::NotNeeded | Progress::TakingOver => {
            Incarnation(shared.tasks.random("incarnation") | 1)
        }
    };
    let save = |identity: Identity| {
        shared
            .files
            .write_identity(move |disk, dir| identity.write(disk, &dir.join(DIR)))
    };
    // The next start finds unusable files again, and can resume if they have been put back. Any
    // other cause must be remembered at once.
    if !was_fenced_at_start && !save(Identity::unassigned(incarnation)).await {
        return;
    }
    let limit = retry(|_deadline| current_limit(&shared)).await;
    // A leader has made contact, even if this node's old files know no other member.
    shared.files.update_history(|it| it.has_peers = true).await;
    if let Err(refusal) = shared.files.check_replacement_within(limit) {
        let reason = StopReason::DataCorrupt(format!("{reason}; {refusal}"));
        return shared.shutdown.trigger(reason);
    }
    if !save(Identity::unassigned(incarnation)).await {
        return;
    }
    tracing::warn!("rejoining under a new ID");
    let successor = retry(|deadline| add_successor(&shared, incarnation, deadline)).await;
    let node = shared.identity.node;
    let now = shared.env.clock.since_epoch();
    shared
        .files
        .update_history(|it| it.record_replacement(node, reason, now))
        .await;
    if save(successor.clone()).await {
        shared.shutdown.halt(Halt::Replaced(successor.node));
    }
}

/// Asks the leader for the limit on replacements, because this node's settings may be lost or stale.
async fn current_limit(shared: &Shared) -> Result<u32, NodeError> {
    let leader = shared
        .consensus
        .election
        .leader()
        .ok_or(NodeError::NoQuorum)?;
    let report = shared
        .peers
        .prober
        .probe(leader)
        .await
        .or(Err(NodeError::NoQuorum))?;
    Ok(report.replacements_per_day)
}

async fn add_successor(
    shared: &Shared,
    incarnation: Incarnation,
    deadline: Instant,
) -> Result<Identity, NodeError> {
    let member = Member {
        incarnation,
        ..shared.local.member()
    };
    let address = &member.peer_address;
    let id = shared
        .allocate(&Principal::Node, incarnation, address, deadline)
        .await?;
    let op = LeaderOp::AdvanceJoin(id.node, member);
    shared.router.run_op(&op, deadline).await?;
    Ok(Identity::unassigned(incarnation).join(id.cluster, id.cluster_name, id.node))
}

/// Takes over from earlier members with this node's name, until none is left.
async fn take_over(shared: &Shared, deadline: Instant) -> Result<(), NodeError> {
    let id = shared.identity.node;
    loop {
        shared.reads.barrier.caught_up(deadline).await?;
        let membership = shared.consensus.replica.membership();
        let mut members = membership.members.iter();
        let Some((&old, _)) = members.find(|(other, member)| {
            **other < id && *member.startup_name() == *shared.local.own_name()
        }) else {
            return Ok(());
        };
        let settings = shared.consensus.apply.settings().borrow().clone();
        let inherited = settings.iter().filter(|(owner, _)| *owner == Some(old));
        let mut changes = settings.changes_to_clear(old);
        changes.extend(
            inherited.map(|(_, setting)| SettingChange::set(Some(id), setting.value.clone())),
        );
        if settings.node_type(old).is_none()
            && !membership.is_voter(old)
            && shared.store().notices().learners.contains(&old)
        {
            let learner = SettingValue::Type(NodeType::Learner);
            changes.push(SettingChange::set(Some(id), learner));
        }
        if !changes.is_empty() {
            let command = Command::ChangeSettings(ChangeSettings {
                expected: None,
                changes,
            });
            shared.execute(&Principal::Node, command, deadline).await?;
        }
        // Promotion removes the old voter in the same membership change.
        let inherits_vote = membership.is_voter(old) && !membership.is_voter(id);
        let op = if inherits_vote {
            LeaderOp::Promote(id)
        } else {
            LeaderOp::Remove(old)
        };
        shared.router.run_op(&op, deadline).await?;
    }
}

async fn retry<T, F>(attempt: impl Fn(Instant) -> F) -> T
where
    F: Future<Output = Result<T, NodeError>>,
{
    let mut warned = Instant::now();
    loop {
        match Box::pin(attempt(Instant::now() + ATTEMPT_MAX)).await {
            Ok(value) => return value,
            Err(error) if warned.elapsed() >= WARN_EVERY => {
                tracing::warn!(
                    %error,
                    "replacement is pending; it needs a majority without this node. If none can be \
                     started, stop all members and run hstore-server recover on one"
                );
                warned = Instant::now();
            }
            Err(error) => tracing::debug!(%error, "retrying the replacement"),
        }
        sleep(RETRY_PAUSE).await;
    }
}
