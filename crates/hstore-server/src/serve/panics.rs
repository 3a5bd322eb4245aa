//! The panic hook, which logs the panic and aborts the process. A node that continued after an
//! invariant violation could acknowledge writes that it has not stored.
//!
//! There are two exceptions:
//! - A panic on the thread that opens the storage engine is recoverable. The engine's files may be
//!   arbitrarily corrupt, in which case they are set aside and rebuilt.
//! - A panic after the node has failed is attributed to that failure, because sled panics when
//!   dropped on a failing disk. The process exits immediately with the original error.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::sync::{Mutex, PoisonError};
use std::{panic, process};

use hstore_storage::engine::sled::OPEN_THREAD_NAME;
use hstore_term::{CommandError, output, sink};

type FailureSource = Box<dyn Fn() -> Option<FatalReport> + Send>;

/// Returns the error that stopped the node, if any.
static FAILURE_SOURCE: Mutex<Option<FailureSource>> = Mutex::new(None);

/// The error with which the process exits, and how to report it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FatalReport {
    /// The error that stopped the node.
    pub(crate) error: CommandError,
    /// Whether to print the error as JSON.
    pub(crate) json: bool,
    /// Whether to log the error instead, because the log is the only output that is read.
    pub(crate) log: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum PanicKind {
    /// The caller that joins the thread handles the panic as an error.
    Recoverable,
    /// A consequence of an earlier failure of the node.
    Secondary(FatalReport),
    /// An invariant violation.
    Fatal,
}

/// Installs the panic hook.
pub(crate) fn abort_on_panic() {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let thread = std::thread::current();
        match classify(thread.name(), prior_failure) {
            PanicKind::Recoverable => {
                tracing::warn!(%info, "the storage engine panicked while opening");
            }
            PanicKind::Secondary(FatalReport { error, json, log }) => {
                tracing::warn!(%info, "a thread panicked after the node had failed");
                queue_last_lines();
                if log {
                    tracing::error!(code = %error.code, "{error}");
                } else {
                    error.print(json);
                }
                sink::flush();
                process::exit(i32::from(error.exit as u8));
            }
            PanicKind::Fatal => {
                tracing::error!(%info, "invariant violated; aborting");
                if queue_last_lines() {
                    print_panic(thread.name(), info);
                } else {
                    default_hook(info);
                }
                sink::flush();
                process::abort();
            }
        }
    }));
}

/// Keeps a stalled stderr from preventing the exit, also if the shell has been writing to it
/// directly. Returns whether stderr is queued.
fn queue_last_lines() -> bool {
    sink::is_in_use() && sink::queue_streams(None).is_ok()
}

/// Replaces the default hook, which bypasses the queue.
fn print_panic(thread: Option<&str>, info: &panic::PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {info}\n", thread.unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &backtrace.to_string();
    } else {
        text += "note: set RUST_BACKTRACE=1 for a backtrace\n";
    }
    output::eprint_text(text);
}

/// Registers a callback that returns the error that stopped the node, if any.
pub(crate) fn set_failure_source(failure: impl Fn() -> Option<FatalReport> + Send + 'static) {
    *FAILURE_SOURCE
        .lock()
        .unwrap_or_else(PoisonError::into_inner) = Some(Box::new(failure));
}

fn prior_failure() -> Option<FatalReport> {
    // Concurrent panics take turns. A panic inside the hook aborts, so this cannot deadlock.
    let failure = FAILURE_SOURCE
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    failure.as_ref().and_then(|failure| failure())
}

fn classify(thread: Option<&str>, failure: impl FnOnce() -> Option<FatalReport>) -> PanicKind {
    if thread == Some(OPEN_THREAD_NAME) {
        return PanicKind::Recoverable;
    }
    failure().map_or(PanicKind::Fatal, PanicKind::Secondary)
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read as _};
    use std::os::unix::process::ExitStatusExt as _;
    use std::time::{Duration, Instant};

    use hstore_core::error::ErrorCode;
    use hstore_runtime::telemetry::logging::{self, LogFormat};
    use rustix::process::{Resource, Rlimit, Signal, setrlimit};

    use super::*;

    fn report() -> FatalReport {
        FatalReport {
            error: CommandError::new(ErrorCode::DiskFailed, "the disk failed"),
            json: false,
            log: true,
        }
    }

    #[test]
    fn panic_is_classified_by_thread_and_prior_failure() {
        let cases = [
            (Some("sled-io-3"), None, PanicKind::Fatal),
            (None, None, PanicKind::Fatal),
            (Some(OPEN_THREAD_NAME), None, PanicKind::Recoverable),
            (
                Some("sled-io-3"),
                Some(report()),
                PanicKind::Secondary(report()),
            ),
            (None, Some(report()), PanicKind::Secondary(report())),
            (
                Some(OPEN_THREAD_NAME),
                Some(report()),
                PanicKind::Recoverable,
            ),
        ];
        for (thread, failure, expected) in cases {
            assert_eq!(classify(thread, || failure), expected, "{thread:?}");
        }
    }

    /// The test runs itself in a child process, which logs more than a pipe holds and then panics.
    #[test]
    fn panic_aborts_with_a_stalled_log_and_is_the_last_entry_of_a_working_one() {
        const IS_CHILD: &str = "HSTORE_TEST_PANICS";
        if std::env::var_os(IS_CHILD).is_some() {
            let no_core_file = Rlimit {
                current: Some(0),
                maximum: Some(0),
            };
            setrlimit(Resource::Core, no_core_file).unwrap();
            logging::start_queued("info", Some(LogFormat::Text), None);
            abort_on_panic();
            for number in 0..3000 {
                tracing::error!(number, "filler");
            }
            panic!("the cause");
        }
        for is_read in [true, false] {
            let (mut reader, writer) = io::pipe().unwrap();
            let mut child = process::Command::new(std::env::current_exe().unwrap())
                .args(["--nocapture", "panic_aborts_with_a_stalled_log"])
                .env_clear()
                .env(IS_CHILD, "1")
                .stdout(process::Stdio::null())
                .stderr(writer)
                .spawn()
                .unwrap();
            let mut log = String::new();
            let status = std::thread::scope(|scope| {
                if is_read {
                    scope.spawn(|| reader.read_to_string(&mut log).unwrap());
                }
                let deadline = Instant::now() + Duration::from_secs(30);
                while child.try_wait().unwrap().is_none() && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(20));
                }
                child.kill().unwrap();
                child.wait().unwrap()
            });
            assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{is_read}");
            if is_read {
                assert_eq!(log.matches("filler").count(), 3000);
                assert_eq!(log.lines().nth_back(1), Some("the cause"));
            }
        }
    }

    #[test]
    fn concurrent_panics_both_see_the_prior_failure() {
        let (entered, has_entered) = std::sync::mpsc::channel();
        set_failure_source(move || {
            entered.send(()).unwrap();
            std::thread::sleep(std::time::Duration::from_millis(100));
            Some(report())
        });
        let first = std::thread::spawn(prior_failure);
        has_entered.recv().unwrap();
        assert_eq!(prior_failure(), Some(report()));
        assert_eq!(first.join().unwrap(), Some(report()));
    }
}
