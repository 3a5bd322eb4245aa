//! A simulated operator that restarts stopped nodes, completes joins and removals, and replaces
//! members with damaged disks.
//!
//! Invariants:
//! 1. At most one member's disk is lost or damaged at a time, and only with three or more voters. A
//!    correct cluster is not required to survive more.
//! 2. No two data directories ever share a node ID.
//! 3. An exit or failed start that no injected fault explains fails the run. That includes a node
//!    that replaces itself, because it does so only after losing data.
//! 4. Restarts for a repair leave a majority running, and succeed.
//! 5. A member that starts with a damaged segment keeps its ID, unless the others have compacted
//!    the records that it needs. Such damage may affect several members, in different revisions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId, Revision};
use hstore_node::{Halt, Node, NodeError, StartError, StopReason};
use hstore_storage::disk::Disk as _;
use tokio::time::{Instant, sleep};

use crate::world::World;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Downtime of a process that exited because of a disk fault.
const RESTART_DELAY: Duration = Duration::from_millis(700);

/// Timeout for one step of a join or removal.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The desired state of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intent {
    /// A running member.
    Member,
    Joining,
    Leaving,
    /// Removed from the cluster and stopped.
    Removed,
}

struct HostState {
    intent: Intent,
    down_until: Instant,
    starting: bool,
    /// The disk was damaged, so the node may fail to start.
    damaged: bool,
    /// Startup reads no values, so this damage can stop the node for as long as the files exist.
    damaged_segments: Vec<PathBuf>,
    /// Whether one of them has stopped the node, so that its next start knows of the damage.
    has_hit_segment: bool,
    repair: Repair,
}

/// The progress of a host's self-repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    NotNeeded,
    /// The host was damaged while it ran, and no scrub has found it intact since.
    Pending,
    /// Like `Pending`, and the node has stopped in order to rebuild its store.
    Rebuilding,
}

#[derive(Default)]
struct State {
    hosts: BTreeMap<usize, HostState>,
    /// The host whose disk is lost or damaged.
    lost_disk: Option<usize>,
    /// The host that is, or is about to become, a learner.
    demoted: Option<usize>,
    ids: BTreeMap<NodeId, Incarnation>,
    failures: Vec<String>,
    healing: bool,
}

/// The simulated operator. Clones share state.
#[derive(Clone)]
pub struct Operator {
    world: World,
    state: Arc<Mutex<State>>,
}

impl Operator {
    /// Creates an operator that manages no hosts yet.
    pub fn new(world: World) -> Operator {
        Operator {
            world,
            state: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts managing a host that is already a member.
    pub fn adopt(&self, index: usize) {
        self.record_id(index);
        self.register(index, Intent::Member);
    }

    fn register(&self, index: usize, intent: Intent) {
        let host = HostState {
            intent,
            down_until: Instant::now(),
            starting: false,
            damaged: false,
            damaged_segments: Vec::new(),
            has_hit_segment: false,
            repair: Repair::NotNeeded,
        };
        self.state().hosts.insert(index, host);
    }

    /// Returns the indexes of the hosts that are members.
    pub fn members(&self) -> Vec<usize> {
        self.with_intent(Intent::Member)
    }

    fn with_intent(&self, intent: Intent) -> Vec<usize> {
        let state = self.state();
        let hosts = state.hosts.iter();
        hosts
            .filter(|(_index, host)| host.intent == intent)
            .map(|(index, _host)| *index)
            .collect()
    }

    fn intent(&self, index: usize) -> Option<Intent> {
        self.state().hosts.get(&index).map(|host| host.intent)
    }

    fn set_intent(&self, index: usize, intent: Intent) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.intent = intent;
        }
    }

