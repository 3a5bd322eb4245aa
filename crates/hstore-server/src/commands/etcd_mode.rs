//! Runs a node from etcd's command line, by translating it to `start` or `join`.

use std::ffi::OsString;
use std::path::Path;

use clap::{CommandFactory as _, Parser as _};
use hstore_core::error::ErrorCode;
use hstore_etcd_flags::{Error, Invocation, Options, Setting, Start, Translation};
use hstore_runtime::telemetry::logging;
use hstore_term::{CommandError, Exit, command_error, output};

use super::etcd_srv;
use crate::args::{Cli, CliCommand};
use crate::serve::{self, EtcdStart, Listed};
use crate::settings::{KEYS, Layer, Origin, Settings, Sources};
use crate::{commands, ports};

/// Returns whether a command line, including the program name, is etcd's.
pub(crate) fn is_requested(arguments: &[OsString]) -> bool {
    let program = arguments
        .first()
        .and_then(|path| Path::new(path).file_name());
    let is_etcd = program.is_some_and(|name| name == "etcd");
    let Some(first) = arguments.get(1).map(|first| first.to_string_lossy()) else {
        return is_etcd;
    };
    if hstore_etcd_flags::is_proxy_command(&first) {
        return true;
    }
    let command = Cli::command();
    if is_etcd {
        // A restart runs `start` with the same executable, whatever its name.
        return command.find_subcommand(&*first).is_none();
    }
    let flag = first.split('=').next().unwrap_or_default();
    let mut global = command.get_arguments().flat_map(|option| {
        let aliases = option.get_all_aliases().unwrap_or_default();
        aliases.into_iter().chain(option.get_long())
    });
    flag.starts_with('-')
        && !["-", "--", "-h", "-o", "-ojson", "-w", "-V", "--version"].contains(&flag)
        && !global.any(|long| flag.strip_prefix("--") == Some(long))
}

/// Runs etcd's command line, which includes the program name.
pub(crate) fn run(arguments: &[OsString]) -> Result<Exit, CommandError> {
    let arguments = arguments[1..].iter().map(|argument| utf8(argument));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    let mut options =
        match Invocation::parse(&arguments, variables()?).map_err(|e| usage_error(&e))? {
            Invocation::Run(options) => options,
            Invocation::Help => return Ok(print(hstore_etcd_flags::help().trim_end())),
            Invocation::Version => return Ok(print(&hstore_etcd_flags::version())),
        };
    let _reported_when_the_log_starts = hstore_term::sink::queue_streams(None);
    run_node(&mut options).inspect_err(|_error| {
        // An invalid option is reported before the settings of the log are known.
        if !options.logs_text() && std::env::var_os("HSTORE_LOG_FORMAT").is_none() {
            logging::start_queued("error", None, None);
        }
    })
}

/// Returns the `ETCD_*` variables of this process.
pub(crate) fn variables() -> Result<Vec<(String, String)>, CommandError> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.to_str().filter(|name| name.starts_with("ETCD_")) {
            variables.push((name.to_owned(), utf8(&value)?));
        }
    }
    Ok(variables)
}

/// Translates and validates the options.
pub(crate) fn translate(
    options: &Options,
) -> Result<(Translation, Sources, Settings), CommandError> {
    let is_member = serve::has_state(&options.data_dir());
    let translation = options.translate(is_member).map_err(|e| usage_error(&e))?;
    let sources = Sources::from_process(native_flags(&translation)?, None);
    let settings = sources.settings();
    // The usual hint names `config print`, which does not read etcd's options.
    let settings = settings.map_err(|error| command_error!(InvalidConfig, "{error}"));
    let settings = settings.map_err(|error| in_etcd_terms(&error, &translation.settings))?;
    Ok((translation, sources, settings))
}

fn run_node(options: &mut Options) -> Result<Exit, CommandError> {
    let undiscovered = etcd_srv::discover(options, serve::has_state(&options.data_dir()))?;
    let (translation, sources, settings) = translate(options)?;
    let explain = |error: CommandError| in_etcd_terms(&error, &translation.settings);
    settings.start_log(None);
    for warning in translation.warnings.iter().chain(&undiscovered) {
        output::eprint_line(format_args!("warning: {warning}"));
    }
    let cli = native_command(options, &translation, sources.flags)?;
    create_certificates(options, &translation, &settings).map_err(explain)?;
    let result = crate::execute(commands::run(cli)).map_err(explain);
    if result
        .as_ref()
        .is_err_and(|it| it.code == hstore_core::error::ErrorCode::NodeRemoved)
    {
        output::eprint_line(serve::removal::ETCD_LOG_LINE);
    }
    let urls = settings.urls.client.iter().chain(&settings.urls.metrics);
    for path in urls.filter_map(|url| url.socket.as_deref()) {
        // The next start replaces a socket that remains.
        let _remains = ports::remove_unused_socket(path);
    }
    result
}

