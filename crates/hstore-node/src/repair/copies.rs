//! Finds the copies of the data that an erasure does not replace (ADR 0042).
//!
//! Invariants:
//! - Nothing is deleted here, and only the directories that hstore set aside are called unused.
//! - A directory that cannot be examined is reported.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hstore_storage::disk::{Disk, read_file, write_file};

use crate::damage::COPIES_DIR;

/// Lists each `--wal-dir` in which a start has found etcd's log, because later starts may lack that
/// flag. It is text, with one absolute path on each line.
const ETCD_WAL_DIRS: &str = "etcd-wal-dirs";
const ETCD_WAL_DIRS_BYTES_MAX: u64 = 1 << 20;

/// The directories that hold the node's current data, each of which may be a mount point.
const DATA_DIRS: [&str; 3] = ["wal", "snapshots", "store"];

/// The directories that never hold values.
const OTHER_DIRS: [&str; 3] = ["audit", "tls", "lost+found"];

/// The names of the directories that hstore sets aside or leaves unfinished.
const SET_ASIDE: [&str; 5] = [
    COPIES_DIR,
    "before-hstore",
    "convert.tmp",
    "recover.tmp",
    "segments.tmp",
];

/// The prefixes of the directories in which hstore keeps the log, the snapshots and the store of a
/// former member. An ID follows.
pub const SET_ASIDE_PREFIXES: [&str; 4] = [
    "before-join-",
    "before-recovery-",
    "before-reset-",
    "replaced-",
];

/// The extensions of certificates and keys, which operators keep beside the data.
const TLS_EXTENSIONS: [&str; 7] = ["cer", "cert", "crl", "crt", "csr", "key", "pem"];

/// A directory at this depth counts as a copy. Symbolic links may form a cycle.
const DEPTH_MAX: usize = 4;

/// Makes every later erasure in the data directory `data` examine etcd's `--wal-dir`, if that has
/// a log.
pub fn record_etcd_wal_dir(disk: &dyn Disk, data: &Path, wal_dir: &Path) -> io::Result<()> {
    let mut dirs = etcd_wal_dirs(disk, data)?;
    if dirs.iter().any(|it| it == wal_dir) || matches!(has_etcd_log(disk, wal_dir), Ok(false)) {
        return Ok(());
    }
    dirs.push(wal_dir.to_owned());
    let lines: Vec<_> = dirs.iter().map(|dir| dir.to_string_lossy()).collect();
    let text = lines.join("\n") + "\n";
    write_file(disk, &data.join(ETCD_WAL_DIRS), text.as_bytes())
}

/// Describes each place that may hold a copy. The command names the `backup` itself.
pub(super) fn find(disk: &dyn Disk, data: &Path, backup: Option<&Path>) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    let wal_dirs = etcd_wal_dirs(disk, data).unwrap_or_else(|error| {
        let path = data.join(ETCD_WAL_DIRS);
        found.push(format!("cannot read {}: {error}", path.display()));
        Vec::new()
    });
    for dir in &wal_dirs {
        let shown = dir.display();
        match has_etcd_log(disk, dir) {
            Ok(false) => {}
            Ok(true) => found.push(format!(
                "{shown} is etcd's --wal-dir, and still has its log"
            )),
            Err(error) => found.push(format!("cannot list etcd's --wal-dir {shown}: {error}")),
        }
    }
    let unused = |path: &Path| {
        let shown = path.display();
        format!("{shown} was set aside, and is not in use; delete it")
    };
    for name in disk.list(data)? {
        let path = data.join(&name);
        if DATA_DIRS.contains(&name.as_str()) {
            let mut inner = disk.list(&path)?;
            inner.retain(|it| it.starts_with("replaced-") || it.strip_suffix(".torn").is_some());
            found.extend(inner.iter().map(|it| unused(&path.join(it))));
            continue;
        }
        // `member/` normally has only a marker, but etcd's database may have been put there.
        let path = if name == "member" {
            path.join("snap")
        } else {
            path
        };
        if OTHER_DIRS.contains(&name.as_str())
            || wal_dirs.contains(&path)
            || list(disk, &path).is_ok_and(|names| names.is_empty())
        {
            continue;
        }
        if is_set_aside(&name) && !backup.is_some_and(|backup| backup.starts_with(&path)) {
            found.push(unused(&path));
        } else if may_hold_values(disk, &path, backup, DEPTH_MAX) {
            let shown = path.display();
            found.push(format!(
                "{shown} has unknown files; check them for the values"
            ));
        }
    }
    Ok(found)
}

fn is_set_aside(name: &str) -> bool {
    let is_id = |id: &str| !id.is_empty() && id.bytes().all(|it| it.is_ascii_hexdigit());
    let has_prefix = |prefix: &&str| name.strip_prefix(*prefix).is_some_and(is_id);
    SET_ASIDE.contains(&name) || SET_ASIDE_PREFIXES.iter().any(has_prefix)
}

/// Returns whether `path` is or contains anything but certificates, keys and the backup.
fn may_hold_values(disk: &dyn Disk, path: &Path, backup: Option<&Path>, depth: usize) -> bool {
    if backup == Some(path) {
        return false;
    }
    match disk.list(path) {
        Ok(names) => names
            .iter()
            .any(|name| depth == 0 || may_hold_values(disk, &path.join(name), backup, depth - 1)),
        Err(error) if error.kind() == ErrorKind::NotADirectory => !path
            .extension()
            .is_some_and(|extension| TLS_EXTENSIONS.iter().any(|it| extension == *it)),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

fn etcd_wal_dirs(disk: &dyn Disk, data: &Path) -> io::Result<Vec<PathBuf>> {
    match read_file(disk, &data.join(ETCD_WAL_DIRS), ETCD_WAL_DIRS_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => Ok(String::from_utf8_lossy(&read?)
            .lines()
            .map(PathBuf::from)
            .collect()),
    }
}

/// etcd names its files `SEQUENCE-INDEX.wal`, and appends `.broken` to a damaged one. hstore's own
/// log may be in the same directory, but has one number in each name.
fn has_etcd_log(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    let is_log = |name: &String| name.split_once(".wal").is_some_and(|it| it.0.contains('-'));
    Ok(list(disk, dir)?.iter().any(is_log))
}

/// Returns no names if `dir` is missing or is a file.
fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    disk.list(dir).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(Vec::new()),
        _ => Err(error),
    })
}
