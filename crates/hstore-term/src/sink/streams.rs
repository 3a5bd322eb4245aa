//! The standard streams of the process, which are written directly until they are queued.

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, OnceLock};

use super::Sink;

static STREAMS: OnceLock<Streams> = OnceLock::new();
static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

struct Streams {
    stdout: Arc<Sink>,
    stderr: Arc<Sink>,
}

/// Sends all further output of [`crate::output`] through sinks, and returns that of stderr. Later
/// calls only return it.
///
/// `stderr` is the sink of the file to which stderr was redirected, if it has one.
pub fn queue_streams(stderr: Option<Arc<Sink>>) -> io::Result<Arc<Sink>> {
    if let Some(streams) = STREAMS.get() {
        return Ok(Arc::clone(&streams.stderr));
    }
    let stderr = stderr.map_or_else(|| Sink::start(Unbuffered(io::stderr())), Ok)?;
    // Two sinks for one destination could reorder its lines.
    let stdout = if file_id(io::stdout().as_fd()) == file_id(io::stderr().as_fd()) {
        Arc::clone(&stderr)
    } else {
        Sink::start(Unbuffered(io::stdout()))?
    };
    let streams = STREAMS.get_or_init(|| Streams { stdout, stderr });
    Ok(Arc::clone(&streams.stderr))
}

pub(crate) fn write_stdout(bytes: &[u8]) {
    if let Some(streams) = STREAMS.get() {
        return streams.stdout.push(bytes);
    }
    let mut stdout = io::stdout().lock();
    if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        STDOUT_ERROR.get_or_init(|| error);
    }
}

/// Returns the first error of a direct write to stdout, other than a closed pipe.
pub fn stdout_error() -> Option<&'static io::Error> {
    STDOUT_ERROR.get()
}

pub(crate) fn write_stderr(bytes: &[u8]) {
    if let Some(streams) = STREAMS.get() {
        return streams.stderr.push(bytes);
    }
    let _closed = io::stderr().write_all(bytes);
}

fn file_id(stream: BorrowedFd<'_>) -> Option<impl PartialEq + use<>> {
    let stat = rustix::fs::fstat(stream).ok()?;
    Some((stat.st_dev, stat.st_ino))
}

/// Bypasses the standard library's buffer, and its lock, which a blocked write would keep.
struct Unbuffered<S>(S);

impl<S: AsFd> Write for Unbuffered<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(&self.0, bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
