//! Continuous backup. While the `backup` setting names a location, every node runs a worker thread:
//! the leader writes the archive, and the others keep the log that they would need to take over.
//!
//! Invariants:
//! - Only committed entries are archived, under the cluster's own ID, so its leaders need no lock.
//!   A copy of the cluster has the same ID, and is detected by `audit`.
//! - Nothing on the node's thread waits for the location.
//! - Without the setting, there is no thread and no timer.

mod audit;
mod clock;
mod log;
mod predecessors;
mod report;
mod retention;
mod sink;
mod snapshots;
mod standby;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_core::id::LogIndex;
use hstore_core::settings::Settings;
use hstore_encryption::Recipients;
use hstore_node::{Node, Role};
use hstore_runtime::dynamic_settings::options::{BACKUP, OFF, backup_recipients};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::log::LogArchiver;
use self::report::Report;
use self::sink::{ArchiveError, Sink};

/// How often new entries are archived, and how often followers ask for the status.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time allowed for archiving the remaining entries when a node stops leading.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The time allowed for confirming that the node's state is current.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Bounds the threads that a hanging file system can block.
const BLOCKING_THREADS_MAX: usize = 4;

/// Runs the continuous backup of a node whose data directory is `data`. Returns shortly after the
/// node has stopped.
pub async fn archive(node: Node, data: PathBuf) {
    let mut settings = node.subscribe_settings();
    loop {
        let current = location(&settings.borrow_and_update()).map(str::to_owned);
        if current.is_none() {
            node.hold_log(None);
            node.set_archive_status(None);
        }
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let worker = current.as_deref().map(|it| spawn(&node, it, &data, &stop));
        let changed = settings.wait_for(|settings| location(settings) != current.as_deref());
        let is_running = tokio::select! {
            biased;
            _reason = node.failed() => false,
            is_changed = async { changed.await.is_ok() } => is_changed,
        };
        stop.cancel();
        if let Some(finished) = worker {
            let _closed = finished.await;
        }
        if !is_running {
            return;
        }
    }
}

fn location(settings: &Settings) -> Option<&str> {
    settings
        .options()
        .get(BACKUP.name)
        .filter(|value| *value != OFF)
}

/// Starts a worker thread. The receiver closes when the worker no longer uses the node.
fn spawn(
    node: &Node,
    location: &str,
    data: &Path,
    stop: &CancellationToken,
) -> oneshot::Receiver<()> {
    // Until the end of the archive is known, any entry may be needed.
    node.hold_log(Some(LogIndex(0)));
    Report::reset(node, location, None);
    let sink = Sink::new(location, node.cluster_id(), data);
    let (running, finished) = oneshot::channel();
    let worker_node = node.clone();
    let stop = stop.clone();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("archive io")
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .build();
        match runtime {
            Ok(runtime) => {
                runtime.block_on(run(worker_node, &sink, &stop));
                runtime.shutdown_background();
            }
            Err(error) => Report::reset(&worker_node, sink.location(), Some(&error)),
        }
        drop(running);
    };
    let thread = std::thread::Builder::new().name("archive".to_owned());
    if let Err(error) = thread.spawn(work) {
        Report::reset(node, location, Some(&error));
    }
    finished
}

/// Alternates between following and leading until `stop` is canceled.
async fn run(node: Node, sink: &Sink, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = wait_for_leadership(&node, true) => {}
            () = standby::follow(&node, sink) => {}
        }
        tracing::info!(location = sink.location(), "archiving");
        let report = Report::take_over(&node);
        let mut log = LogArchiver::new(&node, sink, &report);
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = wait_for_leadership(&node, false) => {}
            () = log.run() => {}
            () = snapshots::maintain(&node, sink, &report) => {}
            () = predecessors::monitor(&node, sink, &report) => {}
        }
        // There may be no next leader. If there is one, it skips or repeats these entries.
        if !matches!(timeout(FINISH_TIMEOUT, log.finish()).await, Ok(Ok(()))) {
            tracing::warn!("stopped archiving before the newest entries were written");
        }
    }
}

/// Waits until the node is the leader, or is not. Cancel safe.
async fn wait_for_leadership(node: &Node, is_leader: bool) {
    let mut states = node.leader_state();
    let reached = states.wait_for(|state| (state.role == Role::Leader) == is_leader);
    if reached.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Returns the keys to encrypt to. Called after the data is read, it is at least as new as that.
fn recipients(node: &Node) -> Result<Option<Recipients>, ArchiveError> {
    backup_recipients(&node.options()).map_err(ArchiveError::Recipients)
}

fn applied_index(node: &Node) -> LogIndex {
    node.status().applied.map_or(LogIndex(0), |id| id.index)
}

fn read_deadline() -> Instant {
    Instant::now() + READ_TIMEOUT
}