/// Creates the missing files of `--auto-tls` and `--peer-auto-tls`.
fn create_certificates(
    options: &Options,
    translation: &Translation,
    settings: &Settings,
) -> Result<(), CommandError> {
    let files = settings.security.supplied.clone().unwrap_or_default();
    let urls = &settings.urls;
    for (key, files, urls) in [
        ("skip-server-verification", files.client, &urls.client),
        ("peer-skip-server-verification", files.peer, &urls.peer),
    ] {
        let is_automatic = translation.settings.iter().any(|set| set.key == key);
        let Some(files) = files.filter(|_| is_automatic) else {
            continue;
        };
        let hosts = urls
            .iter()
            .map(|url| url.endpoint.host.replace('*', "0.0.0.0"));
        let years = options.self_signed_years().map_err(|e| usage_error(&e))?;
        let created = hstore_tls::create_self_signed(&files.identity, hosts.collect(), years);
        if created.map_err(|error| CommandError::new(error.code(), error.to_string()))? {
            let file = files.identity.0.display();
            tracing::info!(%file, years, "created a self-signed certificate");
        }
    }
    Ok(())
}

/// Reports the `ETCD_*` variables that `start` or `join` would ignore, and fails for essential ones.
pub(crate) fn check_variables(command: &CliCommand) -> Result<(), CommandError> {
    let launch = match command {
        CliCommand::Start(launch) => launch,
        CliCommand::Join(join) => &join.launch,
        _ => return Ok(()),
    };
    let mut names: Vec<String> = std::env::vars_os()
        .filter(|(_, value)| !value.is_empty())
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| hstore_etcd_flags::is_server_variable(name))
        .collect();
    names.sort();
    // The process that spawned or restarted this one has already warned, or used the variables.
    if names.is_empty() || launch.background || launch.recorded {
        return Ok(());
    }
    let rule = "etcd's variables apply only when hstore-server is invoked as etcd, or with flags and \
                no subcommand";
    if let Some(name) = names
        .iter()
        .find(|it| hstore_etcd_flags::is_essential_variable(it))
    {
        let error = command_error!(InvalidConfig, "{name} would be ignored: {rule}");
        return Err(error.hint(format!("omit the subcommand to use it, or unset {name}")));
    }
    output::eprint_line(format_args!(
        "warning: ignoring {}; {rule}",
        names.join(", ")
    ));
    Ok(())
}

fn native_flags(translation: &Translation) -> Result<Layer, CommandError> {
    let native = Sources::from_process(Layer::default(), None).merge()?;
    let mut flags = Layer::default();
    // The token names only a new cluster. As a setting, it would refuse a restored one.
    let settings = translation.settings.iter().filter(|it| it.key != "cluster");
    for Setting { key, value, origin } in settings {
        let is_overridden = native
            .get(key)
            .is_some_and(|raw| raw.origin != Origin::Default);
        let origin = match origin {
            Some(origin) => Origin::Etcd(origin.clone()),
            None if is_overridden => continue,
            None => Origin::EtcdDefault,
        };
        let key = KEYS.iter().find(|known| known.name == *key);
        let key = key.expect("the translation uses only known settings");
        flags.set(key, value, origin);
    }
    Ok(flags)
}

fn native_command(
    options: &Options,
    translation: &Translation,
    flags: Layer,
) -> Result<Cli, CommandError> {
    let subcommand = match translation.start {
        Start::Bootstrap => "start",
        Start::Join => "join",
    };
    let mut cli = Cli::try_parse_from(["hstore-server", subcommand])
        .map_err(|error| command_error!(InvalidArgument, "{error}"))?;
    let launch = match &mut cli.command {
        CliCommand::Start(launch) => launch,
        CliCommand::Join(join) => &mut join.launch,
        _ => unreachable!("the subcommand is start or join"),
    };
    let members = options.initial_cluster();
    let is_joining = translation.start == Start::Join;
    let listed = |(name, address)| Listed {
        name,
        address,
        is_learner: false,
    };
    launch.flags.0 = flags;
    launch.etcd = Some(EtcdStart {
        token: (members.len() > 1 && !is_joining).then(|| options.cluster_name()),
        explicit_token: options.has_cluster_token().then(|| options.cluster_name()),
        members: members.into_iter().map(listed).collect(),
        is_joining,
        forces_new_cluster: options.forces_new_cluster(),
        wal_dir: options.wal_dir(),
    });
    Ok(cli)
}

