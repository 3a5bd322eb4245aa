//! Gives `member/` the meaning that it has in etcd's runbooks: deleting it resets the node, and
//! replacing it restores the node (ADR 0036).
//!
//! Invariants:
//! - The marker is durable before the record of it, so a crash never looks like a deletion.
//! - A reset deletes no data, and an interrupted one continues at the next start.

use std::path::Path;
use std::{fs, io};

use hstore_core::error::IoContext as _;
use hstore_etcd_snapshot::is_etcd_directory;
use hstore_runtime::data_dir::{ETCD_KEPT, has_member_files};
use hstore_runtime::random::random_nonzero;
use hstore_runtime::recovery::keep_owner;
use hstore_term::CommandError;

use super::fence_file::{FENCE, is_fenced, keep_etcd_out};
use super::files::{self, MEMBER, NODE_ENTRIES, move_entries};

/// A file in place of the log, whose absence also makes etcd start over.
const MARKER: &str = "member/wal";
const MARKER_TEXT: &str = "hstore keeps its data beside this directory, so a copy of it is not a \
                           backup.\nDeleting this file resets the member at its next start.\n";

/// Records that this node has written the marker.
pub(super) const RECORD: &str = "member-written";
const RECORD_TEXT: &str =
    "While this file exists, deleting or replacing member/ resets the member.\n";

/// Receives the files during a reset.
const STAGING: &str = "reset.tmp";

/// What belongs to the node's cluster besides [`NODE_ENTRIES`].
const OTHER_ENTRIES: [&str; 8] = [
    "formation.copy",
    "formation",
    "predecessors.copy",
    "predecessors",
    "recover.ready",
    "FORCED",
    ETCD_KEPT,
    FENCE,
];

/// Keeps etcd out of the locked directory of a node, and writes the marker.
pub(crate) fn write(data: &Path) -> Result<(), CommandError> {
    keep_etcd_out(data)?;
    // Release 0.1.0 could run beside etcd's files.
    if is_etcd_directory(data) || data.join(RECORD).exists() {
        return Ok(());
    }
    let member = data.join(MEMBER);
    if member.is_file() {
        files::remove(data, MEMBER)?;
    }
    let created = fs::create_dir_all(&member).and_then(|()| sync(data));
    created.io_context(member.display())?;
    let id = format!("{:016x}\n", random_nonzero());
    for (name, text) in [(MARKER, MARKER_TEXT), (RECORD, RECORD_TEXT)] {
        files::write(&data.join(name), &[&id, text, &id].concat())?;
    }
    for name in [FENCE, MEMBER, RECORD] {
        keep_owner(data, &data.join(name));
    }
    Ok(())
}

/// Returns the ID that ties a marker to its record. Each file has it twice, so damage hides it.
fn read_id(path: &Path) -> Option<u64> {
    let text = io::read_to_string(io::Read::take(fs::File::open(path).ok()?, 1024)).ok()?;
    let mut lines = text.lines();
    let first = lines
        .next()
        .filter(|first| lines.next_back() == Some(first))?;
    u64::from_str_radix(first, 16).ok()
}

fn kept_name(id: u64) -> String {
    format!("before-reset-{id:016x}")
}

/// Removes a `member/` that has only the marker.
pub(super) fn remove(data: &Path) -> Result<(), CommandError> {
    files::remove(data, RECORD)?;
    if data.join(MEMBER).is_dir() && !is_etcd_directory(data) {
        files::remove(data, MARKER)?;
        fs::remove_dir(data.join(MEMBER)).io_context(data.join(MEMBER).display())?;
    }
    Ok(())
}

/// Returns whether the `member/` that this node wrote was deleted, emptied or replaced. An I/O error
/// is no evidence of that.
pub(super) fn needs_reset(data: &Path) -> bool {
    let is_missing = matches!(data.join(MARKER).try_exists(), Ok(false));
    data.join(STAGING).exists()
        || data.join(RECORD).exists() && (is_missing || is_etcd_directory(data))
}

/// Returns whether `member/` has a marker that does not belong to the files beside it.
pub(super) fn is_stray(data: &Path) -> bool {
    let ids = read_id(&data.join(MARKER)).zip(read_id(&data.join(RECORD)));
    let is_alone = || !is_fenced(data) && !has_member_files(data);
    ids.is_some_and(|(marker, record)| marker != record)
        || data.join(MARKER).is_file() && is_alone()
}

/// Says where the data of a stray marker is.
pub(super) fn stray_hint(data: &Path) -> String {
    let kept = read_id(&data.join(MARKER)).map(|id| data.join(kept_name(id)));
    let source = match kept.filter(|dir| dir.exists()) {
        Some(dir) => format!(
            "its data is in {}; move that in place of the data directory",
            dir.display()
        ),
        None => "restore a snapshot, or the whole data directory".to_owned(),
    };
    format!("{source}\nto go on without that data, delete both member/ and {RECORD}")
}

/// Sets the node's files aside. The directory must be locked.
pub(super) fn reset(data: &Path) -> Result<(), CommandError> {
    let name = read_id(&data.join(RECORD))
        .map(kept_name)
        .filter(|it| !data.join(it).exists());
    let staging = data.join(STAGING);
    let name = name.unwrap_or_else(|| kept_name(random_nonzero()));
    // These two may instead be the operator's certificates, and the log of a restored etcd member.
    let has_ca = data.join("tls/admin.pem").exists() && data.join("tls/trust.json").exists();
    let is_etcd_log = |name: &String| name.strip_suffix(".wal").is_some_and(|it| it.contains('-'));
    let has_etcd_log = list(&data.join("wal")).iter().any(is_etcd_log);
    let entries = NODE_ENTRIES
        .into_iter()
        .filter(|it| *it != "wal" || !has_etcd_log);
    for entry in entries.chain(has_ca.then_some("tls")).chain(OTHER_ENTRIES) {
        let path = data.join(entry);
        match move_entries(data, &staging, &[entry]) {
            // A mount point cannot be renamed.
            Err(_) if path.is_dir() => {
                let mut names = list(&path);
                names.retain(|it| !it.starts_with("replaced-") && it != "lost+found");
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                move_entries(&path, &path.join(format!("replaced-{name}")), &names)?;
            }
            moved => moved?,
        }
    }
    let kept = data.join(name);
    fs::rename(&staging, &kept)
        .and_then(|()| sync(data))
        .io_context(kept.display())?;
    tracing::warn!(kept = %kept.display(), "member/ was deleted or replaced, so the previous data was set aside");
    files::remove(data, RECORD)
}

fn list(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

fn sync(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}
