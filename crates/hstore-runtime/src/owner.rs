//! Gives the files that root creates for a node to the user who runs that node.
//!
//! Invariant: only root's files change their owner, and no symbolic link among them is followed.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use hstore_core::error::CodedError;
use hstore_term::output;
use rustix::fs::{CWD, Dir, Mode, OFlags, openat};
use rustix::io::Errno;

/// When run as root, durably gives `path` and everything below it to the owner of `reference`. A
/// failure is only a warning, because the data is intact and some file systems have no owners.
pub(crate) fn copy(reference: &Path, path: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let result = fs::metadata(reference).and_then(|owner| match owner.uid() {
        0 => Ok(()),
        _ => change(CWD, path, &owner),
    });
    if let Err(error) = result {
        output::eprint_line(format_args!(
            "warning: cannot give {} to the owner of {}: {error}; unless the node runs as root, use chown -R",
            path.display(),
            reference.display()
        ));
    }
}

/// Returns whether this is root, and `data` belongs to another user. That user could not open the
/// files that a node in this process would write.
pub fn is_foreign(data: &Path) -> bool {
    rustix::process::geteuid().is_root() && fs::metadata(data).is_ok_and(|it| it.uid() != 0)
}

/// Says how to start the node in `data`, with `flags` appended to its command line.
pub fn start_hint(data: &Path, flags: &str) -> String {
    let prefix = if is_foreign(data) {
        "its service or, as the directory's owner, "
    } else {
        ""
    };
    format!(
        "{prefix}hstore-server start --data {}{flags}",
        output::path(data)
    )
}

/// Converts an error about `path` in the data directory `data`, with a remedy for a wrong owner.
pub(crate) fn io_error(data: &Path, path: &Path, error: &io::Error) -> CodedError {
    let converted = CodedError::from_io(path.display(), error);
    if error.kind() != io::ErrorKind::PermissionDenied {
        return converted;
    }
    converted.hint(format!(
        "run as the directory's owner or, if this is the node's user, run as root: chown -R {} {}",
        rustix::process::geteuid().as_raw(),
        data.display()
    ))
}

/// Uses descriptors, because the new owner could replace a directory by a link meanwhile.
fn change(
    parent: BorrowedFd<'_>,
    name: impl rustix::path::Arg,
    owner: &Metadata,
) -> io::Result<()> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::LOOP) => return Ok(()),
        file => File::from(file?),
    };
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        for entry in Dir::read_from(&file)? {
            let entry = entry?;
            if ![c".", c".."].contains(&entry.file_name()) {
                change(file.as_fd(), entry.file_name(), owner)?;
            }
        }
    }
    if metadata.uid() == 0 {
        fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        file.sync_all()?;
    }
    Ok(())
}
