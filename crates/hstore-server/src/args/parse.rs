//! Parses the command line: case-insensitive commands, a bare `-h`, and the rules for `-h HOST`
//! that clap cannot check for a global option.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser as _, ValueEnum as _};
use hstore_term::text::split_list;

use super::{Cli, CliCommand, ConfigCommand, Output, Restart, Stop, Targets};

impl Cli {
    /// Parses `arguments`, which starts with the program name.
    pub(crate) fn parse_args(arguments: &[OsString]) -> Result<Cli, clap::Error> {
        let mut cli = match Cli::try_parse_from(arguments) {
            Err(error) if error.use_stderr() => Cli::try_parse_from(respell(arguments))?,
            result => result?,
        };
        if cli.json {
            cli.output = Output::Json;
        }
        match misuse(&cli) {
            Some(message) => Err(clap::Error::raw(ErrorKind::ArgumentConflict, message)),
            None => Ok(cli),
        }
    }
}

/// Lowercases the names of commands, turns a `-h` without a host into `--help`, and tells the
/// `-w FORMAT` of `hstore-cli` from the `-w` of `list`.
fn respell(arguments: &[OsString]) -> Vec<OsString> {
    let root = Cli::command();
    let takes_value = |flag: &OsString| {
        let mut options = root
            .get_arguments()
            .filter(|option| option.get_action().takes_values());
        let long = flag.to_str().and_then(|flag| flag.strip_prefix("--"));
        flag == "-h" || flag == "-o" || options.any(|option| option.get_long() == long)
    };
    let is_format = |word: Option<&OsString>| {
        word.is_some_and(|word| Output::from_str(&word.to_string_lossy(), true).is_ok())
    };
    let mut command = &root;
    let mut words = arguments.to_vec();
    for index in 1..words.len() {
        let lowercase = words[index].to_ascii_lowercase();
        let lacks_host = match &arguments[index + 1..] {
            [] => true,
            [last] if index == 1 && root.find_subcommand(last).is_some() => true,
            [next, ..] => next.as_encoded_bytes().starts_with(b"-"),
        };
        if words[index] == "-h" && lacks_host {
            words[index] = "--help".into();
        } else if words[index] == "-w" && is_format(words.get(index + 1)) {
            words[index] = "-o".into();
        } else if !takes_value(&words[index - 1]) {
            let inner = command.find_subcommand(&lowercase);
            if inner.is_some() || (lowercase == "help" && command.has_subcommands()) {
                (command, words[index]) = (inner.unwrap_or(command), lowercase);
            }
        }
    }
    words
}

impl CliCommand {
    /// Returns whether the command can act on a cluster that has no node on this machine.
    pub(crate) fn manages_cluster(&self) -> bool {
        match self {
            CliCommand::Stop(Stop { all, .. }) | CliCommand::Restart(Restart { all, .. }) => !all,
            CliCommand::Config(config) => !matches!(
                config.command,
                ConfigCommand::Check(_) | ConfigCommand::Print { node: None, .. }
            ),
            CliCommand::Backup(backup) => backup.source().is_some_and(|it| it.source.is_none()),
            CliCommand::List(_)
            | CliCommand::Status(_)
            | CliCommand::Logs(_)
            | CliCommand::Kill(_)
            | CliCommand::Remove(_)
            | CliCommand::Upgrade(_)
            | CliCommand::Token(_)
            | CliCommand::Credentials(_)
            | CliCommand::Certificate(_)
            | CliCommand::Tls(_) => true,
            _ => false,
        }
    }
}

fn misuse(cli: &Cli) -> Option<&'static str> {
    if cli.context.as_ref().is_some_and(|name| name != "local") && !cli.command.manages_cluster() {
        return Some("this command acts only on this machine; omit --context");
    }
    let has_host = cli.host.is_some();
    let has_no_node = |targets: &Targets| {
        let mut hosts = split_list(cli.host.as_deref().unwrap_or_default());
        targets.nodes.is_empty() && hosts.next().is_none()
    };
    let (is_invalid, message) = match &cli.command {
        CliCommand::Start(launch) => (
            has_host && launch.flags.0.get("listen").is_some(),
            "for `start`, -h HOST is the listen address; pass it or --listen, not both",
        ),
        CliCommand::Join(join) => (
            has_host && join.seed.is_some(),
            "for `join`, -h HOST is the node to join through; the new node's address is --listen",
        ),
        CliCommand::Stop(Stop { all: true, .. })
        | CliCommand::Restart(Restart { all: true, .. }) => {
            (has_host, "--all acts on local nodes; omit -h HOST")
        }
        CliCommand::Stop(Stop { targets, .. }) | CliCommand::Restart(Restart { targets, .. }) => {
            (has_no_node(targets), "name a node: NODE, -h HOST or --all")
        }
        CliCommand::Kill(targets) => (has_no_node(targets), "name a node: NODE or -h HOST"),
        CliCommand::Logs(logs) => (
            !has_host && logs.node.is_none(),
            "name a node: NODE or -h HOST",
        ),
        CliCommand::Migrate(migrate) => (
            has_host && migrate.source().is_some(),
            "--endpoints selects a running etcd; pass it or SOURCE, not both",
        ),
        CliCommand::Enroll(_) => (has_host, "`enroll` takes HOST as its argument; omit -h"),
        command if command.manages_cluster() => return None,
        CliCommand::Config(_) => (
            has_host,
            "-h HOST needs a running node: use `config print --node NODE`",
        ),
        CliCommand::Backup(backup) if backup.source().is_some() => (
            has_host,
            "-h HOST selects the cluster whose backup is read; pass it or SOURCE, not both",
        ),
        _ => (
            has_host,
            "this command does not connect to an hstore node; omit -h HOST",
        ),
    };
    is_invalid.then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        let words = ["hstore-server"].into_iter().chain(line.split(' '));
        Cli::parse_args(&words.map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn host_flag_precedes_or_follows_any_node_command() {
        for command in [
            "start",
            "join",
            "LIST",
            "status",
            "Stop",
            "kill",
            "restart",
            "config GET",
        ] {
            for line in [
                format!("{command} -h STOP -o json"),
                format!("--json -h STOP {command}"),
                format!("{command} --endpoints=STOP -w json"),
            ] {
                let cli = parse(&line).expect(&line);
                assert_eq!(
                    (cli.host.as_deref(), cli.output),
                    (Some("STOP"), Output::Json)
                );
            }
        }
    }

    #[test]
    fn bare_h_is_help() {
        for line in [
            "-h",
            "-h stop",
            "stop -h",
            "kill n1 -h",
            "start -h --detach",
            "config set -h",
        ] {
            assert_eq!(
                parse(line).unwrap_err().kind(),
                ErrorKind::DisplayHelp,
                "{line}"
            );
        }
    }

    #[test]
    fn host_flag_is_never_ignored() {
        for line in [
            "start -h a --listen b",
            "join a -h b",
            "stop --all -h a",
            "config print -h a",
            "restore f -h a",
            "migrate --check f -h a",
            "backup list d -h a",
        ] {
            assert_eq!(
                parse(line).unwrap_err().kind(),
                ErrorKind::ArgumentConflict,
                "{line}"
            );
        }
    }
}
