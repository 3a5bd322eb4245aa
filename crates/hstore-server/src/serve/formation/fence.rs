//! Makes etcd refuse a data directory, and undoes that while no cluster depends on it.
//!
//! Invariants:
//! - The directory never looks empty to etcd, which would start a new cluster in it.
//! - None of etcd's files is changed or deleted.
//! - Both directions can be repeated after a crash at any step, in either order.

use std::fs;
use std::path::Path;

use hstore_client::local::Registry;
use hstore_etcd_snapshot::is_etcd_directory;
use hstore_runtime::StartRecord;
use hstore_runtime::data_dir::{ETCD_KEPT, lock_error};
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, command_error};

use crate::serve::directory::Directory;
use crate::serve::fence_file::{FENCE, FENCE_TEXT, is_fenced};
use crate::serve::files::{MEMBER, SEGMENTS, STAGING, move_entries, remove, write};
use crate::serve::formation_record::{self, Record};
use crate::serve::member_marker;

/// Marks the kept files of a member whose data differed from the cluster's.
const DIFFERS: &str = "DIFFERS";

/// Durably fences the directory, and sets etcd's `entries` aside.
pub(super) fn fence(data: &Path, entries: &[&str]) -> Result<(), CommandError> {
    write(&data.join(FENCE), FENCE_TEXT)?;
    member_marker::remove(data)?;
    let kept = data.join(ETCD_KEPT);
    if !data.join(MEMBER).is_file() {
        move_entries(data, &kept, entries)?;
        tracing::info!(kept = %kept.display(), "fenced the directory; etcd can no longer start in it");
    }
    write(&data.join(MEMBER), FENCE_TEXT)
}

pub(super) fn mark_differing(data: &Path) -> Result<(), CommandError> {
    let text = "This data differs from the data that hstore took over from another member.\n";
    write(&data.join(ETCD_KEPT).join(DIFFERS), text)
}

pub(super) fn keeps_differing_data(data: &Path) -> bool {
    data.join(ETCD_KEPT).join(DIFFERS).exists()
}

/// Returns the directory of a stopped member to etcd, and whether it was fenced.
pub(crate) fn abort(data: &Path) -> Result<bool, CommandError> {
    let shown = data.display();
    // A lock file that root created would keep the member's own user out.
    let lock = data.join("LOCK").exists().then(|| OsDisk::new().lock(data));
    let _lock = lock.transpose().map_err(|error| {
        lock_error(&error, &Registry::for_current_user()).hint("stop hstore on this member first")
    })?;
    match Directory::read(data)? {
        Directory::Etcd if !is_fenced(data) => return remove(data, SEGMENTS).map(|()| false),
        // A founder and a joining member both write this record before they have an identity.
        Directory::Etcd if StartRecord::read(data)?.is_none() => {}
        Directory::Empty(_) => {
            return Err(
                command_error!(FileUnusable, "{shown} has no readable files of etcd")
                    .hint("as etcd's user, pass the member's --data-dir"),
            );
        }
        _ => {
            return Err(command_error!(Conflict, "{shown} belongs to an hstore cluster, whose writes etcd's files lack").hint(
                "start hstore again; to return to etcd, restore a file from hstore-cli snapshot save --format etcd on all members",
            ));
        }
    }
    if let Some(founder) = Record::read(data)?.unwrap_or_default().supported_founder() {
        return Err(command_error!(
            Conflict,
            "this member has voted for {founder}, which may have founded the new cluster"
        )
        .hint(format!(
            "start hstore here again. To go back, abort {founder} and start etcd there; this \
             member then withdraws its vote, and can be aborted too"
        )));
    }
    let kept = data.join(ETCD_KEPT);
    let copy = format!("{}.copy", formation_record::FILE.name);
    // Without its record, the member is a new candidate, which voids the votes for it.
    for name in [&copy, formation_record::FILE.name, SEGMENTS, STAGING] {
        remove(data, name)?;
    }
    member_marker::remove(data)?;
    if !is_etcd_directory(data) {
        remove(data, MEMBER)?;
    }
    move_entries(&kept, data, &["wal", MEMBER])?;
    remove(&kept, DIFFERS)?;
    let _is_absent_or_has_other_files = fs::remove_dir(&kept);
    remove(data, FENCE).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abort_restores_the_directory_after_a_crash_at_any_step() {
        let steps = [
            "proxy wal/w member/snap/db",
            "proxy before-hstore/wal/w member/snap/db",
            "proxy before-hstore/wal/w before-hstore/member/snap/db",
            "proxy before-hstore/wal/w before-hstore/member/snap/db member convert.tmp/s segments.tmp/s",
            "proxy wal/w before-hstore/member/snap/db",
        ];
        for (files, restarts) in steps.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let dir = tempfile::tempdir().unwrap();
            let data = dir.path();
            for path in files.split(' ').map(|file| data.join(file)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "").unwrap();
            }
            if restarts {
                fence(data, &["wal", MEMBER]).unwrap();
                assert!(
                    data.join(MEMBER).is_file() && !data.join("wal").exists(),
                    "{files}"
                );
            }
            assert!(abort(data).unwrap() && !abort(data).unwrap(), "{files}");
            assert!(
                data.join("wal/w").exists() && data.join("member/snap/db").exists(),
                "{files}"
            );
            assert_eq!(fs::read_dir(data).unwrap().count(), 2, "{files}");
        }
    }
}
