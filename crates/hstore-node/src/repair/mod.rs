//! Self-repair (ADR 0021): schedules scrubs, and reclaims disk space between them.
//!
//! A repair may need a restart, so these tasks run only if the host program asks for them. Scrubs,
//! repairs, erasures and reclamation share one task, and therefore never overlap.

mod compare;
mod context;
mod copies;
mod disk_space;
mod erase;
mod make_room;
mod obstacle;
pub(crate) mod old_files;
mod reclaim;
mod remedy;
pub(crate) mod replacement;
mod segments;
mod spare;
mod state;
mod supersede;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use hstore_core::options::Options;
use tokio::time::{Instant, sleep, timeout};

use self::obstacle::Obstacle;
use self::reclaim::Reclaimer;
use crate::damage::file;
use crate::status::Recovered;

pub(crate) use compare::respond_with_digest;
pub(crate) use context::Context;
pub use copies::{SET_ASIDE_PREFIXES, record_etcd_wal_dir};
pub(crate) use make_room::make_room_to_start;
pub(crate) use segments::{repair_segments, respond_with_records};
pub(crate) use spare::SpareLearner;
pub use state::{RepairConfig, ScrubStatus};

const STATUS_FILE: &str = "last-scrub";

/// How often the schedule and the disk use are checked.
const TICK: Duration = Duration::from_secs(5);

/// The polling interval while a repair waits for a condition.
const POLL: Duration = Duration::from_millis(100);

/// The first pause before failed work is retried. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_mins(1);

/// Also the latest time of the first scrub, so that frequent restarts do not prevent scrubs.
const RETRY_MAX: Duration = Duration::from_hours(1);

/// Derives the settings of self-repair from the cluster's current options.
pub type RepairConfigSource = Box<dyn Fn(&Options) -> RepairConfig + Send>;

/// Configures self-repair now, and again whenever the settings change.
pub(crate) fn follow_settings(context: &Arc<Context>, source: RepairConfigSource) {
    let state = context.state.clone();
    let mut settings = context.consensus.apply.settings();
    let configure = move |options: &Options| state.configure(source(options));
    configure(settings.borrow_and_update().options());
    context.tasks.spawn("repair settings", async move {
        while settings.changed().await.is_ok() {
            configure(settings.borrow_and_update().options());
        }
    });
}

/// Loads the result of the last scrub and spawns the tasks.
pub(crate) async fn start(context: &Arc<Context>, spare: SpareLearner) {
    let executor = context.env.executors.executor("scrub");
    if context.state.executor.set(executor).is_err() {
        return;
    }
    let disk = context.env.disk.clone();
    let path = context.local.config.data_dir.join(STATUS_FILE);
    let load = move || file::load::<ScrubStatus>(&*disk, &path);
    let mut status = context.state.run(load).await.unwrap_or_default();
    let has_restarted = status.is_running;
    let repaired_at_start = context.state.status().damage;
    if !repaired_at_start.is_empty() {
        status.repairs += repaired_at_start.len() as u64;
        status.damage.retain(|it| !it.is_repaired);
        status.damage.extend(repaired_at_start);
        save_status(context, status.clone()).await;
    }
    context.state.progress.lock().status = status;
    context.consensus.log.log_damage().enable_repair();
    let tasks = &context.tasks;
    tasks.spawn_critical("scrub", run(context.clone(), has_restarted));
    let executor = context.env.executors.executor("disk space");
    tasks.spawn_critical("disk space", disk_space::run(context.clone(), executor));
    tasks.spawn_critical("spare learner", spare.run());
}

/// Runs until the node stops. `has_restarted` is set if a repair restarted it, and stays set while
/// the damage remains, so that a repair that does not help is repeated only on request.
async fn run(context: Arc<Context>, mut has_restarted: bool) {
    let repair = &context.state;
    // A restart may have repaired the damage that was last reported.
    let is_damaged = repair.status().damage.iter().any(|it| !it.is_repaired);
    let mut retry = is_damaged.then_some(RETRY_MIN);
    if has_restarted {
        while !context.barrier.has_recovered(Recovered::Everything) || has_predecessor(&context) {
            sleep(POLL).await;
        }
        has_restarted = !remedy::scrub(&context, true).await;
        retry = has_restarted.then_some(RETRY_MIN);
    }
    // Members are started together, and should not all scrub at once.
    let stagger = 1.0 + (context.tasks.random("scrub stagger") % 100) as f64 / 1000.0;
    let mut interval_max = RETRY_MAX;
    let mut scrubbed_at = Instant::now();
    let mut reclaimer = Reclaimer::new(&context);
    loop {
        let _elapsed = timeout(TICK, repair.wake.notified()).await;
        if context.consensus.replica.is_fenced() {
            continue;
        }
        let erasures = std::mem::take(&mut repair.progress.lock().erasures);
        if !erasures.is_empty() {
            // An erasure deletes redundant data, which may be needed while damage remains.
            let remaining = if repair.status().damage.iter().all(|it| it.is_repaired) {
                erase::run(&context).await
            } else {
                vec![format!("all files: {}", Obstacle::DamageRemains)]
            };
            for caller in erasures {
                let _canceled = caller.send(remaining.clone());
            }
        }
        let interval = repair.config().scrub_interval;
        let interval = interval.map(|it| it.min(interval_max).mul_f64(stagger));
        let mut pauses = interval.into_iter().chain(retry);
        let is_requested = repair.progress.lock().is_requested;
        if is_requested || pauses.any(|pause| scrubbed_at.elapsed() >= pause) {
            has_restarted &= !is_requested;
            let is_intact = remedy::scrub(&context, has_restarted).await;
            has_restarted &= !is_intact;
            retry = (!is_intact).then(|| back_off(retry));
            scrubbed_at = Instant::now();
            interval_max = Duration::from_secs(u32::MAX.into());
        } else if retry.is_none() {
            // Reclamation deletes redundant data, which may be needed while damage remains.
            reclaimer.poll(&context).await;
        }
    }
}

/// Saves `status`. If it is running, the next start continues with a scrub.
async fn save_status(context: &Context, status: ScrubStatus) {
    let disk = context.env.disk.clone();
    let path = context.local.config.data_dir.join(STATUS_FILE);
    let save = move || file::save(&*disk, &path, &status);
    let _not_started = context.state.run(save).await;
}

fn back_off(previous: Option<Duration>) -> Duration {
    previous.map_or(RETRY_MIN, |pause| RETRY_MAX.min(2 * pause))
}

/// Returns whether this node has yet to take over from its former ID.
fn has_predecessor(context: &Context) -> bool {
    let members = context.consensus.replica.membership().members;
    let mut older = members.range(..context.consensus.node());
    older.any(|(_, member)| *member.startup_name() == *context.local.own_name())
}
