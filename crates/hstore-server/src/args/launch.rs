//! Arguments of `start`, `join` and `local`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use hstore_term::units::duration_arg;

use super::flags::Flags;

pub(super) const AFTER_HELP: &str = "\
Each setting can be a flag, an environment variable (HSTORE_CACHE_BYTES=1GiB) or a key in
the --config file (cache-bytes = \"1GiB\"), in that order of precedence.
Run hstore-server config print --origin to see the effective values.";

/// Arguments shared by `start` and `join`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Launch {
    /// Read settings from this TOML file [env: HSTORE_CONFIG].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Run in the background and return once the node is ready. Logs to DATA/server.log.
    #[arg(long, conflicts_with = "shell")]
    pub(crate) detach: bool,
    /// Open the hstore shell in this terminal; exiting it stops the node.
    #[arg(long)]
    pub(crate) shell: bool,
    /// Reuse the settings of the previous start (used by `restart`).
    #[arg(long, hide = true)]
    pub(crate) recorded: bool,
    /// Run as the child process of `--detach`.
    #[arg(long, hide = true)]
    pub(crate) background: bool,
    #[command(flatten)]
    pub(crate) flags: Flags,
    #[arg(skip)]
    pub(crate) etcd: Option<crate::serve::EtcdStart>,
}

/// Arguments of `join`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Join {
    /// Any node of the cluster: a node name, HOST or HOST:PORT.
    #[arg(value_name = "HOST")]
    pub(crate) seed: Option<String>,
    /// Join a secure cluster with this token, from `start` or `token create` [env: HSTORE_TOKEN].
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// Read the token from this file.
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Keep looking for the cluster for up to TIME, or indefinitely without one [default: 10s].
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "3650d",
        require_equals = true,
        value_parser = duration_arg
    )]
    pub(crate) wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) launch: Launch,
}

/// Arguments of `local`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Local {
    /// Add nodes until the cluster has this many. Existing nodes are always resumed.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=9)
    )]
    pub(crate) nodes: u8,
    /// Directory that holds one data directory per node.
    #[arg(long, value_name = "DIR", default_value = "hstore-data/local")]
    pub(crate) data: PathBuf,
    /// Leave the nodes running in the background instead of opening the shell.
    #[arg(long)]
    pub(crate) detach: bool,
}
