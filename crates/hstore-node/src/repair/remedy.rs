//! Runs one scrub: verifies everything, carries out the remedy and records the result.
//!
//! Invariants:
//! - A copy is used for a repair only if this scrub has verified all of it.
//! - A node gives up its data only if a majority of other voters, including the leader, has proven
//!   to have the same data and has consented. It rejoins under a new ID, so it never votes twice.

use std::future::pending;

use hstore_core::injected_bugs::Bug;
use hstore_storage::scrub::{ScrubError, keep_copy};
use tokio::time::{Instant, sleep, timeout};

use super::compare::{Verdict, compare, voters};
use super::context::Context;
use super::verify::{Finding, Findings, rewrite_identity};
use super::{Obstacle, POLL, TICK, old_files, save_status, segments, supersede};
use crate::damage::{COPIES_DIR, Cause, Component, Condition, Damage, Remedy};
use crate::error::Halt;
use crate::membership::successor::Reason;
use crate::repair::ScrubStatus;

/// Scrubs and repairs the node, and returns whether no damage remains. `has_restarted` means that
/// the node was already restarted for the known damage, and must not be restarted again.
pub(super) async fn scrub(context: &Context, has_restarted: bool) -> bool {
    let started_at = Instant::now();
    let mut known = context.state.status().damage;
    known.retain(|damage| !damage.is_repaired);
    begin(context).await;
    let mut findings = Findings::default();
    findings.verify_identity(context).await;
    findings.verify_durable_files(context).await;
    findings.verify_store(context).await;
    findings.add_failed_read(context);
    let verified = findings.damage.len();
    preserve(context, &findings.damage, &known).await;
    let mut segments = repair_segments(context).await;
    let mut remedy = choose(context, &mut findings, segments.as_ref().err()).await;
    if segments.is_err() && matches!(remedy, Ok(Remedy::Replace)) {
        // The comparison waited for the peers and their compactions, which the repair did not.
        segments = retry_segments(context).await;
        remedy = choose(context, &mut findings, segments.as_ref().err()).await;
    }
    preserve(context, &findings.damage[verified..], &known).await;
    if has_restarted && matches!(remedy, Ok(Remedy::Rebuild | Remedy::Replace)) {
        remedy = Err(Obstacle::RepairDidNotHelp);
    }
    let is_rewritten = findings.is_damaged(Component::Identity);
    let identity = if is_rewritten {
        rewrite_identity(context).await
    } else {
        Ok(())
    };
    let identity = identity.map(|()| "rewritten from memory");
    let data = match (remedy, &identity) {
        (Ok(remedy), Ok(_)) => apply(context, &findings, remedy).await,
        (Ok(_), Err(_)) => Err(Obstacle::IdentityDamaged),
        (Err(obstacle), _) => Err(obstacle),
    };
    let mut damage = carry_over(known, &findings, has_restarted);
    damage.extend(findings.damage.iter().map(|finding| {
        let result = match finding.component {
            Component::Identity => &identity,
            Component::Segment if segments.is_ok() => &segments,
            _ => &data,
        };
        let result = result.as_ref().map_err(Obstacle::to_string);
        let result = result.as_deref().copied().map_err(String::as_str);
        Damage::new(finding.component, &finding.description, result)
    }));
    let is_intact = damage.iter().all(|it| it.is_repaired);
    let status = finish(context, damage, &findings).await;
    let bytes = status.verified_bytes;
    let elapsed_s = started_at.elapsed().as_secs();
    tracing::info!(
        bytes,
        elapsed_s,
        findings = status.damage.len(),
        "scrub finished"
    );
    if is_intact {
        old_files::remove(&context.files, old_files::KEPT_IDS).await;
    }
    is_intact
}

/// Returns the size of the snapshots and the log.
async fn durable_bytes(context: &Context) -> u64 {
    let snapshots = context.consensus.log.snapshot_files().sizes().await;
    snapshots.unwrap_or_default().values().sum::<u64>() + context.consensus.log.log_stats().bytes
}

async fn begin(context: &Context) {
    // The store is read once for its checksums and once for its hash.
    let store = 2 * context.consensus.store().stats().block_bytes;
    let total_bytes = durable_bytes(context).await + store;
    let mut progress = context.state.progress.lock();
    progress.is_requested = false;
    let status = &mut progress.status;
    status.is_running = true;
    status.verified_bytes = 0;
    status.total_bytes = total_bytes;
}

async fn repair_segments(context: &Context) -> Result<&'static str, Obstacle> {
    let executor = context
        .state
        .executor
        .get()
        .ok_or(Obstacle::SelfRepairOff)?;
    segments::repair_all(context, executor).await?;
    supersede::release_segments(context).await?;
    Ok(segments::ACTION)
}

