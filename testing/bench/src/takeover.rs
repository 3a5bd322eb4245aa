//! `cargo xtask bench takeover`: runs `takeover --pause`, and publishes its table.

use std::process::Command;

use anyhow::Result;
use hstore_harness::shell;

use crate::runner::Runner;
use crate::system::System;

pub(crate) const TOOL: &str = "hstore-tools";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Size of the data. Each round takes over a cluster with another member as its leader.
    #[arg(long, default_value_t = 1000)]
    megabytes: u32,
}

#[allow(clippy::unused_async, reason = "every benchmark has this signature")]
pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let rounds = runner.rounds;
    let megabytes = options.megabytes;
    let task = format!("takeover --pause --rounds {rounds} --megabytes {megabytes} --server");
    let mut command = Command::new(shell::sibling_binary(TOOL)?);
    command.args(task.split(' '));
    shell::read(command.arg(System::Hstore.program(&runner.binaries)))
}
