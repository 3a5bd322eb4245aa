//! Command-line definitions, from which help, completions and man pages are generated.
//!
//! The flags for settings are generated from `settings::KEYS`. This module contains no command
//! logic.

mod config;
#[cfg(feature = "demo")]
pub(crate) mod demo;
mod flags;
mod import;
mod launch;
mod migrate;
mod nodes;
mod parse;

mod restore;
pub(crate) mod security;
mod upgrade;

use std::path::PathBuf;

use clap::{ArgAction, Args, Parser, Subcommand};
use hstore_runtime::data_dir::DataDirOptions;

pub(crate) use self::config::{Config, ConfigCommand, ConfigGet, ConfigSources, ConfigTarget};
pub(crate) use self::import::ImportEtcd;
pub(crate) use self::launch::{Join, Launch, Local};
pub(crate) use self::migrate::Migrate;
pub(crate) use self::nodes::{List, Logs, Remove, Restart, Status, Stop, Targets};
pub(crate) use self::restore::{
    BackupCommand, BackupExport, BackupSource, PointArgs, Prune, Restore,
};
pub(crate) use self::upgrade::UpgradeCommand;
pub(crate) use crate::reach::connect::Certificates;
pub(crate) use crate::reach::discover::ClusterSelector;
pub(crate) use crate::render::Output;
pub(crate) use crate::serve::recover::Recover;

/// Run and manage the nodes of hstore, a distributed, linearizable key-value store.
#[derive(Debug, Parser)]
#[command(
    name = "hstore-server",
    version = hstore_cli::VERSION,
    arg_required_else_help = true,
    subcommand_required = true,
    disable_help_flag = true,
    max_term_width = 100,
    after_help = AFTER_HELP,
)]
pub(crate) struct Cli {
    /// Node name, HOST or HOST:PORT: the node to act on, query or join through. For `start`, the
    /// listen address [default for queries: HSTORE_HOST].
    #[arg(
        short = 'h',
        long,
        alias = "endpoints",
        global = true,
        value_name = "HOST"
    )]
    pub(crate) host: Option<String>,
    /// Use the hosts and credentials that `hstore-cli context add` saved, or `local`. The current
    /// context never selects a cluster to change.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Output format for results and errors.
    #[arg(
        short,
        long,
        alias = "write-out",
        ignore_case = true,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT"
    )]
    pub(crate) output: Output,
    /// Shorthand for --output json.
    #[arg(long, global = true)]
    json: bool,
    /// User name, if authentication is enabled; the password comes from HSTORE_PASSWORD or a prompt
    /// [default: HSTORE_USER].
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Read the password from this file.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) certificates: Certificates,
    /// Print help, as does -h without a host.
    #[arg(long, global = true, action = ArgAction::HelpShort)]
    help: Option<bool>,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

const AFTER_HELP: &str = "\
Start a three-node cluster on this machine, and open the shell:
  hstore-server local

Or start its nodes yourself, one per terminal:
  hstore-server start
  hstore-server join
  hstore-server join

On three machines, with TLS:
  hstore-server start --listen 0.0.0.0    prints the command for the other two
  HSTORE_TOKEN=TOKEN hstore-server join

Exit codes: 0 ok, 1 failure, 2 usage, 3 not found, 4 conflict, 5 no quorum or unreachable,
6 permission, 7 timeout, 8 partial success, 130 interrupted.";

