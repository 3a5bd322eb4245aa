//! The files of the audit log, and the thread that writes them.
//!
//! Invariants:
//! - No request waits for the disk. If it falls behind, records are left out.
//! - The files never exceed their total size by more than one line each.

use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The file names, indexed by [`Kind`].
const NAMES: [&str; 5] = [
    "access.log",
    "changes.log",
    "deletes.log",
    "writes.log",
    "reads.log",
];

/// The current file of a kind and its rotated predecessors.
const FILES_PER_KIND: u64 = 4;

/// The most bytes of one kind that wait for the disk.
const QUEUED_BYTES_MAX: usize = 1024 * 1024;

/// Failures are recorded at this interval, after a burst of this size.
const FAILURE_INTERVAL: Duration = Duration::from_millis(100);
const FAILURE_BURST: u32 = 200;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Access,
    Changes,
    /// Compactions and range deletes, which applications make routinely.
    Deletes,
    Writes,
    Reads,
}

/// A node's audit log. The default records nothing.
#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    jobs: Option<mpsc::Sender<Job>>,
    shared: Arc<Shared>,
    /// The time until which the failures so far have used up the rate.
    failures_until: Mutex<Option<Instant>>,
}

/// The state that the thread shares. The arrays are indexed by [`Kind`].
#[derive(Debug, Default)]
struct Shared {
    queued_bytes: [AtomicUsize; NAMES.len()],
    omitted: [AtomicU64; NAMES.len()],
    /// The last error, until a write to the same file succeeds.
    errors: Mutex<[Option<String>; NAMES.len()]>,
}

#[derive(Debug)]
enum Job {
    /// A line without its closing brace.
    Line(Kind, String),
    Flush(oneshot::Sender<()>),
}

impl AuditLog {
    /// Starts a log with the given directory and size limit, or one that records nothing.
    pub(crate) fn new(config: Option<(PathBuf, u64)>) -> Arc<AuditLog> {
        let log = config.map(|(dir, bytes_max)| AuditLog::start(dir, bytes_max));
        Arc::new(log.unwrap_or_default())
    }

    /// Starts a log of at most `bytes_max` in `dir`, which is created for the first record.
    fn start(dir: PathBuf, bytes_max: u64) -> AuditLog {
        let (jobs, receiver) = mpsc::channel();
        let log = AuditLog {
            jobs: Some(jobs),
            ..AuditLog::default()
        };
        let writer = Writer {
            dir,
            file_bytes_max: bytes_max / (NAMES.len() as u64 * FILES_PER_KIND),
            shared: Arc::clone(&log.shared),
        };
        let thread = std::thread::Builder::new()
            .name("audit".to_owned())
            .stack_size(256 * 1024);
        if let Err(error) = thread.spawn(move || writer.run(&receiver)) {
            log.shared
                .set_error(0, Some(format!("cannot start a thread: {error}")));
        }
        log
    }

    /// Returns why the log cannot be written, if it cannot.
    pub(crate) fn error(&self) -> Option<String> {
        let errors = self
            .shared
            .errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        errors.iter().flatten().next().cloned()
    }

    pub(crate) fn is_off(&self) -> bool {
        self.jobs.is_none()
    }

    /// Returns whether the rate allows another failure to be recorded, and counts it if not.
    pub(super) fn admit_failure(&self) -> bool {
        let now = Instant::now();
        let mut until = self
            .failures_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let next = until.map_or(now, |until| until.max(now)) + FAILURE_INTERVAL;
        if next > now + FAILURE_INTERVAL * FAILURE_BURST {
            self.shared.omitted[Kind::Access as usize].fetch_add(1, Ordering::Relaxed);
            return false;
        }
        *until = Some(next);
        true
    }

    /// Queues a line with the time, the `first` fields and the `details`.
    pub(super) fn write(&self, kind: Kind, first: &[(&str, Value)], details: &Map<String, Value>) {
        let Some(jobs) = &self.jobs else {
            return;
        };
        let mut line = format!("{{\"time\":\"{}\"", timestamp());
        let first = first.iter().map(|(name, value)| (*name, value));
        for (name, value) in first.chain(details.iter().map(|(name, value)| (name.as_str(), value)))
        {
            write!(line, ",\"{name}\":{value}").expect("a string can grow");
        }
        let line = hstore_term::escape::lines(&line).into_owned();
        let index = kind as usize;
        let queued = &self.shared.queued_bytes[index];
        if queued.load(Ordering::Relaxed) > QUEUED_BYTES_MAX {
            self.shared.omitted[index].fetch_add(1, Ordering::Relaxed);
            return;
        }
        queued.fetch_add(line.len(), Ordering::Relaxed);
        // Without a thread, the error has been set.
        let _stopped = jobs.send(Job::Line(kind, line));
    }

    /// Waits briefly until the queued lines are written.
    pub(super) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self
            .jobs
            .as_ref()
            .is_some_and(|jobs| jobs.send(Job::Flush(done)).is_ok())
        {
            let _late = timeout(FLUSH_TIMEOUT, written).await;
        }
    }
}

