//! Arguments of `migrate`.

use std::path::PathBuf;

use clap::Args;

pub(super) const AFTER_HELP: &str = "\
The migration itself needs no command. Replace etcd's binary with hstore-server on one member at a
time, keep its flags and its directory, and wait for it to be healthy.";

/// Arguments of `migrate`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Migrate {
    /// Only read the data, and report whether it can be converted.
    #[arg(long, required_unless_present = "abort")]
    check: bool,
    /// Return the data directory of a stopped member to etcd, if no hstore cluster depends on it.
    #[arg(long, conflicts_with = "check")]
    pub(crate) abort: bool,
    /// Data directory of a stopped member, or a snapshot of a running cluster.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: PathBuf,
    /// etcd's --wal-dir, if the member has one.
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<PathBuf>,
}