/// The subcommands of `hstore-server`.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Start a node; creates a new cluster if the data directory is empty.
    #[command(after_help = launch::AFTER_HELP)]
    Start(Launch),
    /// Start a node and join a running cluster, on this machine, the local network or HOST.
    #[command(after_help = launch::AFTER_HELP)]
    Join(Join),
    /// Start or resume a cluster on this machine, and open the shell.
    Local(Local),
    /// List the nodes of all local clusters, or of one host's cluster.
    #[command(visible_alias = "ls")]
    List(List),
    /// Show the detailed status of a node.
    Status(Status),
    /// Print the log of a running or stopped node.
    Logs(Logs),
    /// Stop nodes gracefully: transfer leadership, drain requests and sync to disk.
    Stop(Stop),
    /// Kill nodes immediately, like SIGKILL. No acknowledged write is lost.
    Kill(Targets),
    /// Restart running or stopped nodes with their previous settings.
    Restart(Restart),
    /// Permanently remove a node from its cluster. Its data directory is kept.
    #[command(visible_alias = "rm")]
    Remove(Remove),
    /// Show or end the window in which an upgrade can be rolled back.
    #[command(subcommand, after_help = upgrade::AFTER_HELP)]
    Upgrade(UpgradeCommand),
    /// Create, list or revoke the tokens that nodes join with.
    #[command(subcommand)]
    Token(security::TokenCommand),
    /// Issue credentials for a client: hstore-cli, etcdctl, curl or the dashboard.
    Credentials(security::Credentials),
    /// Get an administrator certificate for one hour with the pre-shared secret, for a job that
    /// cannot read a node's data directory.
    Enroll(security::Enroll),
    /// List or revoke the certificates that `credentials` issued.
    #[command(subcommand)]
    Certificate(security::CertificateCommand),
    /// Show the TLS state, move a plaintext cluster to TLS, or rotate the CA.
    #[command(subcommand)]
    Tls(security::TlsCommand),
    /// List, verify or export a continuous backup; enable it with `config set backup DIR`.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Create the data directory of a new cluster from a snapshot or a point in a continuous
    /// backup; run it with `start`.
    #[command(after_help = restore::AFTER_HELP)]
    Restore(Restore),
    /// Turn a stopped survivor into a one-node cluster after a majority is lost for good.
    #[command(after_help = crate::serve::recover::AFTER_HELP)]
    Recover(Recover),
    /// Check whether hstore can take over from etcd, or abort a takeover.
    #[command(after_help = migrate::AFTER_HELP)]
    Migrate(Migrate),
    /// Import a running etcd into a new cluster: copy keys, revisions and leases, then replicate
    /// changes until cutover.
    #[command(after_help = import::AFTER_HELP)]
    ImportEtcd(ImportEtcd),
    /// Run a temporary demo cluster with a workload, fault injection and guided stories.
    #[command(after_help = demo::AFTER_HELP)]
    #[cfg(feature = "demo")]
    Demo(demo::Demo),
    /// Run a demo node.
    #[command(hide = true)]
    #[cfg(feature = "demo")]
    DemoNode(demo::DemoNode),
    /// Clean up after a demo.
    #[command(hide = true)]
    #[cfg(feature = "demo")]
    #[command(name = "demo-reaper")]
    DemoReaper(demo::DemoReaper),
    /// View or change cluster settings, or validate and print startup settings.
    #[command(after_help = config::after_help())]
    Config(Config),
    /// Print a shell completion script.
    Completion {
        /// Shell to generate the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the man page, or write one page per command to a directory.
    Man {
        /// Directory to write the pages to.
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
    },
}

