//! Arguments of `demo` and its child processes.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;

use super::flags::Flags;

pub(super) const AFTER_HELP: &str = "\
Each node is a real process with its own loopback ports and a temporary data directory,
isolated from the other nodes on this machine.
Stories: lose-the-leader, split-the-cluster, lose-the-majority, slow-disk.";

const DASHBOARD_OPTIONS: [&str; 3] = ["port", "open", "no_open"];

/// Arguments of `demo`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Demo {
    /// Number of nodes.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(3..=50)
    )]
    pub(crate) nodes: u8,
    /// Dashboard port on 127.0.0.1 [default: any free port]
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub(crate) port: u16,
    /// Open the dashboard in a browser (the default in a terminal with a graphical display).
    #[arg(long, overrides_with = "no_open")]
    pub(crate) open: bool,
    /// Do not open the dashboard.
    #[arg(long)]
    pub(crate) no_open: bool,
    /// Run the stories without a dashboard; exit with 0 if all checks pass.
    #[arg(long, conflicts_with_all = DASHBOARD_OPTIONS)]
    pub(crate) check: bool,
    /// Run only this story; can be repeated.
    #[arg(long = "story", value_name = "NAME", requires = "check", conflicts_with_all = DASHBOARD_OPTIONS)]
    pub(crate) stories: Vec<String>,
    /// Same as --output json.
    #[arg(long, requires = "check", conflicts_with_all = DASHBOARD_OPTIONS)]
    pub(crate) json: bool,
}

impl Demo {
    /// Returns whether to open the dashboard in a browser.
    pub(crate) fn should_open_browser(&self) -> bool {
        let has_display = hstore_demo::platform::has_display();
        self.open || !self.no_open && has_display && std::io::stdout().is_terminal()
    }
}

/// Arguments of `demo-node`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DemoNode {
    /// Join the cluster through this node.
    #[arg(long, value_name = "HOST")]
    pub(crate) join: Option<String>,
    /// The node's number in the demo.
    #[arg(long, default_value_t = 0)]
    pub(crate) number: u8,
    #[command(flatten)]
    pub(crate) flags: Flags,
}

/// Arguments of `demo-reaper`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DemoReaper {
    /// The demo's temporary directory.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
}
