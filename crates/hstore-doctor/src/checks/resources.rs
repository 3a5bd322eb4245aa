//! Resource checks: fsync latency, disk space, open files and watch backlog.

use hstore_client::v1::{DiskExamination, NodeStats};
use hstore_core::capacity::OPEN_FILES;

use crate::{Code, DiskFacts, Finding, NodeFacts, Severity, median, text};

use Severity::{Note, Problem};

/// Fsync latency that produces a note. etcd recommends staying below it.
const SYNC_NOTE_US: u64 = 10_000;

/// Fsync latency that is reported as a problem, because it slows the whole cluster.
const SYNC_SLOW_US: u64 = 50_000;

/// Twice the free space at which a node with a large disk is short of space.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// File descriptors needed for the WAL, the store and peers, on top of client connections and of
/// the reserves that grow with the limit.
const RESERVED_FILES: u64 = 256;

/// A larger backlog of watch events is reported.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// Checks a node's host report and runtime statistics.
pub(super) fn check_node(node: &NodeFacts, findings: &mut Vec<Finding>) {
    let name = &node.name;
    let report = node.host_report();
    let stats = node.stats();
    if let Some(disk) = report.and_then(|report| report.disk.as_ref()) {
        let store_bytes = stats.map_or(0, |stats| stats.engine_bytes);
        findings.extend(check_sync(name, "its disk", disk));
        findings.extend(check_free_space(name, disk, store_bytes));
    }
    if let Some(stats) = stats {
        let connections_max = report.map_or(0, |report| report.connections_max);
        findings.extend(check_file_limit(name, stats, connections_max));
        findings.extend(check_watchers(name, stats));
    }
}

/// Checks whether a local disk is suitable for a node.
pub(super) fn check_local_disk(local: &DiskFacts, findings: &mut Vec<Finding>) {
    let name = local.path.display().to_string();
    findings.extend(check_sync(&name, "the disk", &local.disk));
    findings.extend(check_free_space(&name, &local.disk, 0));
}

fn check_sync(name: &str, label: &str, disk: &DiskExamination) -> Option<Finding> {
    if !disk.problem.is_empty() {
        let message = format!("{name}: cannot write to and sync {label}: {}", disk.problem);
        let help = "run `dmesg | tail` on its host; repair the disk or replace the node";
        return Some(Problem.finding(Code::SyncFailed, &[name], message, help));
    }
    let typical = median(disk.sync_us.iter().copied())?;
    let worst = disk.sync_us.iter().copied().max()?;
    let summary = format!(
        "{name}: {label} takes {} to sync (slowest of {} samples: {})",
        text::latency(typical),
        disk.sync_us.len(),
        text::latency(worst)
    );
    if typical >= SYNC_SLOW_US {
        let message = format!("{summary}, which delays every write that needs it for a quorum");
        let help = "run `iostat -x 1` on its host to check for competing writes; move the data \
                    directory to a dedicated SSD";
        Some(Problem.finding(Code::SyncSlow, &[name], message, help))
    } else if typical >= SYNC_NOTE_US {
        let message = format!(
            "{summary}; less than {} is recommended",
            text::latency(SYNC_NOTE_US)
        );
        let help = "run `iostat -x 1` on its host to check for competing writes";
        Some(Note.finding(Code::SyncSlow, &[name], message, help))
    } else {
        None
    }
}

fn check_free_space(name: &str, disk: &DiskExamination, store_bytes: u64) -> Option<Finding> {
    // The probe returned no measurements, or the file system reports no size.
    if (disk.sync_us.is_empty() || disk.total_bytes == 0) && disk.free_bytes == 0 {
        return None;
    }
    // Garbage and the log for a lagging follower grow with the store.
    let required = FREE_BYTES_MIN.max(store_bytes / 4);
    (disk.free_bytes < required).then(|| {
        let free = text::size(disk.free_bytes);
        let required = text::size(required);
        let message = format!(
            "{name}: {free} of disk space is free, but {required} is needed; the cluster rejects \
             writes when no majority has room"
        );
        let help = "run `df -h; du -xh DATA | sort -h` on its host; free up space, or limit the \
                    store: hstore-cli config set quota-bytes SIZE";
        Problem.finding(Code::DiskFull, &[name], message, help)
    })
}

/// `connections_max` is 0 if unknown.
fn check_file_limit(name: &str, stats: &NodeStats, connections_max: u64) -> Option<Finding> {
    let max = stats.open_files_max;
    let required = connections_max + connections_max / 3 + RESERVED_FILES;
    (connections_max > 0 && (1..required).contains(&max)).then(|| {
        let message = format!(
            "{name} has an open file limit of {max}, but needs about {required} for \
             {connections_max} connections"
        );
        Problem.finding(Code::FileLimit, &[name], message, OPEN_FILES.remedy)
    })
}

fn check_watchers(name: &str, stats: &NodeStats) -> Option<Finding> {
    let backlog = stats.watch_waiting_bytes;
    (backlog > BACKLOG_BYTES_MAX).then(|| {
        let message = format!(
            "{name} has {} of events queued for slow watchers ({} watches in total); events that \
             do not fit are delivered later",
            text::size(backlog),
            stats.watches
        );
        let help =
            "find the clients that are not reading their watch streams; writes are not affected";
        Problem.finding(Code::SlowWatchers, &[name], message, help)
    })
}
