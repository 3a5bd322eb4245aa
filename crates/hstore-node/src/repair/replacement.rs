//! Replaces a member whose data is lost, wrong or given up.
//!
//! Such a node may also have lost a vote, so it must not take part in Raft under its ID again. It
//! rejoins under a new ID over the peer protocol, which needs no client credentials. The file
//! `replacement/identity` records the progress, and every step can be repeated after a crash:
//!
//! 1. The file has only a new incarnation. The node is fenced and asks the leader to add a learner.
//! 2. The file has the new ID. The node restarts and moves its files to `replaced-<old id>/`.
//! 3. The file names the running node, which catches up and takes over the old member's settings
//!    and vote. Then the file is removed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::id::Incarnation;
use hstore_core::membership::Member;
use hstore_core::proposal::Command;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use tokio::time::{Instant, sleep};

use super::old_files;
use crate::damage::REPLACEMENTS_PER_DAY;
use crate::env::Env;
use crate::error::{Halt, NodeError, StopReason};
use crate::identity::{Identity, IdentityError, Stage};
use crate::membership::op::LeaderOp;
use crate::runtime::split_mix;
use crate::shared::Shared;
use crate::status::Recovered;

const DIR: &str = "replacement";

const ATTEMPT_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The interval between warnings while a replacement makes no progress.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The state of a replacement at startup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    NotNeeded,
    /// Step 1, with the incarnation of the successor.
    Fenced(Incarnation),
    /// Step 3.
    TakingOver,
}

/// Reads the progress and completes step 2 if it is due, which changes `identity`.
pub(crate) fn prepare(
    env: &Env,
    dir: &Path,
    identity: &mut Identity,
) -> Result<Progress, IdentityError> {
    let disk = &*env.disk;
    let successor = match Identity::read(disk, &dir.join(DIR)) {
        Ok(None) => return Ok(Progress::NotNeeded),
        Ok(Some(successor)) => successor,
        // Starting over is safe at any step.
        Err(IdentityError::Corrupt) => Identity::unassigned(Incarnation(split_mix(env.seed) | 1)),
        Err(error) => return Err(error),
    };
    if successor.stage == Stage::Drawn {
        return Ok(Progress::Fenced(successor.incarnation));
    }
    if successor.node != identity.node {
        let aside = old_files::path(dir, identity.node);
        identity.write(disk, &aside)?;
        // The only intact copy may be the one that moves with the log.
        Identity::repair(disk, dir)?;
        old_files::set_aside(disk, dir, identity.node)?;
        if disk.exists(&dir.join("store"))? {
            // This fails if it is a mount point, or has been moved before a crash.
            let _best_effort = disk.rename(&dir.join("store"), &aside.join("store"));
            disk.create_dir_all(&dir.join("store"))?;
        }
        // A remaining engine would prove that the new, empty log has lost entries.
        let remove = |numbers: Vec<_>| numbers.into_iter().try_for_each(|it| env.engine.remove(it));
        let removed = env.engine.list().and_then(remove);
        removed.map_err(|fault| IdentityError::Disk(fault.to_string()))?;
        disk.sync_dir(&aside)?;
        disk.sync_dir(dir)?;
        successor.write(disk, dir)?;
        tracing::warn!(path = %aside.display(), "moved the files of the replaced member aside");
        *identity = successor;
    }
    Ok(Progress::TakingOver)
}

/// Finishes a replacement in progress, and starts one if the node gets fenced.
pub(crate) async fn run(shared: Arc<Shared>, progress: Progress, was_fenced_at_start: bool) {
    if progress == Progress::TakingOver {
        tokio::select! {
            // The successor can lose entries as well.
            biased;
            _ = shared.consensus.fenced() => {}
            () = retry(|deadline| take_over(&shared, deadline)) => {
                shared.write_files(|disk, dir| Ok(disk.remove_dir_all(&dir.join(DIR))?)).await;
                tracing::info!(node = %shared.identity.node, "replacement complete");
                old_files::remove(&shared, old_files::KEPT_IDS).await;
            }
        }
    }
    let cause = shared.consensus.fenced().await;
    let reason = &cause.to_string();
    shared.recovered.send_replace(Recovered::Nothing);
    shared.hub.close();
    tracing::error!(reason, "this member no longer votes or serves data");
    // After a restart, new damage must not hide the original cause.
    if !matches!(progress, Progress::Fenced(_)) {
        shared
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
        shared.write_files(move |disk, dir| identity.write(disk, &dir.join(DIR)))
    };
    // The next start finds unusable files again, and can resume if they have been put back. Any
    // other cause must be remembered at once.
    if !was_fenced_at_start && !save(Identity::unassigned(incarnation)).await {
        return;
    }
    let limit = retry(|_deadline| current_limit(&shared)).await;
    // A leader has made contact, even if this node's old files know no other member.
    shared.update_history(|it| it.has_peers = true).await;
    if let Err(refusal) = shared.check_replacement_within(limit) {
        let reason = StopReason::DataCorrupt(format!("{reason}; {refusal}"));
        return shared.shutdown.trigger(reason);
    }
    if !save(Identity::unassigned(incarnation)).await {
        return;
    }
    tracing::warn!("rejoining under a new ID");
    let successor = retry(|deadline| add_successor(&shared, incarnation, deadline)).await;
    let (node, now) = (shared.identity.node, shared.env.clock.since_epoch());
    shared
        .update_history(|it| it.record_replacement(node, reason, now))
        .await;
    if save(successor.clone()).await {
        shared.shutdown.halt(Halt::Replaced(successor.node));
    }
}

/// Asks the leader for the limit on replacements, because this node's settings may be lost or stale.
async fn current_limit(shared: &Shared) -> Result<u32, NodeError> {
    let leader = shared.consensus.leader().ok_or(NodeError::NoQuorum)?;
    let report = shared.probe(leader).await.or(Err(NodeError::NoQuorum))?;
    Ok(report.replacements_per_day.unwrap_or(REPLACEMENTS_PER_DAY))
}

async fn add_successor(
    shared: &Shared,
    incarnation: Incarnation,
    deadline: Instant,
) -> Result<Identity, NodeError> {
    let member = Member {
        incarnation,
        ..shared.member()
    };
    let address = &member.peer_address;
    let id = shared
        .allocate(&Principal::Node, incarnation, address, deadline)
        .await?;
    let op = LeaderOp::AdvanceJoin(id.node, member);
    shared.run_op(&op, deadline).await?;
    Ok(Identity::unassigned(incarnation).join(id.cluster, id.cluster_name, id.node))
}

/// Takes over from earlier members with this node's name, until none is left.
async fn take_over(shared: &Shared, deadline: Instant) -> Result<(), NodeError> {
    let id = shared.identity.node;
    loop {
        shared.caught_up(deadline).await?;
        let membership = shared.consensus.membership();
        let mut members = membership.members.iter();
        let Some((&old, _)) = members
            .find(|(other, member)| **other < id && *member.startup_name() == *shared.own_name())
        else {
            return Ok(());
        };
        let settings = shared.consensus.settings().borrow().clone();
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
        shared.run_op(&op, deadline).await?;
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
