//! Arguments of `config`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClusterSelector;
use super::flags::Flags;

const EXAMPLES: &str = "\
Cluster settings apply immediately and override flags, environment and settings file:
  hstore-server config set log-level debug
  hstore-server config set quota-bytes 8GiB
  hstore-server config set name alpha --node n1
  hstore-server config set type learner --node n3
  hstore-server config set backup s3://bucket/prefix
  hstore-server config get
  hstore-server config print --origin --node alpha
Settings that can be changed at runtime:";

pub(super) fn after_help() -> String {
    format!(
        "{EXAMPLES} {}.",
        hstore_cli::completion::SETTINGS.join(", ")
    )
}

/// Arguments of `config`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Config {
    #[command(subcommand)]
    pub(crate) command: ConfigCommand,
}

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Change a setting at runtime, for the cluster or for one node.
    Set(ConfigSet),
    /// Remove a runtime setting, restoring each node's startup value.
    Unset(ConfigTarget),
    /// List the runtime settings, or print the value of one setting.
    Get(ConfigGet),
    /// Validate the startup settings.
    Check(ConfigSources),
    /// Print all settings in the format of a settings file.
    Print {
        /// Show where each value comes from.
        #[arg(long)]
        origin: bool,
        /// Print the effective settings of this running node: a name, a node ID or HOST:PORT.
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        #[arg(from_global)]
        host: Option<String>,
        /// Sources of the startup settings.
        #[command(flatten)]
        sources: ConfigSources,
    },
}

/// Arguments of `config set`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigSet {
    #[command(flatten)]
    pub(crate) target: ConfigTarget,
    /// New value, in the same format as the corresponding flag.
    #[arg(value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) value: String,
}

/// The setting that `config set` or `config unset` changes.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigTarget {
    /// Setting name, such as log-level.
    #[arg(id = "setting", value_name = "SETTING")]
    pub(crate) key: String,
    /// Apply only to this node: a name, a node ID or HOST:PORT.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Fail unless the settings are at this version.
    #[arg(long, value_name = "VERSION")]
    pub(crate) if_version: Option<u64>,
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
}

/// Arguments of `config get`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigGet {
    /// Setting to print. If omitted, lists all settings changed at runtime.
    #[arg(id = "setting", value_name = "SETTING")]
    pub(crate) key: Option<String>,
    /// Show the values in effect on this node: a name, a node ID or HOST:PORT.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) selector: ClusterSelector,
}

/// Sources of the startup settings.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigSources {
    /// Read settings from this TOML file [env: HSTORE_CONFIG].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) flags: Flags,
}
