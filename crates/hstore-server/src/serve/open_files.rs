//! Checks that the open file limit lets a node run.

use std::fs;
use std::path::Path;

use hstore_runtime::telemetry::process::open_files_max;
use hstore_runtime::{raise_open_file_limit, workers};
use hstore_term::{CommandError, command_error};

pub(crate) const HINT: &str = "raise the open file limit: set LimitNOFILE=65536 in the systemd unit, or run \
    `ulimit -n 65536`; if the whole system is at its limit, raise fs.file-max";

/// Covers the reserves for storage, peers and monitoring, and a few dozen clients.
const LIMIT_MIN: u64 = 192;

/// The descriptors that a node needs beside its data files.
const BESIDE_DATA_MIN: u64 = 128;

/// Raises the soft limit, and fails if it is still too low for the node in `data`.
pub(super) fn check(data: &Path) -> Result<(), CommandError> {
    raise_open_file_limit();
    // Only one engine is opened. The others are leftovers.
    let engines = fs::read_dir(data.join("store"))
        .into_iter()
        .flatten()
        .flatten();
    let values = engines
        .map(|engine| count_files(&engine.path().join("values")))
        .max();
    let files = count_files(&data.join("wal"))
        + count_files(&data.join("snapshots/segments"))
        + values.unwrap_or(0);
    let needed = LIMIT_MIN.max(files + BESIDE_DATA_MIN);
    match open_files_max() {
        Some(limit) if limit < needed => Err(command_error!(
            InvalidConfig,
            "the open file limit is {limit}, but this node needs at least {needed}"
        )
        .hint(HINT)),
        _ => Ok(()),
    }
}

/// Returns the number of connection threads. Each holds four descriptors, and together they get at
/// most an eighth of the limit.
pub(crate) fn connection_threads() -> usize {
    workers().min((open_files_max().unwrap_or(u64::MAX) / 32) as usize)
}

fn count_files(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    // The WAL has dozens of these, and keeps none of them open.
    let is_closed = |path: &Path| {
        path.extension()
            .is_some_and(|it| it == "newest" || it == "spare")
    };
    entries.filter(|entry| !is_closed(&entry.path())).count() as u64
}
