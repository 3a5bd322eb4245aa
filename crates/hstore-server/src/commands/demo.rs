//! `demo`, and the hidden subcommands that run its child processes.

use hstore_demo::DemoOptions;
use hstore_runtime::data_dir::StartMode;
use hstore_term::{CommandError, Exit, sink};

use crate::args::Output;
use crate::args::demo::{Demo, DemoNode, DemoReaper};
use crate::serve::{self, Progress, ServeOptions, ServeOutcome};
use crate::settings::Sources;

pub(super) async fn run(demo: &Demo, output: Output) -> Result<Exit, CommandError> {
    let options = DemoOptions {
        nodes: demo.nodes,
        port: demo.port,
        open_browser: demo.should_open_browser(),
        check: demo.check,
        stories: demo.stories.clone(),
        json: demo.json || output.is_json(),
    };
    // Boxed so that this large future does not inflate the futures of its callers.
    Box::pin(hstore_demo::run(&options)).await
}

pub(super) async fn run_node(node: DemoNode) -> Result<Exit, CommandError> {
    let options = ServeOptions {
        etcd: None,
        mode: match node.join {
            Some(host) => StartMode::Join { host: Some(host) },
            None => StartMode::Start,
        },
        join: serve::JoinOptions::default(),
        sources: Sources::from_process(node.flags.0, None),
        recorded: false,
        background: false,
        shell: false,
        progress: Progress::Json,
        disk: hstore_demo::node::attach()?,
        peer_dialer: Some(hstore_demo::node::peer_dialer(node.number)),
    };
    match serve::run(options).await? {
        ServeOutcome::Stopped => Ok(Exit::Ok),
        ServeOutcome::Restart { .. } => {
            sink::flush();
            Err(hstore_demo::node::reexec())
        }
    }
}

pub(super) fn run_reaper(reaper: &DemoReaper) -> Result<Exit, CommandError> {
    // Blocking is fine because the process has no other work.
    tokio::task::block_in_place(|| hstore_demo::reaper::run(&reaper.dir))
}
