//! `start` and `join`: run a node in the foreground, in the background or with the shell.

use std::sync::Arc;

use hstore_client::local::RunningNode;
use hstore_runtime::data_dir::StartMode;
use hstore_storage::os::OsDisk;
use hstore_term::units::parse_duration;
use hstore_term::{CommandError, Exit, command_error};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};

use crate::args::{Join, Launch, Output};
use crate::reach::discover;
use crate::reach::target::{self, StoppedNode, Target};
use crate::serve::{self, JoinOptions, Progress, ServeOptions, ServeOutcome};
use crate::settings::{KEYS, Origin, Sources};

/// `host` is the listen address, or the name of a local node to start as it last ran.
pub(super) async fn start(
    mut launch: Launch,
    host: Option<String>,
    output: Output,
) -> Result<Exit, CommandError> {
    if let Some(host) = host {
        let flags = &launch.flags.0;
        let cluster = flags.get("cluster").map(|setting| &*setting.value);
        let may_be_name = !host.contains([':', '/']) && flags.get("data").is_none();
        let local = may_be_name.then(|| target::find_local(&host, cluster));
        let (name, value) = match local.transpose()?.flatten() {
            Some(
                Target::Running(RunningNode { data, .. })
                | Target::Stopped(StoppedNode { data, .. }),
            ) => {
                launch.recorded = true;
                ("data", data.display().to_string())
            }
            _ => ("listen", host),
        };
        let key = KEYS.iter().find(|key| key.name == name);
        launch
            .flags
            .0
            .set(key.expect("the setting exists"), value, Origin::Flag);
    }
    run(launch, StartMode::Start, JoinOptions::default(), output).await
}

pub(super) async fn join(
    join: Join,
    host: Option<String>,
    output: Output,
) -> Result<Exit, CommandError> {
    let host = join.seed.or(host);
    // Resolving a token as a host name would send it to the name server.
    if host.as_ref().is_some_and(|host| host.contains("hstjoin1.")) {
        return Err(
            command_error!(InvalidArgument, "the argument is a join token, not a host")
                .hint("run: HSTORE_TOKEN=TOKEN hstore-server join"),
        );
    }
    // `--wait 5m` would otherwise wait forever for a host of that name.
    if let (Some(_), Some(time)) = (join.wait, &host)
        && parse_duration(time).is_some()
    {
        return Err(
            command_error!(InvalidArgument, "the argument is a time, not a host")
                .hint(format!("write it with an equals sign: --wait={time}")),
        );
    }
    let options = JoinOptions {
        token: serve::join_token(join.token.as_deref(), join.token_file.as_deref())?,
        wait: join.wait,
    };
    let cluster = join
        .launch
        .flags
        .0
        .get("cluster")
        .map(|setting| &*setting.value);
    let host = match host {
        Some(hosts) => Some(discover::replace_names(&hosts, cluster).await?),
        None => None,
    };
    let mode = StartMode::Join { host };
    run(join.launch, mode, options, output).await
}

async fn run(
    launch: Launch,
    mode: StartMode,
    join: JoinOptions,
    output: Output,
) -> Result<Exit, CommandError> {
    let progress = if launch.background {
        Progress::Pipe
    } else {
        output.into()
    };
    if launch.detach && !launch.background {
        let arguments = child_arguments();
        // Blocking on the pipe is fine because the process has no other work.
        let spawn = || serve::spawn(&arguments, join.token.as_ref(), progress);
        if let Some(banner) = tokio::task::block_in_place(spawn)? {
            progress.ready(&banner);
        }
        return Ok(Exit::Ok);
    }
    let background = launch.background;
    let shell = launch.shell;
    // If the node exits while the shell waits for input, the shell cannot restore the terminal.
    let terminal = shell.then(|| tcgetattr(std::io::stdin()));
    let outcome = serve::run(ServeOptions {
        mode,
        join,
        etcd: launch.etcd,
        sources: Sources::from_process(launch.flags.0, launch.config),
        recorded: launch.recorded,
        background,
        shell,
        progress,
        disk: Arc::new(OsDisk::new()),
        peer_dialer: None,
    })
    .await;
    hstore_runtime::telemetry::otlp::flush().await;
    if let Some(Ok(state)) = terminal
        && let Err(error) = tcsetattr(std::io::stdin(), OptionalActions::Now, &state)
    {
        tracing::debug!(%error, "failed to restore terminal attributes");
    }
    match outcome? {
        ServeOutcome::Stopped => Ok(Exit::Ok),
        ServeOutcome::Restart { data } => {
            Err(serve::reexec(&data, background, shell, output.is_json()))
        }
    }
}

/// Returns this process's arguments without `--detach` and the token. Any local user can read the
/// arguments of the long-lived child, so it gets the token through its environment.
fn child_arguments() -> Vec<std::ffi::OsString> {
    let mut is_token = false;
    let is_kept = |argument: &std::ffi::OsString| {
        let text = argument.to_string_lossy();
        let name = text.split('=').next().unwrap_or_default();
        let names_token = matches!(name, "--token" | "--token-file");
        let is_value = std::mem::replace(&mut is_token, names_token && name == text);
        !(is_value || names_token || text == "--detach")
    };
    let arguments = hstore_term::arguments::original();
    arguments.into_iter().skip(1).filter(is_kept).collect()
}