/// Repeats a repair while the index drops the compacted records, which no peer may still have.
async fn retry_segments(context: &Context) -> Result<&'static str, Obstacle> {
    let deadline = Instant::now() + TICK;
    loop {
        context.capacity.wake_compaction.notify_one();
        sleep(5 * POLL).await;
        let result = repair_segments(context).await;
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
    }
}

/// Compares hashes where that is needed, and returns the remedy for the findings.
async fn choose(
    context: &Context,
    findings: &mut Findings,
    unrepaired: Option<&Obstacle>,
) -> Result<Remedy, Obstacle> {
    let durable = [Component::Wal, Component::Snapshot];
    let lost = unrepaired.filter(|_| context.consensus.store().is_checkpoint_damaged());
    let is_store_intact = !findings.is_damaged(Component::Store) && unrepaired.is_none();
    if is_store_intact && !findings.is_intact(Component::Store) {
        return Err(Obstacle::StoreUnverified);
    }
    let condition = Condition {
        is_trusted: !is_store_intact || matches_majority(context, findings).await?,
        are_files_intact: lost.is_none() && !durable.iter().any(|it| findings.is_damaged(*it)),
        is_store_intact,
    };
    match context.remedy(condition) {
        _ if !is_store_intact && Bug::RebuildFromDamagedFiles.is_enabled() => Ok(Remedy::Rebuild),
        Remedy::Rebuild if !durable.iter().all(|it| findings.is_intact(*it)) => {
            Err(Obstacle::FilesUnverified)
        }
        Remedy::Replace if !is_store_intact => {
            let Verdict::Outvoted(majority) = compare(context, false).await? else {
                return Err(Obstacle::NoIntactMajority);
            };
            findings.majority = majority;
            Ok(Remedy::Replace)
        }
        remedy => Ok(remedy),
    }
}

/// Returns false if a majority has other data. Fails if the hashes differ, but no majority agrees.
async fn matches_majority(context: &Context, findings: &mut Findings) -> Result<bool, Obstacle> {
    // The comparison would wait for the member that is waiting for this repair.
    let verdict = if findings.blocks_replication {
        Err(Obstacle::ReplicationBlocked)
    } else {
        compare(context, true).await
    };
    let (others, result) = match verdict {
        Ok(Verdict::Consistent) => {
            findings.is_consistent = true;
            return Ok(true);
        }
        Ok(Verdict::Outvoted(majority)) => {
            findings.majority.clone_from(&majority);
            (majority, Ok(false))
        }
        Ok(Verdict::Disputed(others)) => (others, Err(Obstacle::HashDisputed)),
        Err(reason) => {
            findings.add(Component::Hash, ScrubError::Failed(reason.to_string()));
            return Ok(true);
        }
    };
    let name = |node| {
        context
            .consensus
            .replica
            .recorded_member(node)
            .unwrap_or_default()
            .name
    };
    let names: Vec<String> = others.into_iter().map(name).collect();
    let message = format!("the data differs from that of {}", names.join(", "));
    let location = None;
    findings.add(Component::Hash, ScrubError::Damaged { location, message });
    result
}

/// Logs new findings and copies their files.
async fn preserve(context: &Context, findings: &[Finding], known: &[Damage]) {
    for finding in findings {
        let description = &finding.description;
        if known.iter().any(|it| it.description == *description) {
            continue;
        }
        tracing::error!("the scrub found damage: {description}");
        let Some((path, offset)) = finding.location.clone() else {
            continue;
        };
        let disk = context.env.disk.clone();
        let dir = context.local.config.data_dir.join(COPIES_DIR);
        match context
            .state
            .run(move || keep_copy(&*disk, &dir, &path, offset))
            .await
        {
            Ok(Ok(copy)) => tracing::info!(path = %copy.display(), "kept a copy of the file"),
            Ok(Err(error)) => tracing::warn!(%error, "failed to keep a copy of the file"),
            Err(_closed) => {}
        }
    }
}