/// The data directory that `restore` or `import-etcd` creates.
#[derive(Clone, Debug, Args)]
pub(crate) struct NewDataDir {
    /// Data directory; must be empty [default: ./hstore-data/NAME]
    #[arg(long, visible_alias = "data-dir", value_name = "DIR")]
    data: Option<PathBuf>,
    /// Node name [default: first unused of n1, n2, ...]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Name of the new cluster [default: random]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

impl NewDataDir {
    pub(crate) fn options(&self) -> DataDirOptions {
        DataDirOptions {
            data: self.data.clone(),
            name: self.name.clone(),
            cluster: self.cluster.clone(),
        }
    }
}

#[cfg(test)]
#[path = "../../../hstore-cli/src/args/relations.rs"]
mod relations;

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::parse_args(&line.split_whitespace().map(Into::into).collect::<Vec<_>>())
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn valid_command_lines_parse() {
        for line in [
            "hstore-server start",
            "hstore-server start --name n1 --listen 127.0.0.1:0 --data /d --cluster c --detach",
            "hstore-server start --config f.toml --shell --insecure",
            "hstore-server join",
            "hstore-server start -n alpha",
            "hstore-server restart --all",
            "hstore-server --context prod logs n1 -f -n 5",
            "hstore-server join host:2379 --seeds a,b --seeds c",
            "hstore-server list --host h --watch --output json",
            "hstore-server --output json ls",
            "hstore-server list --user root",
            "hstore-server --user root --password-file f join host:2379",
            "hstore-server stop n1 n2",
            "hstore-server stop --all",
            "hstore-server kill n1",
            "hstore-server kill n1 --timeout 5",
            "hstore-server restart n1 --timeout 5s",
            "hstore-server remove n1 --yes",
            "hstore-server status",
            "hstore-server recover --data d --yes",
            "hstore-server recover --data-dir d --dry-run --bump-revision 5",
            "hstore-server restore f",
            "hstore-server restore f --data-dir d --name n --cluster c",
            "hstore-server restore f --data d --bump-revision 1000 --mark-compacted",
            "hstore-server import-etcd 127.0.0.1:2379",
            "hstore-server import-etcd a:1,b:2 http://c:3 --once --name n",
            "hstore-server import-etcd a --until-idle --data-dir d",
            "hstore-server import-etcd a --until-idle=10s --cluster c",
            "hstore-server import-etcd https://a:1 --cacert f --cert g --key h",
            "hstore-server config check --config f",
            "hstore-server config print --origin --cache-bytes 1GiB",
            "hstore-server config print --origin --node n1",
            "hstore-server config set log-level debug",
            "hstore-server config set name alpha --node n1 --if-version 3 --host h:1",
            "hstore-server config unset cache-bytes --cluster c",
            "hstore-server config get",
            "hstore-server config get type --node n1",
            "hstore-server completion bash",
            "hstore-server man",
        ] {
            assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
        }
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        for line in [
            "hstore-server",
            "hstore-server strat",
            "hstore-server start host",
            "hstore-server start --detach --shell",
            "hstore-server start --no-such-flag",
            "hstore-server stop",
            "hstore-server stop --all n1",
            "hstore-server kill",
            "hstore-server logs",
            "hstore-server stop n1 --force",
            "hstore-server stop --context prod",
            "hstore-server stop --all --context prod",
            "hstore-server restart --all --context prod",
            "hstore-server start --context prod",
            "hstore-server restart n1 --timeout 5x",
            "hstore-server remove",
            "hstore-server recover",
            "hstore-server recover --data d --bump-revision 0",
            "hstore-server restore",
            "hstore-server restore f g",
            "hstore-server restore f --users all",
            "hstore-server restore f --bump-revision -1 --mark-compacted",
            "hstore-server import-etcd",
            "hstore-server import-etcd a --once --until-idle",
            "hstore-server import-etcd a --until-idle=soon",
            "hstore-server import-etcd https://a --cert f",
            "hstore-server import-etcd https://a --key f",
            "hstore-server config",
            "hstore-server config set log-level",
            "hstore-server config set log-level info --if-version x",
            "hstore-server config unset",
            "hstore-server config get a b",
            "hstore-server list --output xml",
            "hstore-server completion tcl",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn setting_flags_are_collected_into_layer() {
        let cli = parse("x join --seeds a,b --seeds c --insecure --cache-bytes 1GiB")
            .expect("valid arguments");
        let CliCommand::Join(join) = cli.command else {
            panic!("expected the join subcommand");
        };
        let layer = join.launch.flags.0;
        let value = |name: &str| layer.get(name).map(|entry| entry.value.as_str());
        assert_eq!(value("seeds"), Some("a,b,c"));
        assert_eq!(value("insecure"), Some("true"));
        assert_eq!(value("cache-bytes"), Some("1GiB"));
        assert_eq!(value("name"), None);
    }

    #[test]
    fn no_option_is_accepted_without_its_requirement_or_beside_a_conflict() {
        let parse = |words: &[String]| {
            let words = ["hstore"]
                .into_iter()
                .chain(words.iter().map(String::as_str));
            Cli::parse_args(&words.map(Into::into).collect::<Vec<_>>()).map(drop)
        };
        assert!(super::relations::check(<Cli as clap::CommandFactory>::command(), &parse) > 100);
    }
}
