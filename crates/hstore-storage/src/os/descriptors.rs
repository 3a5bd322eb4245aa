//! Outlasts a shortage of file descriptors. Such a failure changes nothing, so a retry is safe.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use crate::disk::lacks_descriptors;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The error is returned after 30 s.
const RETRIES_MAX: u32 = 600;

static HAS_RUN_OUT: AtomicBool = AtomicBool::new(false);

/// Repeats `open` while the process or the system has no free descriptor.
pub(crate) fn with_descriptor<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for retry in 0..RETRIES_MAX {
        match open() {
            Err(error) if lacks_descriptors(&error) => {
                if retry == 0 {
                    tracing::warn!(%error, "storage is waiting for a file descriptor");
                }
                sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
    open().inspect_err(|error| HAS_RUN_OUT.store(lacks_descriptors(error), Ordering::Relaxed))
}

/// Returns whether this process has waited for a descriptor in vain.
pub fn has_run_out_of_descriptors() -> bool {
    HAS_RUN_OUT.load(Ordering::Relaxed)
}