fn usage_error(error: &Error) -> CommandError {
    let code = match error {
        Error::UnknownFlag { name, .. }
            if ["r", "role", "c", "command", "n"].contains(&&**name) =>
        {
            return command_error!(InvalidArgument, "the command must come first, without -r or -c").hint(
                "hstore-server start -n NAME   runs a node; hstore-server --help lists the commands\n\
                 hstore-cli get KEY            is the client",
            );
        }
        Error::UnknownFlag { .. } | Error::UnexpectedArgument { .. } => ErrorCode::InvalidArgument,
        Error::NoProxy { .. } => return command_error!(InvalidArgument, "{error}"),
        _ => return command_error!(InvalidConfig, "{error}"),
    };
    let mut start = Cli::command().find_subcommand("start").cloned().into_iter();
    match error {
        Error::UnknownFlag { name, .. }
            if start.any(|start| {
                start
                    .get_arguments()
                    .any(|arg| arg.get_long() == Some(name))
            }) =>
        {
            CommandError::new(code, error.to_string()).hint(format!(
                "hstore's own flags follow a subcommand: hstore-server start --{name}"
            ))
        }
        _ => CommandError::new(code, error.to_string()).hint(
            "hstore-server -help    lists etcd's flags\n\
             hstore-server --help   lists the subcommands, which must come first",
        ),
    }
}

/// Replaces the hstore flags in an error with the etcd options that set them.
pub(crate) fn in_etcd_terms(error: &CommandError, settings: &[Setting]) -> CommandError {
    let rewrite = |text: &str| -> String {
        let is_in_flag = |c: char| c.is_ascii_alphanumeric() || c == '-';
        let words = text.split_inclusive(|c| !is_in_flag(c)).map(|word| {
            let (flag, rest) = word.split_at(word.trim_end_matches(|c| !is_in_flag(c)).len());
            let (key, default) = match flag {
                "--data" => ("data", "--data-dir"),
                "--listen" => ("listen-client-urls", "--listen-client-urls"),
                "--peer-listen" => ("listen-peer-urls", "--listen-peer-urls"),
                _ => (flag.strip_prefix("--").unwrap_or_default(), flag),
            };
            let setting = settings.iter().find(|setting| setting.key == key);
            let origin = setting.and_then(|setting| setting.origin.as_deref());
            format!("{}{rest}", origin.unwrap_or(default))
        });
        words.collect()
    };
    let rewritten = CommandError::new(error.code, rewrite(error.message())).exit(error.exit);
    match error.hint_text() {
        None => rewritten,
        Some(hint) if hint.contains("hstore-server") => rewritten.hint(hint),
        Some(hint) => rewritten.hint(rewrite(hint)),
    }
}

fn utf8(text: &std::ffi::OsStr) -> Result<String, CommandError> {
    let invalid = || command_error!(InvalidArgument, "{} is not valid UTF-8", text.display());
    text.to_str().map(str::to_owned).ok_or_else(invalid)
}

fn print(text: &str) -> Exit {
    output::print_line(text);
    Exit::Ok
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_etcd_command_lines_select_etcd_mode() {
        for (line, expected) in [
            ("hstore-server", false),
            ("hstore-server -h", false),
            ("hstore-server --help", false),
            ("hstore-server -V", false),
            ("hstore-server --version", false),
            ("hstore-server --output json list", false),
            ("hstore-server --user=x list", false),
            ("hstore-server -h a list", false),
            ("hstore-server -o json --json list", false),
            ("hstore-server --endpoints=a list", false),
            ("hstore-server -heartbeat-interval 100", true),
            ("hstore-server strat", false),
            ("hstore-server --name a", true),
            ("hstore-server -config-file=a", true),
            ("/usr/bin/etcd", true),
            ("etcd --version", true),
            ("etcd grpc-proxy", true),
            ("hstore-server gateway start", true),
            ("etcd start --recorded", false),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
            assert_eq!(is_requested(&arguments), expected, "{line}");
        }
    }
}