    /// Prevents a host from being restarted for `duration`.
    pub fn hold_down(&self, index: usize, duration: Duration) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.down_until = Instant::now() + duration;
        }
    }

    /// Returns whether the cluster may lose this member's vote now.
    fn can_spare(&self, index: usize) -> bool {
        let (members, leaving) = (self.members(), self.with_intent(Intent::Leaving));
        let state = self.state();
        let is_degraded =
            state.lost_disk.is_some() || state.demoted.is_some() || !leaving.is_empty();
        members.len() >= 3 && members.contains(&index) && !is_degraded && !state.healing
    }

    fn trace(&self, message: &str) {
        self.world.trace.record(message);
    }

    /// Returns whether the host's disk may be lost now. If so, no other disk may be lost until this
    /// one is replaced.
    pub fn try_reserve_disk_loss(&self, index: usize) -> bool {
        if !self.can_spare(index) {
            return false;
        }
        self.state().lost_disk = Some(index);
        true
    }

    /// Returns whether the host may be demoted now. If so, blocks disk losses, removals and other
    /// demotions until it is promoted, because two remaining voters would not survive them.
    pub fn try_reserve_demotion(&self, index: usize) -> bool {
        if !self.can_spare(index) {
            return false;
        }
        self.state().demoted = Some(index);
        true
    }

    /// Records that the demoted host is a voter again.
    pub fn release_demotion(&self) {
        self.state().demoted = None;
    }

    /// Records that the disk reserved with [`Self::try_reserve_disk_loss`] is now damaged.
    pub fn mark_damaged(&self, index: usize) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.damaged = true;
        }
    }

    /// Records that a data segment was damaged.
    pub(crate) fn mark_segment_damaged(&self, index: usize, path: &Path) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.damaged_segments.push(path.to_owned());
            host.has_hit_segment = false;
        }
    }

    /// Returns whether a segment that was damaged is still on the host's disk.
    pub(crate) fn has_damaged_segment(&self, index: usize) -> bool {
        let state = self.state();
        let host = state.hosts.get(&index);
        host.is_some_and(|host| !host.damaged_segments.is_empty())
    }

    /// Forgets the damaged segments that a repair or a rewrite has removed.
    fn forget_removed_segments(&self, index: usize) {
        let disk = self.world.disk(index);
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.damaged_segments
                .retain(|path| disk.exists(path).unwrap_or(true));
        }
        if self.world.node(index).is_some() {
            self.clear_harmless_damage(index);
        }
    }

    /// Releases the reservation of a disk that turned out to be undamaged.
    pub fn release_disk_loss(&self, index: usize) {
        let mut state = self.state();
        if state.lost_disk == Some(index) {
            state.lost_disk = None;
        }
    }

    /// Records that a running host was damaged, so that it may stop or restart itself.
    pub(crate) fn begin_repair(&self, index: usize) {
        self.set_repair(index, Repair::Pending);
    }

    /// Records that a scrub has found the host intact.
    pub(crate) fn end_repair(&self, index: usize) {
        self.set_repair(index, Repair::NotNeeded);
        self.clear_damage(index);
    }

    fn repair(&self, index: usize) -> Repair {
        let state = self.state();
        let host = state.hosts.get(&index);
        host.map_or(Repair::NotNeeded, |host| host.repair)
    }

    fn set_repair(&self, index: usize, repair: Repair) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.repair = repair;
        }
    }

    /// Returns the host whose disk is currently lost or damaged.
    pub fn lost_disk(&self) -> Option<usize> {
        self.state().lost_disk
    }

    /// Starts joining a host to the cluster.
    pub fn join(&self, index: usize) {
        if self.intent(index).is_none() {
            self.register(index, Intent::Joining);
        }
        self.set_intent(index, Intent::Joining);
        tokio::spawn(self.clone().drive_join(index));
    }

    /// Starts removing a member. Returns `false` if that is not allowed now.
    pub fn leave(&self, index: usize) -> bool {
        if !self.can_spare(index) {
            return false;
        }
        self.set_intent(index, Intent::Leaving);
        tokio::spawn(self.clone().drive_leave(index));
        true
    }

    /// Lets all hosts restart immediately and blocks further disk losses, demotions and removals.
    pub fn heal(&self) {
        let now = Instant::now();
        let mut state = self.state();
        state.healing = true;
        for host in state.hosts.values_mut() {
            host.down_until = now;
        }
    }

    /// Returns whether every host is in its desired state.
    pub fn is_settled(&self) -> bool {
        let state = self.state();
        state.hosts.iter().all(|(index, host)| match host.intent {
            Intent::Member => self.world.node(*index).is_some(),
            Intent::Removed => self.world.node(*index).is_none(),
            Intent::Joining | Intent::Leaving => false,
        })
    }

    /// Describes the state of each host, to diagnose a cluster that does not settle.
    pub fn describe_hosts(&self) -> Vec<String> {
        let state = self.state();
        let hosts = state.hosts.iter();
        hosts
            .map(|(index, host)| {
                let running = self.world.node(*index).is_some();
                format!("{index}: {:?}, running {running}", host.intent)
            })
            .collect()
    }

    /// Returns the failures that no injected fault explains.
    pub fn failures(&self) -> Vec<String> {
        self.state().failures.clone()
    }

    fn record_failure(&self, message: String) {
        self.trace(&format!("failure: {message}"));
        self.state().failures.push(message);
    }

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
        let node = self.world.node(index);
        let halt = node.as_ref().and_then(Node::halted);
        let compacted = node.map(|node| node.status().store.compacted);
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
            StopReason::DataCorrupt(_) if self.has_damaged_segment(index) => {
                // A disk fault may have kept the node from recording the damage.
                if has_faults {
                    self.hold_down(index, RESTART_DELAY);
                } else {
                    self.handle_damaged_read(index, compacted);
                }
            }
            StopReason::DataCorrupt(_) if self.is_damaged(index) => self.replace(index),
            // A request read the damaged store first. The restart rebuilds it.
            StopReason::DataCorrupt(_) if self.repair(index) != Repair::NotNeeded => {}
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

    /// Restarts a node that read a damaged segment, so that it repairs that. If this has not helped
    /// and the others have compacted further than it has, its records may be gone.
    fn handle_damaged_read(&self, index: usize, compacted: Option<Revision>) {
        let mut state = self.state();
        let host = state.hosts.get_mut(&index);
        let is_repeated = host.is_some_and(|it| std::mem::replace(&mut it.has_hit_segment, true));
        drop(state);
        let is_ahead = |node: &Node| Some(node.status().store.compacted) > compacted;
        if is_repeated
            && self.world.running().iter().any(is_ahead)
            && (self.is_damaged(index) || self.lost_disk().is_none())
        {
            self.state().lost_disk = Some(index);
            self.replace(index);
        } else {
            self.hold_down(index, RESTART_DELAY);
        }
    }

    /// Checks that a node had a reason to stop itself, and that the cluster can spare it.
    fn handle_halt(&self, index: usize, halt: &Halt) {
        let id = self.world.id(index);
        self.trace(&format!("halted {index}: {halt}"));
        self.hold_down(index, RESTART_DELAY);
        match halt {
            Halt::Replaced(_) if self.is_damaged(index) => {}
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

    fn is_damaged(&self, index: usize) -> bool {
        self.state()
            .hosts
            .get(&index)
            .is_some_and(|host| host.damaged)
    }

    /// Wipes a damaged disk and rejoins the host under a new ID.
    fn replace(&self, index: usize) {
        self.trace(&format!("replace {index}"));
        self.world.wipe(index);
        self.join(index);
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
            if let Err(error @ StartError::Corrupt(_)) = &started {
                self.record_failure(format!(
                    "repair_source: host {index} stopped for a rebuild from damaged files: {error}"
                ));
            }
        }
        match started {
            Ok(_node) => self.handle_started(index),
            Err(StartError::Corrupt(_)) if self.is_damaged(index) => self.replace(index),
            Err(error) => {
                if !self.handle_failed_start(index, &error) {
                    self.hold_down(index, Duration::from_secs(5));
                }
            }
        }
    }

    /// Returns whether an injected fault explains a failed start, and records a failure if not.
    fn handle_failed_start(&self, index: usize, error: &StartError) -> bool {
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

    /// The damage of a running node was harmless, unless a scrub or a read may still find it.
    fn clear_harmless_damage(&self, index: usize) {
        let is_member = self.intent(index) == Some(Intent::Member);
        if self.is_damaged(index)
            && !self.has_damaged_segment(index)
            && is_member
            && self.repair(index) == Repair::NotNeeded
        {
            self.clear_damage(index);
        }
    }

    fn clear_damage(&self, index: usize) {
        if let Some(host) = self.state().hosts.get_mut(&index) {
            host.damaged = false;
        }
        self.release_disk_loss(index);
    }

    /// Picks a running member to send a membership change to.
    fn pick_member(&self, excluded: usize, attempt: usize) -> Option<Node> {
        let members = self.members();
        let nodes: Vec<Node> = members
            .into_iter()
            .filter(|index| *index != excluded)
            .filter_map(|index| self.world.node(index))
            .collect();
        nodes.get(attempt % nodes.len().max(1)).cloned()
    }

    fn record_id(&self, index: usize) {
        let (id, incarnation) = (self.world.id(index), self.world.member(index).incarnation);
        let known = self.state().ids.insert(id, incarnation);
        if known.is_some_and(|known| known != incarnation) {
            self.record_failure(format!(
                "unique_node_id: ID {id} was assigned to two data directories"
            ));
        }
    }

    async fn drive_join(self, index: usize) {
        let mut attempt = 0;
        while self.intent(index) == Some(Intent::Joining) {
            sleep(RETRY_DELAY).await;
            attempt += 1;
            let down = {
                let state = self.state();
                let host = state.hosts.get(&index);
                host.is_some_and(|host| Instant::now() < host.down_until)
            };
            if down {
                continue;
            }
            if let Err(reason) = self.join_once(index, attempt).await {
                self.trace(&format!("join {index}: {reason}"));
            }
        }
    }

    async fn join_once(&self, index: usize, attempt: usize) -> Result<(), NodeError> {
        let deadline = || Instant::now() + STEP_TIMEOUT;
        let peer = self
            .pick_member(index, attempt)
            .ok_or(NodeError::NoQuorum)?;
        // A node that has its ID must start without contacting the cluster, which may need its vote
        // for a quorum.
        if !self.world.has_id(index) {
            self.world.allocate(index, &peer, deadline()).await?;
            self.record_id(index);
        }
        if self.world.node(index).is_none()
            && let Err(error) = self.world.try_start(index).await
        {
            self.handle_failed_start(index, &error);
            return Err(NodeError::ShuttingDown);
        }
        self.world.add_member(index, &peer, deadline()).await?;
        self.set_intent(index, Intent::Member);
        self.clear_damage(index);
        Ok(())
    }

    async fn drive_leave(self, index: usize) {
        let id = self.world.id(index);
        let mut attempt = 0;
        while self.intent(index) == Some(Intent::Leaving) {
            attempt += 1;
            if let Some(peer) = self.pick_member(index, attempt) {
                let deadline = Instant::now() + STEP_TIMEOUT;
                let removed = peer.remove_member(id, deadline).await;
                self.trace(&format!("remove {index}: {removed:?}"));
                if removed
                    .err()
                    .is_none_or(|error| error.code() == ErrorCode::NodeNotFound)
                {
                    self.set_intent(index, Intent::Removed);
                    break;
                }
            }
            sleep(RETRY_DELAY).await;
        }
        // Give the node time to learn of its removal, then kill it.
        sleep(Duration::from_secs(2)).await;
        if self.intent(index) == Some(Intent::Removed) {
            self.world.kill_now(index);
        }
    }
}
