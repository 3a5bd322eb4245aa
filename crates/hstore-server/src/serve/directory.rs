//! Classifies a data directory for the startup decision. It changes no file.

use std::path::Path;

use hstore_etcd_snapshot::{EtcdDirectory, Summary, is_etcd_directory};
use hstore_node::{Identity, Stage};
use hstore_runtime::data_dir::{ETCD_KEPT, has_member_files, read_identity};
use hstore_runtime::{StartRecord, recovery};
use hstore_term::CommandError;

use super::fence_file::is_fenced;
use super::files::{MEMBER, STAGING};
use super::formation_record::Record;
use super::member_marker;
use super::progress::log_etcd_progress;

/// The state of a data directory.
#[derive(Clone, Debug)]
pub(super) enum Directory {
    /// No data. An earlier attempt that reached no cluster may have left an identity.
    Empty(Option<Identity>),
    /// The files of an etcd member, in place or fenced, and not yet converted.
    Etcd,
    /// A restored or imported node that has neither run nor been elected as a founder.
    Restored(Identity),
    /// A node that belongs to a cluster, or has an ID with which to join it.
    Member(Identity),
    /// A node that has given up its files to join another cluster.
    Leaving,
    /// A member's files without its identity.
    LostIdentity,
    /// hstore's files beside a new `member/` of etcd, which has not replaced a marker.
    Mixed,
    /// A node whose `member/` marker was deleted or replaced.
    Reset,
    /// A `member/` marker from another directory, or from before a reset.
    StrayMarker,
}

impl Directory {
    pub(super) fn read(data: &Path) -> Result<Directory, CommandError> {
        if member_marker::needs_reset(data) {
            return Ok(Directory::Reset);
        }
        if member_marker::is_stray(data) {
            return Ok(Directory::StrayMarker);
        }
        let record = Record::read(data)?;
        if record.as_ref().is_some_and(|it| it.moving_to.is_some()) {
            return Ok(Directory::Leaving);
        }
        let has_etcd = is_etcd_directory(data);
        let has_kept = is_etcd_directory(&data.join(ETCD_KEPT));
        Ok(match read_identity(data)? {
            _ if has_etcd && has_kept => Directory::Mixed,
            Some(identity) if identity.stage != Stage::Unassigned => {
                let has_run =
                    StartRecord::read(data)?.is_none_or(|it| !it.client_address.is_empty());
                match record {
                    Some(_) if has_etcd => Directory::Mixed,
                    None if has_etcd && has_later_restore(data) => Directory::Mixed,
                    Some(record) if record.is_elected() => Directory::Member(identity),
                    _ if has_run || !recovery::predecessors(data)?.is_empty() => {
                        Directory::Member(identity)
                    }
                    _ => Directory::Restored(identity),
                }
            }
            // A conversion moves its data into place just before its identity.
            None if has_member_files(data) && !data.join(STAGING).join("identity").exists() => {
                Directory::LostIdentity
            }
            _ if has_etcd || has_kept && is_fenced(data) => Directory::Etcd,

            unassigned => Directory::Empty(unassigned),
        })
    }
}

/// Tells a restore from the files of etcd beside which release 0.1.0 could be started.
fn has_later_restore(data: &Path) -> bool {
    let modified = |name| data.join(name).metadata().and_then(|it| it.modified()).ok();
    modified("member/snap/db") > modified("identity")
        && !data.join(ETCD_KEPT).join(MEMBER).exists()
        && EtcdDirectory::open(data, None, &mut log_etcd_progress())
            .is_ok_and(|it| is_restored(it.summary()))
}

/// Returns whether no leader has written to etcd's log, as after `etcdutl snapshot restore`.
pub(super) fn is_restored(summary: &Summary) -> bool {
    summary.last_term == 1
}

/// Returns whether `data` holds the state of a member, so that the `--initial` flags may be stale.
pub(crate) fn has_state(data: &Path) -> bool {
    // The start reports an unreadable directory.
    match Directory::read(data) {
        Ok(Directory::Empty(_) | Directory::Leaving) => false,
        Ok(Directory::Reset) => is_etcd_directory(data),
        _ => true,
    }
}
