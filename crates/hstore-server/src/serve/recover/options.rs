//! Arguments of `recover`.

use std::path::PathBuf;

use clap::Args;

pub(crate) const AFTER_HELP: &str = "\
Use it only when a majority of the voters is lost for good. Stop all survivors, compare
them with --dry-run, and recover the one with the highest term and then the highest index:
  hstore-server recover --data DIR --dry-run
  hstore-server recover --data DIR
  hstore-server start --data DIR
Writes that never reached that node are lost. Its old files are kept in DIR. The other nodes
must join again with empty data directories.";

/// Arguments of `recover`.
#[derive(Clone, Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Recover {
    /// Data directory of the stopped survivor.
    #[arg(long, visible_alias = "data-dir", value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Show the survivor's last term, index and revision, and what may be lost. Change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Increase the revision by exactly COUNT [default: beyond all used revisions].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) bump_revision: Option<u64>,
    /// The increase if the clock cannot choose one. Without it, that is an error.
    #[arg(skip)]
    pub(crate) fallback_bump: Option<u64>,
    /// Count a member as down if its address accepts connections but no node identifies itself,
    /// as behind a proxy.
    #[arg(long)]
    pub(crate) assume_down: bool,
    /// Recover even if a running member or the backup has newer data, or the backup is unreadable.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// If damaged files have lost data, save the rest and list the losses instead of failing.
    #[arg(long)]
    pub(crate) discard_damaged: bool,
}
