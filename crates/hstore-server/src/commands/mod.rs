//! The subcommands. Argument parsing is in `args` and shared formatting in `render`.

mod backup;
mod backup_export;
mod backup_prune;
mod batch;
mod cluster_config;
mod completion;
mod config;
mod context;
#[cfg(feature = "demo")]
mod demo;
pub(crate) mod etcd_mode;
mod etcd_srv;
mod import_etcd;
mod list;
mod local;
mod logs;
mod man;
mod migrate;

mod remove;
mod restart;
mod restore;
mod restore_etcd;
mod security;
mod start;
mod status;
mod stop;
mod upgrade;

use hstore_term::{CommandError, Exit};

use crate::args::{Cli, CliCommand};
use crate::serve::recover;

pub(crate) async fn run(cli: Cli) -> Result<Exit, CommandError> {
    let unused = context::init(&cli)?;
    let result = Box::pin(dispatch(cli)).await;
    result.map_err(|error| context::suggest(error, unused.as_deref()))
}

async fn dispatch(cli: Cli) -> Result<Exit, CommandError> {
    let output = cli.output;
    match cli.command {
        CliCommand::Start(launch) => start::start(launch, cli.host, output).await,
        CliCommand::Join(join) => start::join(join, cli.host, output).await,
        CliCommand::Local(args) => local::run(&args, output).await,
        CliCommand::List(list) => list::run(list, output).await,
        CliCommand::Status(status) => status::run(&status, output).await,
        CliCommand::Logs(logs) => logs::run(&logs, output).await,
        CliCommand::Stop(stop) => stop::run(&stop, output).await,
        CliCommand::Kill(targets) => stop::kill(&targets, output).await,
        CliCommand::Restart(args) => restart::run(&args, output).await,
        CliCommand::Remove(remove) => remove::run(&remove, output).await,
        CliCommand::Upgrade(command) => Box::pin(upgrade::run(command, output)).await,
        CliCommand::Migrate(args) => {
            Box::pin(migrate::run(args, cli.host, cli.certificates, output)).await
        }
        CliCommand::Recover(args) => Box::pin(recover::run(&args, output)).await,
        CliCommand::Token(command) => security::token::run(command, output)
            .await
            .map_err(security::with_own_remedy),
        CliCommand::Credentials(args) => security::credentials::run(&args, output)
            .await
            .map_err(security::with_own_remedy),
        CliCommand::Enroll(args) => Box::pin(security::enroll::run(&args, output)).await,
        CliCommand::Certificate(command) => security::certificate::run(command, output)
            .await
            .map_err(security::with_own_remedy),
        CliCommand::Tls(command) => security::tls::run(command, output)
            .await
            .map_err(security::with_own_remedy),
        CliCommand::Backup(command) => Box::pin(backup::run(command, output)).await,
        CliCommand::Restore(restore) => Box::pin(restore::run(&restore, output)).await,
        CliCommand::ImportEtcd(import) => Box::pin(import_etcd::run(&import, output)).await,
        #[cfg(feature = "demo")]
        CliCommand::Demo(demo) => demo::run(&demo, output).await,
        #[cfg(feature = "demo")]
        CliCommand::DemoNode(node) => demo::run_node(node).await,
        #[cfg(feature = "demo")]
        CliCommand::DemoReaper(reaper) => demo::run_reaper(&reaper),
        CliCommand::Config(config) => config::run(config.command, output).await,
        CliCommand::Completion { shell } => Ok(completion::run(shell).await),
        CliCommand::Man { dir } => man::run(dir.as_deref()),
    }
}
