//! Records panics on the simulation thread.
//!
//! A panic terminates a real server, but here it ends only one task and the node may keep running.
//! Every panic therefore fails the run, unless its process had already exited.
//!
//! Invariants:
//! 1. An executor job knows whether its process is alive. Other tasks cannot be attributed to a
//!    process, so a panic shortly after any exit is treated as part of its teardown.
//! 2. Recording does not affect the run.

use std::cell::{Cell, RefCell};
use std::panic;
use std::sync::Once;
use std::time::Duration;

use hstore_node::Job;
use tokio::time::Instant;

/// How long the tasks of a terminated process may keep running.
const TEARDOWN_MAX: Duration = Duration::from_secs(1);

/// How long a node's failure may go undetected. Panics in that window are a consequence of it.
const DETECTION_DELAY_MAX: Duration = Duration::from_millis(50);

thread_local! {
    /// Whether the process of the running job is alive, or `None` outside a job.
    static JOB_PROCESS_ALIVE: Cell<Option<bool>> = const { Cell::new(None) };
    static PANICS: RefCell<Vec<PanicRecord>> = const { RefCell::new(Vec::new()) };
}

struct PanicRecord {
    at: Instant,
    /// The source location and panic message.
    message: String,
    /// Whether the process was known to be alive.
    was_alive: bool,
}

impl PanicRecord {
    fn is_explained_by(&self, exit: Instant) -> bool {
        let teardown = if self.was_alive {
            Duration::ZERO
        } else {
            TEARDOWN_MAX
        };
        exit <= self.at + DETECTION_DELAY_MAX && self.at <= exit + teardown
    }
}

/// Starts recording this thread's panics and discards those of the previous run.
pub(super) fn start_recording() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            previous_hook(info);
            let is_alive = JOB_PROCESS_ALIVE.take();
            if is_alive != Some(false) {
                let record = PanicRecord {
                    at: Instant::now(),
                    message: info.to_string().replace('\n', " "),
                    was_alive: is_alive == Some(true),
                };
                PANICS.with_borrow_mut(|all| all.push(record));
            }
        }));
    });
    PANICS.with_borrow_mut(Vec::clear);
}

/// Runs a job, attributing any panic to a live or an exited process.
pub(super) fn run_job(is_alive: bool, job: Job) {
    JOB_PROCESS_ALIVE.set(Some(is_alive));
    job();
    JOB_PROCESS_ALIVE.set(None);
}

/// Returns the number of `exits` that explain a panic.
pub(super) fn exits_with_panic(exits: &[Instant]) -> usize {
    PANICS.with_borrow(|all| {
        let has_panic = |exit: &&Instant| all.iter().any(|record| record.is_explained_by(**exit));
        exits.iter().filter(has_panic).count()
    })
}

/// Describes the panics that none of the `exits` explains, with their time since the start.
pub(super) fn unexplained(started_at: Instant, exits: &[Instant]) -> Vec<String> {
    let is_unexplained =
        |record: &&PanicRecord| !exits.iter().any(|exit| record.is_explained_by(*exit));
    let describe = |record: &PanicRecord| {
        let after = record.at - started_at;
        format!("no_panic: after {after:?}: {}", record.message)
    };
    PANICS.with_borrow(|all| all.iter().filter(is_unexplained).map(describe).collect())
}
