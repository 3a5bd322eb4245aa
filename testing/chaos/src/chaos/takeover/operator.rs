//! Carries out the steps of a plan, and waits after each until the cluster serves clients.
//!
//! Invariant: a process that exits on its own fails the round.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, Node, POLL_INTERVAL, StartMode, eventually};
use tokio::time::sleep;

use super::clients::Clients;
use super::plan::{Action, Kill, Plan, Stage, Step, Stop, Victims};
use super::{DEADLINE, Programs, is_healthy};

/// etcd closes its listeners within this time after SIGTERM.
const CLOSE_TIME: Duration = Duration::from_millis(200);

pub(super) struct Operator<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) programs: &'a Programs,
    pub(super) plan: &'a Plan,
    pub(super) clients: &'a Clients,
    /// The stage of each hstore process that was killed.
    pub(super) killed_at: &'a mut Vec<Stage>,
    /// The cluster IDs that hstore members have served.
    pub(super) clusters: BTreeSet<u64>,
}

impl Operator<'_> {
    pub(super) async fn run(mut self) -> Result<()> {
        self.settle().await.context("before the first step")?;
        for (number, step) in (1..).zip(&self.plan.steps) {
            let result = self.step(step).await;
            result.with_context(|| format!("step {number}, {:?}", step.action))?;
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        let Programs { etcd, hstore } = self.programs;
        match step.action {
            Action::Replace {
                prefers_leader,
                stop,
            } => {
                let index = self.choose(prefers_leader).await;
                self.switch(index, stop, hstore).await?;
            }
            Action::ReplaceLeaderAndLagging => {
                let lagging = self.choose(false).await;
                self.fleet.node(lagging).pause()?;
                self.clients.wait_for_progress().await?;
                let leader = self.choose_from(true, |index| index != lagging).await;
                self.switch(leader, Stop::Kill, hstore).await?;
                self.switch(lagging, Stop::Kill, hstore).await?;
            }
            Action::Revert(stop) => self.switch(self.running(hstore)[0], stop, etcd).await?,
        }
        for kill in &step.kills {
            self.kill(kill).await?;
        }
        self.settle().await
    }

    fn running(&self, program: &Path) -> Vec<usize> {
        let members = self.plan.order.iter().copied();
        members
            .filter(|index| self.fleet.node(*index).server == program)
            .collect()
    }

    fn stage(&self, index: usize) -> Stage {
        Stage::of(&self.fleet.node(index).data())
    }

    async fn choose(&self, prefers_leader: bool) -> usize {
        self.choose_from(prefers_leader, |_| true).await
    }

    /// Returns an etcd member with the preferred role, or any if none has it.
    async fn choose_from(
        &self,
        prefers_leader: bool,
        is_eligible: impl Fn(usize) -> bool,
    ) -> usize {
        let mut members = self.running(&self.programs.etcd);
        members.retain(|index| is_eligible(*index));
        for &index in &members {
            let status = self.fleet.connections[index].etcd_status().await;
            let leads = status.and_then(|status| Some(status.header?.member_id == status.leader));
            if leads == Some(prefers_leader) {
                return index;
            }
        }
        members[0]
    }

    /// Restarts a member with another binary, and the same flags and directory.
    async fn switch(&self, index: usize, stop: Stop, program: &Path) -> Result<()> {
        let mut node = self.fleet.node(index);
        match stop {
            Stop::Terminate => {
                // etcd would wait 7 s for its watch streams to end.
                let reopen = async {
                    loop {
                        sleep(CLOSE_TIME).await;
                        self.clients.reopen_watches();
                    }
                };
                tokio::select! {
                    result = node.stop_within(DEADLINE) => result?,
                    () = reopen => {}
                }
            }
            Stop::Kill => {}
            Stop::Lag(duration) => {
                node.pause()?;
                sleep(duration).await;
            }
        }
        kill_running(&mut node)?;
        start(&mut node, program)
    }

    async fn kill(&mut self, kill: &Kill) -> Result<()> {
        let mut victims = self.running(&self.programs.hstore);
        let has_reached = |index: &usize| self.stage(*index) >= kill.stage;
        let pending: Vec<_> = victims
            .iter()
            .copied()
            .filter(|index| !has_reached(index))
            .collect();
        let condition = format!("a member reaches {:?}", kill.stage);
        let is_due = async || pending.is_empty() || pending.iter().any(has_reached);
        // A sleep lasts until the timer's next millisecond.
        self.fleet
            .wait_until(&condition, DEADLINE, Duration::from_micros(1), is_due)
            .await?;
        let least_advanced = || {
            victims
                .iter()
                .copied()
                .min_by_key(|index| self.stage(*index))
        };
        let trigger = pending
            .iter()
            .copied()
            .find(has_reached)
            .or_else(least_advanced);
        victims.retain(|index| match kill.victims {
            Victims::Same => Some(*index) == trigger,
            Victims::Others => Some(*index) != trigger,
            Victims::All => true,
        });
        if !kill.delay.is_zero() {
            sleep(kill.delay).await;
        }
        for &index in &victims {
            kill_running(&mut self.fleet.node(index))?;
        }
        sleep(kill.downtime).await;
        for index in victims {
            let (stage, mut node) = (self.stage(index), self.fleet.node(index));
            self.killed_at.push(stage);
            if kill.tries_etcd && stage >= Stage::Fenced {
                check_etcd_refuses(&mut node, &self.programs.etcd).await?;
            }
            start(&mut node, &self.programs.hstore)?;
        }
        Ok(())
    }

    /// Waits for all members, or from the majority on for those that run hstore.
    async fn settle(&mut self) -> Result<()> {
        let (fleet, replaced) = (self.fleet, self.running(&self.programs.hstore));
        let has_majority = replaced.len() > fleet.nodes.len() / 2;
        for &index in if has_majority {
            &replaced
        } else {
            &self.plan.order
        } {
            let name = fleet.node(index).name();
            let serves = async || {
                (self.plan.uses_tls || is_healthy(fleet.endpoints[index]).await)
                    && self.clients.can_read(index).await
            };
            fleet
                .wait_until(
                    &format!("{name} is healthy"),
                    DEADLINE,
                    5 * POLL_INTERVAL,
                    serves,
                )
                .await?;
            self.clients
                .check_member(index)
                .await
                .context(name.clone())?;
            let stage = self.stage(index);
            let expected = if has_majority {
                Stage::Identified
            } else {
                Stage::Unchanged
            };
            ensure!(
                stage == expected,
                "{name} is {stage:?} instead of {expected:?}"
            );
            if has_majority {
                let header = eventually(DEADLINE, || async {
                    let status = fleet.connections[index].etcd_status().await;
                    status.and_then(|status| status.header).context("no status")
                });
                self.clusters.insert(header.await?.cluster_id);
                ensure!(self.clusters.len() == 1, "{name} serves a second cluster");
            }
        }
        self.clients.wait_for_progress().await
    }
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
        .any(|line| line.contains("\"fatal\"") && line.contains("proxy"));
    ensure!(
        has_exited && names_fence,
        "etcd did not refuse the directory of {}\n{log}",
        node.name()
    );
    Ok(())
}

fn kill_running(node: &mut Node) -> Result<()> {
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
