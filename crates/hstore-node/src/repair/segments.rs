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

use super::context::Context;
use super::{Obstacle, save_status};
use crate::damage::{Cause, Component, Damage};
use crate::env::Executor;
use crate::error::StopReason;
use crate::membership::successor::Reason;
use crate::peer::{Rejection, decode_request, encode, kind};

pub(super) const ACTION: &str = "replaced by a new segment";

/// Also the first pause after a failed repair. It doubles up to `PAUSE_MAX`.
const POLL: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(8);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Repairs the damage that reads, apply and compaction come across. Runs until the node stops.
pub(crate) async fn repair_segments(context: Arc<Context>, executor: Executor) {
    let mut pause = POLL;
    loop {
        sleep(pause).await;
        if context.shutdown.needs_scrub.swap(false, Ordering::Relaxed)
            || context.consensus.log.log_damage().is_pending()
        {
            request_scrub(&context);
        }
        let requested = context.state.progress.lock().requested_replacement.take();
        if let Some(reason) = requested {
            let is_full = async { context.consensus.log.disk().admission.refused().is_some() };
            replace(&context, reason, is_full).await;
        }
        let Err(reason) = repair_all(&context, &executor).await else {
            pause = POLL;
            continue;
        };
        if pause == POLL {
            tracing::error!(%reason, "cannot repair a damaged segment yet");
        } else if context.consensus.apply.hold.is_active() {
            give_up_replica(&context, &executor, &reason).await;
        } else {
            request_scrub(&context);
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Starts a scrub, which reports the damage and has other remedies, unless one has done so.
fn request_scrub(context: &Context) {
    let status = context.state.status();
    let is_known = status.is_running || status.damage.iter().any(|it| !it.is_repaired);
    if !is_known && context.state.executor.get().is_some() {
        context.state.request_scrub();
    }
}

/// Replaces or stops a node that cannot apply its next entry.
async fn give_up_replica(context: &Context, executor: &Executor, cause: &Obstacle) {
    let reason = format!("a committed entry needs a damaged value, and {cause}");
    if let Err(refusal) = context.check_replacement() {
        let reason = StopReason::DataCorrupt(format!("{reason}; {refusal}"));
        return context.shutdown.trigger(reason);
    }
    // As the leader it would stall the cluster, even if it cannot be spared as a voter.
    let _not_leader = context.members.transfers.hand_over(Reason::Departure).await;
    // The peers that consent may have been unreachable before.
    replace(context, Cause::Damage(reason), async {
        repair_all(context, executor).await.is_err()
    })
    .await;
}

/// Fences this node if the cluster can spare it, and that `is_still_needed` then.
async fn replace(context: &Context, reason: Cause, is_still_needed: impl Future<Output = bool>) {
    let permission = async {
        context.check_replacement()?;
        Ok::<_, Obstacle>(context.members.leave_for_repair().await?)
    };
    match permission.await {
        Ok(_permission) => {
            if is_still_needed.await && !context.consensus.election.is_leader() {
                context.consensus.replica.fence.raise(reason);
                std::future::pending::<()>().await;
            }
        }
        Err(obstacle) => {
            tracing::error!(%reason, %obstacle, "cannot replace this member yet");
        }
    }
}

/// Tries to repair each damaged segment, and returns the first failure.
pub(super) async fn repair_all(context: &Context, executor: &Executor) -> Result<(), Obstacle> {
    let mut result = Ok(());
    let damaged = context.consensus.store().damaged_segments();
    let has_damage = &context.shutdown.has_damaged_values;
    has_damage.store(!damaged.is_empty(), Ordering::Relaxed);
    for path in damaged {
        result = result.and(repair(context, executor, path).await);
    }
    result
}

async fn repair(context: &Context, executor: &Executor, path: PathBuf) -> Result<(), Obstacle> {
    let store = context.consensus.store().clone();
    let name = path.display().to_string();
    let Some(mut damaged) = executor.run(move || store.examine_segment(path)).await?? else {
        return Ok(());
    };
    let fetched_blocks = damaged.missing.len();
    fetch_missing(context, &mut damaged).await;
    let store = context.consensus.store().clone();
    if !executor
        .run(move || store.repair_segment(damaged))
        .await??
    {
        return Err(Obstacle::NoRecords { segment: name });
    }
    tracing::warn!(path = name, fetched_blocks, "repaired a damaged segment");
    if report(context, &name) {
        save_status(context, context.state.status()).await;
    }
    context.capacity.wake_compaction.notify_one();
    Ok(())
}

/// Shows the latest repair to `doctor` and counts it, unless a scrub is responsible for the damage.
/// Returns whether it did.
fn report(context: &Context, name: &str) -> bool {
    let status = &mut context.state.progress.lock().status;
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

async fn fetch_missing(context: &Context, damaged: &mut DamagedSegment) {
    let members = context.consensus.replica.membership().members.into_keys();
    for peer in members.filter(|it| *it != context.consensus.node()) {
        for range in damaged.missing.clone() {
            let deadline = Instant::now() + CALL_TIMEOUT;
            match context
                .rpc
                .call(peer, kind::RECORDS, encode(&range), deadline)
                .await
            {
                Ok(records) => {
                    _ = context
                        .consensus
                        .store()
                        .provide_records(damaged, &range, &records);
                }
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
    context: &Context,
    body: &Bytes,
) -> Result<Bytes, Rejection> {
    let store = context.consensus.store().clone();
    let range = decode_request(body)?;
    let export = move || store.export_records(&range).unwrap_or_default();
    let records = context.readers.run_long(export).await;
    records.map_err(|closed| Rejection::new(ErrorCode::ShuttingDown, closed.to_string()))
}
