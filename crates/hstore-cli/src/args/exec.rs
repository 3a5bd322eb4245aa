//! Arguments for `exec`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::duration;

const EXEC_HELP: &str = "Each key becomes a variable, without its prefix: db/host becomes DB_HOST, \
     and a valid name stays as it is.\n\
     \nSignals are passed on to COMMAND. Exits with its exit code, 128+N if signal N killed it, or \
     126 or 127 if it cannot be started.";

/// Arguments for `exec`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXEC_HELP)]
pub(crate) struct Exec {
    /// Key prefixes, such as app/; for the same variable, the later one wins
    #[arg(required = true)]
    pub(crate) prefix: Vec<OsString>,
    /// Restart COMMAND when its variables change
    #[arg(long)]
    pub(crate) restart: bool,
    /// Delay each restart by a random time up to this, so that hosts do not restart together
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "restart")]
    pub(crate) jitter: Option<Duration>,
    /// Time between SIGTERM and SIGKILL at a restart
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s", requires = "restart")]
    pub(crate) kill_after: Duration,
    /// Set this variable even if it controls the loader or a shell, or several keys have its name
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) allow: Vec<String>,
    /// Run COMMAND even if a prefix has no keys
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Command to run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}
