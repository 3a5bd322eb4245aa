//! The errors and hints that several phases of a server's lifecycle report.

use std::path::Path;

use hstore_node::StartError;
use hstore_runtime::data_dir;
use hstore_storage::os::has_run_out_of_descriptors;
use hstore_term::{CommandError, command_error};

use super::open_files;

pub(super) const REJOIN_HINT: &str = "to rejoin, use an empty data directory; keep this one if the \
    cluster was recovered from a node with older data";

pub(super) fn start_error(error: &StartError, data: &Path) -> CommandError {
    if let StartError::Disk(cause) | StartError::Internal(cause) = error
        && has_run_out_of_descriptors()
    {
        return command_error!(DataUnusable, "out of file descriptors: {cause}")
            .hint(open_files::HINT);
    }
    let err = CommandError::new(error.code(), format!("{}: {error}", data.display()));
    match error {
        StartError::Corrupt(_) => err.hint(data_dir::damage_hint(data)),
        StartError::NoCluster | StartError::NoIdentity => err.hint(
            "nothing was changed; if other nodes are running, remove this one and rejoin with an \
             empty data directory",
        ),
        StartError::TooNew(_) => {
            err.hint("run the version of hstore that wrote it, or a newer one")
        }
        StartError::DiskFull(_) => err.hint("free disk space, then start the node again"),
        StartError::Disk(_) => err.hint("check the disk, then start the node again"),
        StartError::Config(_) | StartError::Internal(_) => err,
    }
}

pub(super) fn resource_error(error: impl std::fmt::Display) -> CommandError {
    command_error!(Internal, "cannot allocate system resources: {error}")
}
