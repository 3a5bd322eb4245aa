//! Temporary directories for a copy of the data, which must not outlast the command.
//!
//! A directory is removed on drop, on a signal, or else by the next run of the same user.
//!
//! Invariants:
//! - While its process lives, a directory is locked or empty.
//! - Only an unlocked directory of the same user counts as abandoned.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_malloc::{Disposition, disposition};
use hstore_term::output;
use signal_hook::consts::signal::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM,
    SIGXCPU,
};
use signal_hook::iterator::Signals;

const NAME_PREFIX: &str = "hstore-rehearsal-";

/// The variable that passes a signal's number to [`finish_interrupted`].
const INTERRUPTED_BY: &str = "_HSTORE_INTERRUPTED_BY";

/// The signals that end a process. `SIGPIPE` and `SIGXFSZ` only make a write fail here.
const FATAL_SIGNALS: [i32; 11] = [
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM,
    SIGXCPU,
];

/// After a signal, other threads may still create files.
const REMOVAL_ATTEMPTS_MAX: usize = 100;

/// The directories of this process. After a signal, the lock is never released, so a command whose
/// files have vanished stops in [`Scratch::drop`] instead of reporting damage.
static IN_USE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// A private temporary directory.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Creates a directory in `parent`, after removing the abandoned ones there.
    pub fn create(parent: &Path) -> io::Result<Scratch> {
        remove_abandoned(parent);
        let path = parent.join(format!("{NAME_PREFIX}{:016x}", rand::random::<u64>()));
        let mut in_use = in_use();
        DirBuilder::new().mode(0o700).create(&path)?;
        let locked = File::open(&path).and_then(|it| it.lock().map(|()| it));
        let lock = locked.inspect_err(|_| remove(&path))?;
        in_use.push(path.clone());
        Ok(Scratch { path, _lock: lock })
    }

    /// Returns the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Has a file elsewhere removed with the directory, unless it is renamed or replaced first.
    pub fn adopt(&self, file: &Path) -> io::Result<()> {
        let link = self.path.join(link_name(&fs::symlink_metadata(file)?));
        symlink(std::path::absolute(file)?, link)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut in_use = in_use();
        remove(&self.path);
        in_use.retain(|it| *it != self.path);
    }
}

/// Removes the directories in `parent` that killed processes of this user have left.
pub fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    // An empty TMPDIR stands for the working directory.
    let entries = fs::read_dir(parent.join(".")).into_iter().flatten();
    for entry in entries.flatten() {
        let path = entry.path();
        if is_scratch_name(&entry.file_name())
            && entry
                .metadata()
                .is_ok_and(|it| it.is_dir() && it.uid() == user)
            && fs::read_dir(&path).is_ok_and(|mut files| files.next().is_some())
            && let Ok(lock) = File::open(&path)
            && lock.try_lock().is_ok()
        {
            remove(&path);
        }
    }
}

/// Makes a fatal signal remove the directories, and exit with 128 plus its number. A thread of its
/// own does that, because the command may be busy, or blocked on a full pipe. The program must
/// call [`finish_interrupted`] when it starts.
pub fn remove_on_signal() -> Result<(), CodedError> {
    let failure = |error| coded_error!(Internal, "cannot install signal handlers: {error}");
    // A handler would undo `nohup`.
    let is_fatal = |signal: &i32| disposition(*signal) != Disposition::Ignored;
    let mut signals = Signals::new(FATAL_SIGNALS.into_iter().filter(is_fatal)).map_err(failure)?;
    let wait = move || {
        if let Some(signal) = signals.forever().next() {
            let in_use = in_use();
            for path in in_use.iter() {
                remove(path);
            }
            // Another thread may create a directory again until it stops, which `exec` enforces.
            if let Ok(program) = env::current_exe() {
                let mut command = Command::new(program);
                command.env(INTERRUPTED_BY, signal.to_string());
                let _failure = command.args(in_use.iter()).exec();
            }
            signal_hook::low_level::exit(128 + signal);
        }
    };
    let thread = std::thread::Builder::new().name("cleanup".to_owned());
    thread.spawn(wait).map(drop).map_err(failure)
}

/// Completes the removal and exits, if [`remove_on_signal`] has started this program for that.
pub fn finish_interrupted() {
    let signal = env::var(INTERRUPTED_BY).ok();
    if let Some(signal) = signal.and_then(|it| it.parse::<i32>().ok()) {
        for path in env::args_os().skip(1).map(PathBuf::from) {
            if path.file_name().is_some_and(is_scratch_name) {
                remove(&path);
            }
        }
        signal_hook::low_level::exit(128 + signal);
    }
}

fn is_scratch_name(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(NAME_PREFIX.as_bytes())
}

fn in_use() -> MutexGuard<'static, Vec<PathBuf>> {
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the name of the link to an adopted file. It tells the file from a later one at its path.
fn link_name(file: &Metadata) -> String {
    format!("adopted-{}-{}", file.dev(), file.ino())
}

fn remove(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if let Ok(file) = fs::read_link(entry.path())
            && fs::symlink_metadata(&file).is_ok_and(|it| entry.file_name() == *link_name(&it))
            && let Err(error) = fs::remove_file(&file)
        {
            warn(&file, &error);
        }
    }
    // Only an attempt that finds nothing shows that no thread has created the directory again.
    for attempt in 1..=REMOVAL_ATTEMPTS_MAX {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound && !dir.exists() => return,
            Err(error) if attempt == REMOVAL_ATTEMPTS_MAX => warn(dir, &error),
            _ => {}
        }
    }
}

fn warn(path: &Path, error: &io::Error) {
    let path = path.display();
    output::eprint_line(format_args!("warning: cannot remove {path}: {error}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unlocked_directories_of_this_user_are_abandoned() {
        let parent = tempfile::tempdir().unwrap();
        let running = Scratch::create(parent.path()).unwrap();
        let [killed, foreign, linked, unrelated] = [
            "hstore-rehearsal-1",
            "hstore-rehearsal-2",
            "hstore-rehearsal-3",
            "other",
        ]
        .map(|name| parent.path().join(name));
        for dir in [running.path(), &killed, &foreign, &unrelated] {
            fs::create_dir_all(dir.join("store")).unwrap();
        }
        symlink(&unrelated, &linked).unwrap();
        // Only root can give a directory away.
        let is_foreign = rustix::process::geteuid().is_root()
            && std::os::unix::fs::chown(&foreign, Some(1), None).is_ok();

        remove_abandoned(parent.path());
        assert!(!killed.exists());
        assert_eq!(foreign.exists(), is_foreign);
        assert!(running.path().join("store").exists() && linked.join("store").exists());
    }

    #[test]
    fn adopted_file_is_removed_unless_it_was_renamed_and_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let [unfinished, reused, finished] = ["a", "b", "c"].map(|it| parent.path().join(it));
        let scratch = Scratch::create(parent.path()).unwrap();
        for file in [&unfinished, &reused] {
            fs::write(file, "own").unwrap();
            scratch.adopt(file).unwrap();
        }
        fs::rename(&reused, &finished).unwrap();
        fs::write(&reused, "of another run").unwrap();

        drop(scratch);
        assert!(reused.exists() && finished.exists());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 2);
    }
}
