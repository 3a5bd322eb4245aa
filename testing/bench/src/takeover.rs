//! `cargo xtask bench-takeover`: runs `takeover --pause`, and publishes its table.

use std::process::Command;

use anyhow::Result;
use hstore_harness::shell;

use crate::setup::Setup;
use crate::system::System;

const TOOL: &str = "hstore-chaos";

/// Options of `bench-takeover`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of clusters to take over, each with another member as its leader.
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    /// Size of the data.
    #[arg(long, default_value_t = 1000)]
    megabytes: u32,
    #[command(flatten)]
    setup: Setup,
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let Options {
        rounds,
        megabytes,
        setup,
    } = options;
    if !setup.built {
        shell::build("dist", &[TOOL])?;
    }
    let flags = format!("--rounds {rounds} --megabytes {megabytes}");
    let task = format!("bench-takeover {flags}");
    setup.publish("takeover", &task, &System::ALL, async |binaries| {
        let mut command = Command::new(shell::sibling_binary(TOOL)?);
        command.args(["takeover", "--pause"]).args(flags.split(' '));
        shell::read(
            command
                .arg("--server")
                .arg(System::Hstore.program(binaries)),
        )
    })
}
