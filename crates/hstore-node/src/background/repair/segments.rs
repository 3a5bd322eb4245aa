//! Repairs damaged segments with records from other members, while the node keeps serving.
//!
//! The store accepts only the records that its index expects, so any member can provide them, and
//! no majority is needed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_storage::store::DamagedSegment;
use tokio::time::{Instant, sleep};

use super::verify::Component;
use super::{Obstacle, RETRY_MIN};
use crate::env::Executor;
use crate::peer::{Rejection, decode_request, encode, kind};
use crate::shared::Shared;
use crate::shared::repair::Damage;

pub(super) const ACTION: &str = "replaced by a new segment";

/// Also the first pause after a failed repair. It doubles up to `RETRY_MIN`.
const POLL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Repairs the damage that reads and compaction come across. Runs until the node stops.
pub(crate) async fn repair_segments(shared: Arc<Shared>, executor: Executor) {
    let mut pause = POLL;
    loop {
        sleep(pause).await;
        let Err(Obstacle(reason)) = repair_all(&shared, &executor).await else {
            pause = POLL;
            continue;
        };
        tracing::error!(reason, "cannot repair a damaged segment yet");
        // A scrub reports the damage, and has other remedies.
        let status = shared.repair.status();
        let is_known = status.is_running || status.damage.iter().any(|it| !it.is_repaired);
        if pause > CALL_TIMEOUT && !is_known && shared.repair.executor.get().is_some() {
            shared.repair.request_scrub();
        }
        pause = RETRY_MIN.min(2 * pause);
    }
}

/// Tries to repair each damaged segment, and returns the first failure.
pub(super) async fn repair_all(shared: &Shared, executor: &Executor) -> Result<(), Obstacle> {
    let mut result = Ok(());
    for path in shared.store().damaged_segments() {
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
        return Err(format!("no other member provided the records that {name} has lost").into());
    }
    tracing::warn!(path = name, fetched_blocks, "repaired a damaged segment");
    report(shared, &name);
    shared.wake_compaction.notify_one();
    Ok(())
}

/// Shows the latest repair to `doctor` and counts it, unless a scrub is responsible for the damage.
fn report(shared: &Shared, name: &str) {
    let status = &mut shared.repair.progress.lock().status;
    if status.is_running || status.damage.iter().any(|it| !it.is_repaired) {
        return;
    }
    status.repairs += 1;
    status.damage.retain(|it| it.action != ACTION);
    status.damage.push(Damage {
        component: Component::Segment.name().to_owned(),
        description: format!("{name} was damaged"),
        is_repaired: true,
        action: ACTION.to_owned(),
    });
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
