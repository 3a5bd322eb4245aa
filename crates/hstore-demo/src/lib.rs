//! The `demo` subcommand: runs a local cluster under load and injects faults.
//!
//! Each node is a child process with a control socket that enables demo-only faults
//! (docs/adr/0017). Peer traffic passes through a proxy that can delay or cut links. A light
//! workload writes continuously and reads back every acknowledged write. Faults are injected from
//! the control panel or by scripted scenarios, called stories.
//!
//! Invariants:
//! - No process or directory outlives the demo, however it exits.
//! - Demo nodes and other nodes on this host do not discover each other.
//! - The reported write results are verified by reads.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

mod action;
mod check;
mod cluster;
mod control_socket;
mod front;
mod ledger;
mod network;
pub mod node;
mod owner;
pub mod platform;
mod process;
pub mod reaper;
mod session;
mod slow_disk;
mod story;
mod view;
mod workload;

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hstore_runtime::Signals;
use hstore_term::{CommandError, Exit, output};

use self::cluster::DemoCluster;
use self::front::Frontend;
use self::session::DemoSession;

/// The configuration of a demo.
#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// The number of nodes.
    pub nodes: u8,
    /// The dashboard port, or 0 for any free port.
    pub port: u16,
    /// Whether to open the dashboard in a browser.
    pub open_browser: bool,
    /// Whether to run the stories and exit instead of serving the dashboard.
    pub check: bool,
    /// The stories to check. All are checked if this is empty.
    pub stories: Vec<String>,
    /// Whether to print the results of the check as JSON.
    pub json: bool,
}

/// Runs the demo until it is interrupted, or runs the stories with `--check`.
pub async fn run(demo: &DemoOptions) -> Result<Exit, CommandError> {
    let mut signals = Signals::listen(false)?;
    let stories = check::choose(&demo.stories)?;
    let (listener, panel) = front::bind(demo.port)?;
    let cluster = Arc::new(DemoCluster::build(demo.nodes)?);
    let result = async {
        let (mut session, ready_in) = tokio::select! {
            biased;
            _ = signals.next() => return Ok(Exit::Interrupted),
            started = DemoSession::start(&cluster) => started?,
        };
        if demo.check {
            let checked = check::run(&mut session, &stories, ready_in, demo.json);
            return tokio::select! {
                biased;
                _ = signals.next() => Ok(Exit::Interrupted),
                checked = checked => checked,
            };
        }
        print_banner(&cluster, ready_in, panel);
        if demo.open_browser {
            open_browser(panel);
        }
        let frontend = Frontend::new(
            Arc::clone(&cluster),
            Arc::clone(&session.recorder),
            session.client.clone(),
        );
        tokio::select! {
            biased;
            _ = signals.next() => {}
            () = Arc::new(frontend).serve(listener) => {}
        }
        tokio::select! {
            biased;
            // A second signal skips the final audit.
            _ = signals.next() => Ok(Exit::Interrupted),
            closed = session.close() => closed,
        }
    };
    let result = result.await;
    let cleanup = cluster.shutdown().await;
    let exit = result?;
    cleanup?;
    Ok(exit)
}

fn print_banner(cluster: &DemoCluster, ready_in: Duration, panel: SocketAddr) {
    let hosts = cluster.hosts();
    let first = hosts.first().map_or("", String::as_str);
    output::print_line(format_args!(
        "hstore demo  {} nodes follow one leader (ready in {})\n\
         \x20 dashboard  http://{panel}\n\
         \x20 clients    {}\n\
         \x20 try        hstore-cli -h {first} get demo/00\n\
         \x20 stop       Ctrl-C (removes all demo data)",
        hosts.len(),
        output::duration(ready_in),
        hosts.join(" "),
    ));
}

/// Opens the default browser. Failure is not fatal, because the banner shows the URL.
fn open_browser(panel: SocketAddr) {
    let spawned = tokio::process::Command::new(platform::OPENER)
        .arg(format!("http://{panel}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn();
    if let Err(error) = spawned {
        let program = platform::OPENER;
        output::eprint_line(format_args!("cannot open a browser: {program}: {error}"));
    }
}
