//! Measures fsync latency in a local directory, using a temporary file.
//!
//! The probe runs on a detached thread, so a hung disk cannot prevent the process from exiting.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use hstore_client::v1::DiskExamination;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::failure::Failure;

/// Like the server's probe, syncs up to `BLOCKS` blocks and starts no new sync after
/// `SAMPLING_TIME_MAX`.
const BLOCKS: usize = 10;
const BLOCK_BYTES: usize = 4096;
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(1);

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Measures the disk that holds `path`. Fails if the directory is not writable.
pub(super) async fn measure(path: &Path) -> Result<DiskExamination, Failure> {
    let (sender, receiver) = oneshot::channel();
    let dir = path.to_owned();
    let task = move || {
        // The receiver may have timed out.
        let _ignored = sender.send(probe(&dir));
    };
    std::thread::Builder::new()
        .name("disk".to_owned())
        .spawn(task)
        .map_err(|error| Failure::file(path, error))?;
    let disk = match timeout(PROBE_TIMEOUT, receiver).await {
        Ok(Ok(Ok(disk))) => disk,
        Ok(Ok(Err(error))) => return Err(Failure::file(path, error)),
        Ok(Err(_)) | Err(_) => DiskExamination {
            problem: format!(
                "fsync did not complete within {} s",
                PROBE_TIMEOUT.as_secs()
            ),
            ..DiskExamination::default()
        },
    };
    Ok(disk)
}

fn probe(dir: &Path) -> io::Result<DiskExamination> {
    let path = dir.join(format!(".hstore-doctor-{}", std::process::id()));
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    // The open file stays usable, and nothing is left behind if the probe hangs.
    fs::remove_file(path)?;
    file.write_all_at(&vec![0; BLOCKS * BLOCK_BYTES], 0)?;
    file.sync_data()?;
    let started_at = Instant::now();
    let mut sync_us = Vec::with_capacity(BLOCKS);
    while sync_us.len() < BLOCKS && (sync_us.is_empty() || started_at.elapsed() < SAMPLING_TIME_MAX)
    {
        let index = sync_us.len();
        file.write_all_at(
            &[index as u8 + 1; BLOCK_BYTES],
            (index * BLOCK_BYTES) as u64,
        )?;
        let sync_start = Instant::now();
        file.sync_data()?;
        sync_us.push(sync_start.elapsed().as_micros() as u64);
    }
    let stats = rustix::fs::statvfs(dir)?;
    Ok(DiskExamination {
        sync_us,
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        problem: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn measure_leaves_no_files_behind() {
        let dir = tempfile::tempdir().unwrap();
        let disk = measure(dir.path()).await.unwrap();
        assert_eq!(disk.problem, "");
        assert!(!disk.sync_us.is_empty() && disk.total_bytes > 0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        let missing = measure(&dir.path().join("missing")).await.unwrap_err();
        assert_eq!(missing.code().as_str(), "file_unusable");
    }
}
