//! The file that keeps etcd from starting in a data directory.

use std::path::Path;

use hstore_term::CommandError;

use super::files::write;

/// etcd 3.4 to 3.7 refuse a directory that has both this entry and `member`.
pub(super) const FENCE: &str = "proxy";

pub(super) const FENCE_TEXT: &str = "hstore has taken over this directory, and this file keeps etcd from \
    starting in it.\nTo return to etcd, follow hstore's migration guide.\n";

pub(super) fn is_fenced(data: &Path) -> bool {
    data.join(FENCE).is_file()
}

/// Durably creates the file that makes etcd refuse the directory.
pub(super) fn keep_etcd_out(data: &Path) -> Result<(), CommandError> {
    if is_fenced(data) {
        return Ok(());
    }
    write(&data.join(FENCE), FENCE_TEXT)
}