/// Carries out a remedy and returns its description. Never returns if it restarts the node.
async fn apply(
    context: &Context,
    findings: &Findings,
    remedy: Remedy,
) -> Result<&'static str, Obstacle> {
    let cause = || {
        let description = findings.damage.last().map(|it| it.description.clone());
        if findings.is_damaged(Component::Hash) {
            Cause::Outvoted(description.unwrap_or_default())
        } else {
            Cause::Damage(description.unwrap_or_default())
        }
    };
    let action = match remedy {
        // A damaged snapshot that is not the newest needs no remedy, but is removed.
        Remedy::NotNeeded | Remedy::Supersede => {
            supersede_damaged(context, findings).await?;
            return Ok("replaced by a new snapshot");
        }
        Remedy::Manual(reason) => {
            if findings.is_damaged(Component::Hash) {
                // Wrong data must not be served, even if the node cannot replace itself.
                context.consensus.replica.fence.raise(cause());
            }
            return Err(reason.into());
        }
        Remedy::Rebuild => "rebuilt from the snapshot and the WAL",
        Remedy::Replace => "replaced by the data of a majority, under a new member ID",
    };
    let damage = findings.damage.iter();
    let damage = damage.map(|it| Damage::new(it.component, &it.description, Err(action)));
    if remedy == Remedy::Rebuild {
        // A rebuild turns the log into new segments. A successor can delete the old files instead.
        supersede::check_free_space(context, durable_bytes(context).await).await?;
    }
    context.state.progress.lock().status.damage = damage.collect();
    save_status(context, context.state.status()).await;
    let voters = voters(context)?;
    let _consent = match remedy {
        Remedy::Replace => {
            let consent = context.members.leave_for_repair().await?;
            // The leader sends the data.
            if !context
                .consensus
                .election
                .leader()
                .is_some_and(|it| findings.majority.contains(&it))
            {
                return Err(Obstacle::LeaderOutvoted);
            }
            tracing::warn!("replacing this member's data with that of the majority");
            context.consensus.replica.fence.raise(cause());
            Some(consent)
        }
        // A learner is never needed. One of two voters can never be spared, and a short outage is
        // better than failing every read of the damaged block.
        _ if voters.len() <= 2
            || !voters.contains(&context.consensus.node())
            || Bug::RebuildWithoutConsent.is_enabled() =>
        {
            let _elapsed =
                timeout(TICK, context.members.transfers.hand_over(Reason::Departure)).await;
            context.shutdown.halt(Halt::Rebuilding);
            None
        }
        _ => {
            let consent = context.members.leave_for_repair().await?;
            context.shutdown.halt(Halt::Rebuilding);
            Some(consent)
        }
    };
    pending().await
}

async fn supersede_damaged(context: &Context, findings: &Findings) -> Result<(), Obstacle> {
    let files = context.consensus.log.snapshot_files();
    let components = [Component::Wal, Component::Snapshot, Component::OldSnapshot];
    let [wal, snapshot, old_snapshot] = components.map(|it| findings.is_damaged(it));
    if !(wal || snapshot || old_snapshot) {
        return Ok(());
    }
    if snapshot {
        supersede::check_space_for_copy(context).await?;
        files.mark_damaged();
        supersede::write_snapshot(context).await?;
    }
    if wal {
        supersede::replace_wal(context).await?;
    }
    files.remove_old().await?;
    let mut after = Findings::default();
    after.verify_durable_files(context).await;
    match after.damage.pop() {
        Some(finding) => Err(Obstacle::StillDamaged {
            description: finding.description,
        }),
        None => Ok(()),
    }
}

/// Returns the known damage that a restart has repaired, and that which could not be checked again.
fn carry_over(mut known: Vec<Damage>, findings: &Findings, has_restarted: bool) -> Vec<Damage> {
    known.retain_mut(|damage| {
        let components = Component::ALL.into_iter();
        let mut components = components.filter(|it| it.name() == damage.component);
        if components.clone().any(|it| findings.is_damaged(it)) {
            return false;
        }
        damage.is_repaired = components.all(|it| findings.is_intact(it));
        if !damage.is_repaired {
            "it could not be checked again".clone_into(&mut damage.action);
        }
        has_restarted || !damage.is_repaired
    });
    known
}

/// Logs, saves and publishes the result.
async fn finish(context: &Context, damage: Vec<Damage>, findings: &Findings) -> ScrubStatus {
    for Damage {
        description,
        action,
        is_repaired,
        ..
    } in &damage
    {
        if *is_repaired {
            tracing::warn!(damage = description, action, "repaired damage");
        } else {
            tracing::error!(
                damage = description,
                reason = action,
                "cannot repair damage yet"
            );
        }
    }
    let describe = |(component, reason): &(Component, String)| {
        tracing::warn!(
            check = component.name(),
            reason,
            "the scrub skipped a check"
        );
        format!("{}: {reason}", component.name())
    };
    let previous = context.state.status();
    let status = ScrubStatus {
        is_running: false,
        total_bytes: previous.verified_bytes,
        finished_ms: context.env.clock.since_epoch().as_millis() as u64,
        repairs: previous.repairs + damage.iter().filter(|it| it.is_repaired).count() as u64,
        skipped: findings.skipped.iter().map(describe).collect(),
        damage,
        ..previous
    };
    save_status(context, status.clone()).await;
    let mut progress = context.state.progress.lock();
    progress.status = ScrubStatus {
        is_running: progress.is_requested,
        ..status.clone()
    };
    status
}
