//! Restarts stopped nodes, and checks that an injected fault explains each exit and failed start.

use std::time::Duration;

use hstore_node::{Halt, Node, StartError, StopReason};
use tokio::time::{Instant, sleep};

use super::{Intent, Liveness, Operator, Repair};

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Downtime of a process that exited because of a disk fault.
const RESTART_DELAY: Duration = Duration::from_millis(700);

impl Operator {
    /// Supervises the hosts forever.
    pub async fn run(self) {
        loop {
            let hosts: Vec<usize> = self.state().hosts.keys().copied().collect();
            for index in hosts {
                if let Some(reason) = self.world.stop_reason(index) {
                    self.handle_exit(index, &reason);
                }
                if self.has_damaged_segment(index) {
                    self.forget_removed_segments(index);
                }
                self.clear_harmless_damage(index);
                if self.try_begin_start(index) {
                    tokio::spawn(self.clone().start(index));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Cleans up after a process that exited by itself.
    fn handle_exit(&self, index: usize, reason: &StopReason) {
        self.trace(&format!("stopped {index}: {reason}"));
        // Killing the process resets the disk's fault count, so read it first.
        let has_faults = self.has_faults(index);
        let halt = self.world.node(index).and_then(|node| node.halted());
        self.world.kill_now(index);
        let intent = self.intent(index);
        match reason {
            // Unless the node halted, the task that requested the stop schedules the restart.
            StopReason::Requested => {
                if let Some(halt) = halt {
                    self.handle_halt(index, &halt);
                }
            }
            StopReason::DiskFailed(_) | StopReason::DiskFull(_) if has_faults => {
                self.hold_down(index, RESTART_DELAY);
            }
            StopReason::Removed if matches!(intent, Some(Intent::Leaving | Intent::Removed)) => {
                self.set_intent(index, Intent::Removed);
            }
            StopReason::Removed if self.liveness(index) != Liveness::Alive => {
                self.rejoin_replaced(index);
            }
            StopReason::DataCorrupt(_) if self.has_damaged_segment(index) => {
                if let Some(host) = self.state().hosts.get_mut(&index) {
                    host.has_hit_segment = true;
                }
                self.hold_down(index, RESTART_DELAY);
            }
            // The next start repairs the damage.
            StopReason::DataCorrupt(_)
                if self.is_damaged(index) || self.repair(index) != Repair::NotNeeded => {}
            StopReason::DataCorrupt(_)
            | StopReason::DiskFailed(_)
            | StopReason::DiskFull(_)
            | StopReason::Internal(_)
            | StopReason::Removed => {
                self.record_failure(format!(
                    "no_unexpected_exit: node {} stopped: {reason}",
                    self.world.id(index)
                ));
                self.hold_down(index, RESTART_DELAY);
            }
        }
    }

    /// Checks that a node had a reason to stop itself, and that the cluster can spare it.
    fn handle_halt(&self, index: usize, halt: &Halt) {
        let id = self.world.id(index);
        self.trace(&format!("halted {index}: {halt}"));
        self.hold_down(index, RESTART_DELAY);
        match halt {
            Halt::Replaced(_) if self.is_damaged(index) => {}
            Halt::Replaced(_) if self.state().hosts[&index].has_hit_segment => {
                self.state().lost_disk.get_or_insert(index);
                self.mark_damaged(index);
            }
            Halt::Replaced(_) if self.repair(index) != Repair::NotNeeded => {
                self.record_failure(format!(
                    "repair_in_place: node {id} gave up its ID for damage that it could repair"
                ));
            }
            Halt::Replaced(_) => self.record_failure(format!(
                "follower_durability: node {id} lost acknowledged entries on an undamaged disk"
            )),
            Halt::Rebuilding if self.repair(index) == Repair::Pending => {
                self.set_repair(index, Repair::Rebuilding);
                let hosts = 0..self.world.host_count();
                let down = hosts
                    .clone()
                    .filter(|it| self.repair(*it) == Repair::Rebuilding);
                let down: Vec<usize> = down.collect();
                if hosts.len() - down.len() <= hosts.len() / 2 {
                    self.record_failure(format!(
                        "repair_availability: hosts {down:?} are down for a rebuild at once"
                    ));
                }
            }
            _ => self.record_failure(format!("no_unexpected_exit: node {id} halted: {halt}")),
        }
    }

    /// Returns whether an injected fault has failed a disk operation since the host's last process
    /// exited.
    fn has_faults(&self, index: usize) -> bool {
        self.world.disk(index).faults() > 0
    }

    fn try_begin_start(&self, index: usize) -> bool {
        let down = self.world.node(index).is_none();
        let mut state = self.state();
        let Some(host) = state.hosts.get_mut(&index) else {
            return false;
        };
        let should_run = matches!(host.intent, Intent::Member | Intent::Leaving);
        let start = should_run && down && !host.starting && Instant::now() >= host.down_until;
        host.starting |= start;
        start
    }

    async fn start(self, index: usize) {
        let started = self.world.try_start(index).await;
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.starting = false;
        }
        let result = started.as_ref().map(|_node| ());
        self.trace(&format!("start {index}: {result:?}"));
        if self.repair(index) == Repair::Rebuilding {
            self.set_repair(index, Repair::Pending);
            if let Some(error) = started.as_ref().ok().and_then(Node::pending_replacement) {
                self.record_failure(format!(
                    "repair_source: host {index} stopped for a rebuild from damaged files: {error}"
                ));
            }
        }
        match started {
            Ok(_node) => self.handle_started(index),
            Err(error) => {
                if !self.handle_failed_start(index, &error) {
                    self.hold_down(index, Duration::from_secs(5));
                }
            }
        }
    }

    /// Returns whether an injected fault explains a failed start, and records a failure if not.
    pub(super) fn handle_failed_start(&self, index: usize, error: &StartError) -> bool {
        match error {
            StartError::Disk(_) | StartError::DiskFull(_) if self.has_faults(index) => {
                self.hold_down(index, RESTART_DELAY);
            }
            StartError::Internal(reason) if reason.contains("power") => {}
            _ if self.world.disk(index).is_offline() => {}
            _ => {
                let id = self.world.id(index);
                self.record_failure(format!(
                    "no_failed_start: node {id} failed to start: {error}"
                ));
                return false;
            }
        }
        true
    }

    /// Adopts the new ID of a node that replaced itself.
    fn handle_started(&self, index: usize) {
        if self
            .world
            .node(index)
            .is_some_and(|node| node.status().node != self.world.id(index))
        {
            self.world.reload_identity(index);
            self.record_id(index);
        }
        self.clear_harmless_damage(index);
    }
}
