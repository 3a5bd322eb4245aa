//! Arguments of the commands that list, inspect, stop, restart and remove nodes.

use std::time::Duration;

use clap::Args;
use hstore_term::units::duration_arg;

use super::ClusterSelector;

/// Arguments of `list`.
#[derive(Clone, Debug, Args)]
pub(crate) struct List {
    #[arg(from_global)]
    pub(crate) host: Option<String>,
    /// Show only this cluster (name or ID).
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) cluster: Option<String>,
    /// Follow changes until interrupted.
    #[arg(long, short)]
    pub(crate) watch: bool,
}

/// Arguments of `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Status {
    /// Node name or HOST:PORT. Defaults to all nodes running on this machine.
    #[arg(value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[arg(from_global)]
    pub(crate) host: Option<String>,
    /// Show only this cluster (name or ID).
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) cluster: Option<String>,
}

/// The nodes that `stop`, `kill` and `restart` act on.
#[derive(Clone, Debug, Args)]
pub(crate) struct Targets {
    /// Node names, addresses (HOST:PORT) or data directories. With -h, members of HOST's cluster.
    #[arg(value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    #[arg(from_global)]
    pub(crate) host: Option<String>,
    /// Look up node names in this cluster (name or ID).
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) cluster: Option<String>,
    /// Maximum time to wait for each node.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration_arg)]
    pub(crate) timeout: Duration,
}

/// Arguments of `stop`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Stop all nodes running on this machine.
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) all: bool,
    /// Keep the process waiting, so that `restart` can resume the node from any host.
    #[arg(long)]
    pub(crate) standby: bool,
    /// Enter standby even if the cluster loses its quorum.
    #[arg(long, requires = "standby")]
    pub(crate) force: bool,
    /// Do not ask before a stop that ends the quorum.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// Arguments of `restart`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Restart {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Start the stopped nodes of this machine, then restart the running ones one at a time.
    #[arg(long, conflicts_with = "nodes")]
    pub(crate) all: bool,
}

/// Arguments of `logs`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Logs {
    /// Node name, HOST:PORT or data directory. With -h, a member of HOST's cluster.
    #[arg(value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
    /// Print this many of the newest lines.
    #[arg(
        long,
        short = 'n',
        visible_alias = "tail",
        value_name = "COUNT",
        default_value_t = 200
    )]
    pub(crate) lines: u32,
    /// Keep printing new lines, also across restarts, until interrupted.
    #[arg(long, short)]
    pub(crate) follow: bool,
}

/// Arguments of `remove`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Remove {
    /// Node to remove: a name, a node ID or HOST:PORT.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Maximum time to wait.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration_arg)]
    pub(crate) timeout: Duration,
}
