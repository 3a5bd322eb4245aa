//! A simulated operator that restarts stopped nodes, and completes joins and removals. It never
//! helps a damaged node, which must heal by itself.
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

mod dead_voters;
mod membership;
mod roles;
mod supervision;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_core::id::{Incarnation, NodeId};
use hstore_storage::disk::Disk as _;
use tokio::time::Instant;

use self::dead_voters::Liveness;
pub(crate) use self::dead_voters::REPLACE_VOTER_AFTER;
use crate::invariants::snapshot::verify_newest;
use crate::world::{World, data_dir};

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
    /// The disk was damaged, so the node may replace itself.
    damaged: bool,
    /// Startup reads no values, so this damage can stop the node for as long as the files exist.
    damaged_segments: Vec<PathBuf>,
    /// Whether one of them has kept the node from applying an entry.
    has_hit_segment: bool,
    repair: Repair,
    liveness: Liveness,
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
            liveness: Liveness::Alive,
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
        let members = self.members();
        let leaving = self.with_intent(Intent::Leaving);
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
            Intent::Member => host.liveness != Liveness::Replaced && self.is_healed(*index),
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

    fn is_damaged(&self, index: usize) -> bool {
        self.state()
            .hosts
            .get(&index)
            .is_some_and(|host| host.damaged)
    }

    /// Returns whether the host's node runs, and is not in the middle of replacing itself.
    fn is_healed(&self, index: usize) -> bool {
        // A failed write can leave the directory without this file, which the node ignores.
        let is_replacing = self
            .world
            .disk(index)
            .exists(&data_dir().join("replacement/identity"));
        let node = self.world.node(index);
        node.is_some_and(|it| it.pending_replacement().is_none()) && !is_replacing.unwrap_or(true)
    }

    /// The damage of a healed node is gone, unless a scrub or a read may still find it.
    fn clear_harmless_damage(&self, index: usize) {
        let is_member = self.intent(index) == Some(Intent::Member);
        if self.is_damaged(index)
            && !self.has_damaged_segment(index)
            && is_member
            && self.is_healed(index)
            && self.repair(index) == Repair::NotNeeded
            && verify_newest(&self.world.disk(index).synced_copy()).is_ok()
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

    fn record_id(&self, index: usize) {
        let id = self.world.id(index);
        let incarnation = self.world.member(index).incarnation;
        let known = self.state().ids.insert(id, incarnation);
        if known.is_some_and(|known| known != incarnation) {
            self.record_failure(format!(
                "unique_node_id: ID {id} was assigned to two data directories"
            ));
        }
    }
}
