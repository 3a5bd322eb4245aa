//! Arguments of `upgrade`.

use clap::Subcommand;

use super::ClusterSelector;

pub(super) const AFTER_HELP: &str = "\
After an upgrade, the previous release can still run on any node for seven days of running time.
hstore-server config set rollback-window TIME changes that, and the value hold removes the limit.";

/// The subcommands of `upgrade`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show whether the nodes can be rolled back, and for how long.
    Status(ClusterSelector),
    /// End the rollback window now, and enable the features that wait for it. This cannot be undone.
    Finish {
        #[command(flatten)]
        selector: ClusterSelector,
        /// Skip the confirmation prompt, which appears only in a terminal.
        #[arg(long, short)]
        yes: bool,
    },
}