impl Shared {
    fn set_error(&self, index: usize, error: Option<String>) {
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let current = &mut errors[index];
        if let (None, Some(error)) = (&*current, &error) {
            tracing::error!(error, "cannot write the audit log");
        }
        *current = error;
    }
}

struct Writer {
    dir: PathBuf,
    file_bytes_max: u64,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(&self, jobs: &mpsc::Receiver<Job>) {
        for job in jobs {
            match job {
                Job::Line(kind, line) => self.write(kind as usize, line),
                Job::Flush(done) => drop(done),
            }
        }
    }

    fn write(&self, index: usize, mut line: String) {
        self.shared.queued_bytes[index].fetch_sub(line.len(), Ordering::Relaxed);
        let omitted = self.shared.omitted[index].swap(0, Ordering::Relaxed);
        if omitted > 0 {
            write!(line, ",\"omitted_before\":{omitted}").expect("a string can grow");
        }
        line.push_str("}\n");
        let result = self.append(NAMES[index], &line);
        if result.is_err() {
            self.shared.omitted[index].fetch_add(omitted + 1, Ordering::Relaxed);
        }
        let describe = |error| format!("{}: {error}", self.dir.join(NAMES[index]).display());
        self.shared.set_error(index, result.err().map(describe));
    }

    /// Opens the file for each line, so that a collector may move or delete it at any time.
    fn append(&self, name: &str, line: &str) -> io::Result<()> {
        let mut file = self.open(name)?;
        let mut len = file.metadata()?.len();
        if len > 0 && len + line.len() as u64 > self.file_bytes_max {
            self.rotate(name)?;
            (file, len) = (self.open(name)?, 0);
        }
        // A full disk must not leave half a line.
        file.write_all(line.as_bytes())
            .inspect_err(|_| drop(file.set_len(len)))
    }

    fn open(&self, name: &str) -> io::Result<File> {
        let open = || {
            OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(self.dir.join(name))
        };
        open().or_else(|_missing| {
            DirBuilder::new()
                .mode(0o700)
                .create(&self.dir)
                .or(Ok(()))
                .and_then(|()| open())
        })
    }

    fn rotate(&self, name: &str) -> io::Result<()> {
        let path = |age| match age {
            0 => self.dir.join(name),
            age => self.dir.join(format!("{name}.{age}")),
        };
        for age in (1..FILES_PER_KIND)
            .rev()
            .filter(|age| path(age - 1).exists())
        {
            fs::rename(path(age - 1), path(age))?;
        }
        Ok(())
    }
}

/// Returns the current time in RFC 3339 format.
fn timestamp() -> String {
    hstore_term::timestamp::format_millis(hstore_term::clock::now().as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(dir: &std::path::Path, name: &str) -> Vec<Value> {
        let text = fs::read_to_string(dir.join(name)).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    #[tokio::test]
    async fn error_of_one_file_outlasts_a_write_to_another() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("reads.log")).unwrap();
        let log = AuditLog::start(dir.path().to_owned(), 16_000);
        for kind in [Kind::Reads, Kind::Access] {
            log.write(kind, &[], &Map::new());
        }
        log.flush().await;
        assert!(log.error().unwrap().contains("reads.log"));
    }

    #[tokio::test]
    async fn flood_of_one_kind_is_bounded_and_spares_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let log = AuditLog::start(dir.path().to_owned(), 20_000);
        log.write(Kind::Changes, &[("action", "kept".into())], &Map::new());
        for number in 0..500 {
            log.write(Kind::Writes, &[("number", number.into())], &Map::new());
        }
        let (done, written) = oneshot::channel();
        log.jobs.as_ref().unwrap().send(Job::Flush(done)).unwrap();
        written.await.unwrap_err();
        assert_eq!(lines(dir.path(), "changes.log")[0]["action"], "kept");
        assert_eq!(
            lines(dir.path(), "writes.log").pop().unwrap()["number"],
            499
        );
        let sizes = fs::read_dir(&dir)
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len());
        assert!((3_000..4_100).contains(&sizes.sum::<u64>()));
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_limited_in_rate_and_counted() {
        let log = AuditLog::default();
        let admitted = || (0..1000).filter(|_| log.admit_failure()).count();
        assert_eq!(admitted(), 200);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(admitted(), 10);
        assert_eq!(
            log.shared.omitted[Kind::Access as usize].load(Ordering::Relaxed),
            1790
        );
    }

    #[test]
    fn write_error_is_reported_and_the_gap_is_recorded() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("audit");
        fs::write(&dir, "not a directory").unwrap();
        let log = AuditLog::default();
        let line = || r#"{"a":1"#.to_owned();
        let writer = Writer {
            dir: dir.clone(),
            file_bytes_max: 1000,
            shared: Arc::clone(&log.shared),
        };
        writer.write(0, line());
        assert!(log.error().unwrap().contains("access.log"));
        fs::remove_file(&dir).unwrap();
        writer.write(0, line());
        assert_eq!(log.error(), None);
        assert_eq!(lines(&dir, "access.log")[0]["omitted_before"], 1);
    }
}
