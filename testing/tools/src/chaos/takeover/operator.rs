//! Carries out the steps of a plan, and checks after each that the majority serves clients.
//!
//! Invariant: a process that exits on its own fails the round.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, POLL_INTERVAL, eventually};
use hstore_links::LinkFault;
use tokio::time::sleep;

use super::clients::Clients;
use super::member::{abort, check_etcd_refuses, kill_running, start};
use super::plan::{Action, Fault, Kill, Plan, Stage, Step, Stop, Victims};
use super::removed::RemovedMember;
use super::{DEADLINE, Programs, divergence, is_healthy};

/// etcd closes its listeners within this time after SIGTERM.
const CLOSE_TIME: Duration = Duration::from_millis(200);
/// Gives members that must not fence the time for several probes.
const HOLD: Duration = Duration::from_millis(1_500);

/// An injected fault, for the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Killed(Stage),
    Aborted(Stage),
    AbortRefused(Stage),
    Injected(Fault),
    /// The fault kept a majority that runs hstore from fencing.
    Blocked(Fault),
    HalfReplaced,
}

pub(super) struct Operator<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) programs: &'a Programs,
    pub(super) plan: &'a Plan,
    pub(super) clients: &'a Clients,
    pub(super) removed: Option<&'a RemovedMember>,
    pub(super) events: &'a mut Vec<Event>,
    /// The member that is diverged or has a one-way link.
    pub(super) faulty: Option<(usize, Fault)>,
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
        if let Some((index, Fault::Diverged)) = self.faulty {
            self.wait_for_log(&[index], "differed from the cluster's")
                .await?;
        }
        if let Some(removed) = self.removed {
            removed.check_refused().await?;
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
            Action::ReplaceFaulty => self.replace_faulty().await?,
            Action::Heal => {
                self.faulty = None;
                self.fleet.proxy.links().clear_rules();
            }
            Action::RepairAndRevert => {
                let (faulty, _) = self.faulty.take().context("no member is diverged")?;
                self.stop(faulty, Stop::Terminate).await?;
                divergence::toggle(&self.fleet.node(faulty).data())?;
                for index in self.running(hstore) {
                    self.switch(index, Stop::Kill, etcd).await?;
                }
            }
            Action::StartRemoved => {
                let removed = self.removed.context("no member was removed")?;
                start(&mut *removed.node.lock().await, hstore)?;
                self.events.extend(self.plan.fault.map(Event::Injected));
            }
        }
        for kill in &step.kills {
            self.kill(kill).await?;
        }
        self.settle().await
    }

    async fn replace_faulty(&mut self) -> Result<()> {
        let fault = self.plan.fault.context("the plan has no fault")?;
        let index = self.running(&self.programs.etcd)[0];
        // A clean stop commits the marker to the database.
        self.stop(index, Stop::Terminate).await?;
        let mut node = self.fleet.node(index);
        if fault == Fault::Diverged {
            divergence::toggle(&node.data())?;
        } else {
            // Only this member's connections have an origin, so no rule matches a response.
            let others = (1..=self.fleet.nodes.len() as u32).filter(|to| *to != node.number());
            let links = match fault {
                Fault::NoIncoming => vec![(0, node.number())],
                _ => others.map(|to| (node.number(), to)).collect(),
            };
            node.show_origin(&self.fleet.proxy);
            self.fleet.proxy.links().add_rule(links, LinkFault::Cut);
        }
        self.faulty = Some((index, fault));
        self.events.push(Event::Injected(fault));
        start(&mut node, &self.programs.hstore)
    }

    fn is_cut(&self, index: usize) -> bool {
        self.faulty
            .is_some_and(|(faulty, fault)| faulty == index && fault != Fault::Diverged)
    }

    fn is_majority(&self, members: usize) -> bool {
        members > self.fleet.nodes.len() / 2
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
        self.stop(index, stop).await?;
        start(&mut self.fleet.node(index), program)
    }

    async fn stop(&self, index: usize, stop: Stop) -> Result<()> {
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
        kill_running(&mut node)
    }

    async fn kill(&mut self, kill: &Kill) -> Result<()> {
        let mut victims = self.running(&self.programs.hstore);
        let has_reached = |index: &usize| self.stage(*index) >= kill.stage;
        let pending: Vec<_> = victims
            .iter()
            .copied()
            .filter(|index| !has_reached(index) && !self.is_cut(*index))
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
        self.restart(&victims, kill.tries_etcd).await
    }

    /// Restarts killed members. Afterwards, as many members run hstore as before.
    async fn restart(&mut self, victims: &[usize], tries_etcd: bool) -> Result<()> {
        let Programs { etcd, hstore } = self.programs;
        let mut aborted = 0;
        for &index in victims {
            let stage = self.stage(index);
            let mut node = self.fleet.node(index);
            self.events.push(Event::Killed(stage));
            if tries_etcd && stage >= Stage::Fenced {
                check_etcd_refuses(&mut node, etcd).await?;
            }
            let mut program = hstore;
            if self.plan.fault == Some(Fault::Abort) {
                if abort(&node, hstore).await? {
                    program = etcd;
                    aborted += 1;
                    self.events.push(Event::Aborted(stage));
                } else {
                    self.events.push(Event::AbortRefused(stage));
                }
            }
            start(&mut node, program)?;
        }
        if aborted == 0 {
            return Ok(());
        }
        let members = self.running(etcd);
        if self.is_majority(members.len()) {
            // The members that remain fenced lack these writes.
            for &index in &members {
                self.clients
                    .check_member(index)
                    .await
                    .context("after the abort")?;
            }
        } else {
            sleep(HOLD).await;
        }
        for &index in &members[..aborted] {
            self.switch(index, Stop::Kill, hstore).await?;
        }
        Ok(())
    }

    async fn settle(&mut self) -> Result<()> {
        let replaced = self.running(&self.programs.hstore);
        if self.is_majority(replaced.len() - usize::from(self.faulty.is_some())) {
            self.check_serving(replaced, Stage::Identified).await
        } else if self.is_majority(self.fleet.nodes.len() - replaced.len()) {
            let members = self.plan.order.clone();
            self.check_serving(members, Stage::Unchanged).await
        } else {
            self.check_waiting(&replaced).await
        }
    }

    /// Checks that no directory changes while neither system has a quorum.
    async fn check_waiting(&mut self, replaced: &[usize]) -> Result<()> {
        match self.faulty {
            Some((_, fault)) if self.is_majority(replaced.len()) => {
                let cause = match fault {
                    Fault::Diverged => "disagree about etcd's data",
                    _ => "cannot connect to",
                };
                self.wait_for_log(replaced, cause).await?;
                self.events.push(Event::Blocked(fault));
            }
            _ => self.events.push(Event::HalfReplaced),
        }
        sleep(HOLD).await;
        replaced
            .iter()
            .try_for_each(|index| self.check_stage(*index, Stage::Unchanged))
    }

    async fn wait_for_log(&self, members: &[usize], text: &str) -> Result<()> {
        let has_logged = |index: &usize| {
            fs::read_to_string(self.fleet.node(*index).log()).is_ok_and(|log| log.contains(text))
        };
        let condition = format!("a member logs {text:?}");
        let check = async || members.iter().any(has_logged);
        self.fleet
            .wait_until(&condition, DEADLINE, 5 * POLL_INTERVAL, check)
            .await
    }

    fn check_stage(&self, index: usize, expected: Stage) -> Result<()> {
        let stage = self.stage(index);
        let name = self.fleet.node(index).name();
        ensure!(
            stage == expected,
            "{name} is {stage:?} instead of {expected:?}"
        );
        Ok(())
    }

    async fn check_serving(&mut self, mut members: Vec<usize>, expected: Stage) -> Result<()> {
        let fleet = self.fleet;
        members.retain(|index| !self.is_cut(*index));
        for index in members {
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
            self.check_stage(index, expected)?;
            if expected == Stage::Identified {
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
