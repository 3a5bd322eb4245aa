//! Starts and kills one member, and checks which binary its directory allows.

use std::path::Path;

use anyhow::{Result, ensure};
use hstore_harness::fleet::{Node, StartMode};
use hstore_harness::launch;

use super::DEADLINE;
use super::plan::Stage;

/// Runs `migrate --abort` on a stopped node, and returns whether it allows etcd.
pub(super) async fn abort(node: &Node, hstore: &Path) -> Result<bool> {
    let before = Stage::of(&node.data());
    let mut command = launch::command(hstore, node.disk.path());
    command.args(["migrate", "--abort"]).arg(node.data());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let after = Stage::of(&node.data());
    // Between these stages, the result depends on whether the vote was for another member.
    let is_correct = if output.status.success() {
        before < Stage::Identified && after == Stage::Unchanged
    } else {
        before >= Stage::Voted && after == before
    };
    ensure!(
        is_correct,
        "the abort took {} from {before:?} to {after:?}: {output:?}",
        node.name()
    );
    Ok(output.status.success())
}

/// Kills the node, and checks that etcd does not start in its directory because of the fence.
pub(super) async fn check_etcd_refuses(node: &mut Node, etcd: &Path) -> Result<()> {
    kill_running(node)?;
    start(node, etcd)?;
    let has_exited = node.exits_within(DEADLINE).await;
    node.kill();
    let log = node.log_tail();
    let names_fence = log
        .lines()
        .filter(|line| line.contains("\"fatal\"") || line.contains("\"panic\""))
        .any(|line| line.contains("proxy"));
    ensure!(
        has_exited && names_fence,
        "etcd did not refuse the directory of {}\n{log}",
        node.name()
    );
    Ok(())
}

pub(super) fn kill_running(node: &mut Node) -> Result<()> {
    ensure!(
        !node.has_exited(),
        "{} exited\n{}",
        node.name(),
        node.log_tail()
    );
    node.kill();
    Ok(())
}

pub(super) fn start(node: &mut Node, program: &Path) -> Result<()> {
    program.clone_into(&mut node.server);
    node.start(&StartMode::Start)
}
