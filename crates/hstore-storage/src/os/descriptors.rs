//! Outlasts a shortage of file descriptors. Such a failure changes nothing, so a retry is safe.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use rustix::io::Errno;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The error is returned after 30 s.
const RETRIES_MAX: u32 = 600;

/// Repeats `open` while the process or the system has no free descriptor.
pub(crate) fn with_descriptor<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for retry in 0..RETRIES_MAX {
        match open() {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::MFILE | Errno::NFILE)
                ) =>
            {
                if retry == 0 {
                    tracing::warn!(%error, "storage is waiting for a file descriptor");
                }
                sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
    open()
}
