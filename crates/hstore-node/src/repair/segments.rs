//! Repairs damaged segments with records from other members, while the node keeps serving.
//!
//! The store accepts only the records that its index expects, so any member can provide them, and
//! no majority is needed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_storage::store::DamagedSegment;
use tokio::time::{Instant, sleep};

use super::{Obstacle, save_status};
use crate::damage::{Cause, Component, Damage};
use crate::env::Executor;
use crate::error::StopReason;
use crate::membership::successor::Reason;
use crate::peer::{Rejection, decode_request, encode, kind};
use crate::shared::Shared;

pub(super) const ACTION: &str = "replaced by a new segment";

/// Also the first pause after a failed repair. It doubles up to `PAUSE_MAX`.
const POLL: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(8);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Repairs the damage that reads, apply and compaction come across. Runs until the node stops.
pub(crate) async fn repair_segments(shared: Arc<Shared>, executor: Executor) {
    let mut pause = POLL;
    loop {
        sleep(pause).await;
        if shared.shutdown.needs_scrub.swap(false, Ordering::Relaxed)
            || shared.consensus.log_damage().is_pending()
        {
            request_scrub(&shared);
        }
        let requested = shared.repair.progress.lock().requested_replacement.take();
        if let Some(reason) = requested {
            let is_full = async { shared.consensus.disk().admission.refused().is_some() };
            replace(&shared, reason, is_full).await;
        }
        let Err(reason) = repair_all(&shared, &executor).await else {
            pause = POLL;
            continue;
        };
        if pause == POLL {
            tracing::error!(%reason, "cannot repair a damaged segment yet");
        } else if shared.consensus.hold.is_active() {
            give_up_replica(&shared, &executor, &reason).await;
        } else {
            request_scrub(&shared);
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Starts a scrub, which reports the damage and has other remedies, unless one has done so.
fn request_scrub(shared: &Shared) {
    let status = shared.repair.status();
    let is_known = status.is_running || status.damage.iter().any(|it| !it.is_repaired);
    if !is_known && shared.repair.executor.get().is_some() {
        shared.repair.request_scrub();
    }
}

/// Replaces or stops a node that cannot apply its next entry.
async fn give_up_replica(shared: &Shared, executor: &Executor, cause: &Obstacle) {
    let reason = format!("a committed entry needs a damaged value, and {cause}");
    if let Err(refusal) = shared.check_replacement() {
        let reason = StopReason::DataCorrupt(format!("{reason}; {refusal}"));
        return shared.shutdown.trigger(reason);
    }
    // As the leader it would stall the cluster, even if it cannot be spared as a voter.
    let _not_leader = shared.members.transfers.hand_over(Reason::Departure).await;
    // The peers that consent may have been unreachable before.
    replace(shared, Cause::Damage(reason), async {
        repair_all(shared, executor).await.is_err()
    })
    .await;
}

/// Fences this node if the cluster can spare it, and that `is_still_needed` then.
async fn replace(shared: &Shared, reason: Cause, is_still_needed: impl Future<Output = bool>) {
    let permission = async {
        shared.check_replacement()?;
        Ok::<_, Obstacle>(shared.members.leave_for_repair().await?)
    };
    match permission.await {
        Ok(_permission) => {
            if is_still_needed.await && !shared.consensus.is_leader() {
                shared.consensus.fence.raise(reason);
                std::future::pending::<()>().await;
            }
        }
        Err(obstacle) => {
            tracing::error!(%reason, %obstacle, "cannot replace this member yet");
        }
    }
}

/// Tries to repair each damaged segment, and returns the first failure.
pub(super) async fn repair_all(shared: &Shared, executor: &Executor) -> Result<(), Obstacle> {
    let (mut result, damaged) = (Ok(()), shared.store().damaged_segments());
    let has_damage = &shared.shutdown.has_damaged_values;
    has_damage.store(!damaged.is_empty(), Ordering::Relaxed);
    for path in damaged {
        result = result.and(repair(shared, executor, path).await);
    }
    result
}

async fn repair(shared: &Shared, executor: &Executor, path: PathBuf) -> Result<(), Obstacle> {
    let (store, name) = (shared.store().clone(), path.display().to_string());
    let Some(mut damaged) = executor.run(move || store.examine_segment(path)).await?? else {
        return Ok(());
    };
    let fetched_blocks = damaged.missing.len();
    fetch_missing(shared, &mut damaged).await;
    let store = shared.store().clone();
    if !executor
        .run(move || store.repair_segment(damaged))
        .await??
    {
        return Err(Obstacle::NoRecords { segment: name });
    }
    tracing::warn!(path = name, fetched_blocks, "repaired a damaged segment");
    if report(shared, &name) {
        save_status(shared, shared.repair.status()).await;
    }
    shared.wake_compaction.notify_one();
    Ok(())
}

/// Shows the latest repair to `doctor` and counts it, unless a scrub is responsible for the damage.
/// Returns whether it did.
fn report(shared: &Shared, name: &str) -> bool {
    let status = &mut shared.repair.progress.lock().status;
    if status.is_running || status.damage.iter().any(|it| !it.is_repaired) {
        return false;
    }
    status.repairs += 1;
    status.damage.retain(|it| it.action != ACTION);
    let description = format!("{name} was damaged");
    status
        .damage
        .push(Damage::new(Component::Segment, &description, Ok(ACTION)));
    true
}

async fn fetch_missing(shared: &Shared, damaged: &mut DamagedSegment) {
    let members = shared.consensus.membership().members.into_keys();
    for peer in members.filter(|it| *it != shared.identity.node) {
        for range in damaged.missing.clone() {
            let deadline = Instant::now() + CALL_TIMEOUT;
            match shared
                .rpc
                .call(peer, kind::RECORDS, encode(&range), deadline)
                .await
            {
                Ok(records) => _ = shared.store().provide_records(damaged, &range, &records),
                Err(error) => {
                    tracing::info!(%peer, %error, "a peer did not provide records for a repair");
                    break;
                }
            }
        }
    }
}

/// Handles a peer's request for records. If they are damaged here too, the response is empty.
pub(crate) async fn respond_with_records(
    shared: &Shared,
    body: &Bytes,
) -> Result<Bytes, Rejection> {
    let (store, range) = (shared.store().clone(), decode_request(body)?);
    let export = move || store.export_records(&range).unwrap_or_default();
    let records = shared.readers.run_long(export).await;
    records.map_err(|closed| Rejection::new(ErrorCode::ShuttingDown, closed.to_string()))
}
