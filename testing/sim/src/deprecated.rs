//! Deprecated aliases for names that were exported by an earlier release.
//!
//! A module `in_x` is re-exported by the module `x`.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use std::sync::{Arc, MutexGuard};

use hstore_check::permissions::AuthResult;
use hstore_core::auth::Principal;
use hstore_core::command::RequestId;
use hstore_core::id::Revision;
use hstore_core::settings::ChangeSettings;
use hstore_node::{Executors, Node, NodeConfig, StopReason};
use rand::rngs::StdRng;
use tokio::sync::watch;

use crate::invariants::{ClusterSample, InvariantChecker, LogCache};
use crate::ledger::{ChangeResult, CommittedLog, Ledger, LedgerRecords};
use crate::nemesis::{FaultEvent, Kind, ScheduleSpec, Tally};
use crate::net::{Net, Rule};
use crate::observer::Observer;
use crate::operator::Operator;
use crate::plan::Plan;
use crate::trace::Trace;
use crate::workload::Clients;
use crate::world::{DiskLatency, SimClock, World};

#[deprecated(note = "renamed to `operator`")]
pub mod steward {

    pub use crate::operator::*;

    #[deprecated(note = "renamed to `Operator`")]
    pub type Steward = crate::operator::Operator;
}

#[deprecated(note = "renamed to `impostor`")]
pub mod stranger {

    use hstore_node::Node;

    pub use crate::impostor::*;

    #[deprecated(note = "renamed to `probe`")]
    pub fn knock(node: &Node) -> Option<String> {
        crate::impostor::probe(node)
    }
}

pub(crate) mod in_invariants {

    #[deprecated(note = "renamed to `DiskSample`")]
    pub type Kept = crate::invariants::DiskSample;

    #[deprecated(note = "renamed to `DurableLog`")]
    pub type Logbook = crate::invariants::DurableLog;

    #[deprecated(note = "renamed to `LogCache`")]
    pub use crate::invariants::LogCache as Logs;

    #[deprecated(note = "renamed to `NodeSample`")]
    pub type Seen = crate::invariants::NodeSample;

    #[deprecated(note = "renamed to `ClusterSample`")]
    pub type Sight = crate::invariants::ClusterSample;

    #[deprecated(note = "`InvariantChecker` checks the simulator's invariants")]
    pub trait Invariant: Send {
        fn name(&self) -> &'static str;
        fn look(&mut self, sample: &crate::invariants::ClusterSample) -> Result<(), String>;
    }

    #[allow(deprecated, reason = "both names were released")]
    pub use self::Invariant as Law;

    #[deprecated(note = "renamed to `InvariantChecker`")]
    pub type Court = crate::invariants::InvariantChecker;
}

pub(crate) mod in_ledger {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use hstore_node::Node;

    use crate::ledger::{CommittedLog, LedgerRecords, Verdict};

    #[deprecated(note = "renamed to `AuthResult`")]
    pub type Told = crate::ledger::AuthResult;

    #[deprecated(note = "renamed to `check`")]
    pub fn judge(
        records: &LedgerRecords,
        log: &CommittedLog,
        written: &BTreeSet<Bytes>,
        nodes: &[Node],
    ) -> Verdict {
        crate::ledger::check(records, log, written, nodes)
    }

    #[deprecated(note = "renamed to `ChangeResult`")]
    pub type Answer = crate::ledger::ChangeResult;

    #[deprecated(note = "renamed to `SettingsRead`")]
    pub type Read = crate::ledger::SettingsRead;

    #[deprecated(note = "renamed to `ChangeRecord`")]
    pub type Tuned = crate::ledger::ChangeRecord;

    #[deprecated(note = "renamed to `CommittedLog`")]
    pub type Tape = crate::ledger::CommittedLog;

    #[deprecated(note = "renamed to `ProposalRecord`")]
    pub type Asked = crate::ledger::ProposalRecord;

    #[deprecated(note = "renamed to `AccessRecord`")]
    pub type Looked = crate::ledger::AccessRecord;

    #[deprecated(note = "renamed to `WatchRecord`")]
    pub type Heard = crate::ledger::WatchRecord;

    #[deprecated(note = "renamed to `LedgerRecords`")]
    pub type Notes = crate::ledger::LedgerRecords;
}

pub(crate) mod in_nemesis {

    use crate::nemesis::FaultEvent;

    #[deprecated(note = "renamed to `ScheduleSpec`")]
    pub type Storm = crate::nemesis::ScheduleSpec;

    #[deprecated(note = "renamed to `FaultEvent`")]
    pub type Strike = crate::nemesis::FaultEvent;

    #[deprecated(note = "renamed to `Target`")]
    pub use crate::nemesis::Target as Whom;

    #[deprecated(note = "renamed to `from_text`")]
    pub fn of_text(text: &str) -> Result<Vec<FaultEvent>, serde_json::Error> {
        crate::nemesis::from_text(text)
    }
}

pub(crate) mod in_workload {

    #[deprecated(note = "renamed to `WatchMix`")]
    pub type Watching = crate::workload::WatchMix;
}

pub(crate) mod in_world {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::Bytes;
    use hstore_node::{Node, StopReason};

    #[deprecated(note = "renamed to `SimClock`")]
    pub type Wall = crate::world::SimClock;

    #[deprecated(note = "renamed to `DiskLatency`")]
    pub type Weather = crate::world::DiskLatency;

    #[deprecated(note = "renamed to `TIMEOUT`")]
    pub const PATIENCE: Duration = crate::world::TIMEOUT;

    #[deprecated(note = "renamed to `wait_stopped`")]
    pub async fn ended(node: &Node) -> StopReason {
        crate::world::wait_stopped(node).await
    }

    #[deprecated(note = "renamed to `read_all`")]
    pub async fn everything(node: &Node) -> BTreeMap<Bytes, Bytes> {
        crate::world::read_all(node).await
    }
}

impl ClusterSample {
    #[deprecated(note = "renamed to `capture`")]
    pub fn of(world: &World, lost: Option<usize>, logs: Option<&mut LogCache>) -> ClusterSample {
        Self::capture(world, lost, logs)
    }
}

impl InvariantChecker {
    #[deprecated(note = "renamed to `check`")]
    pub fn look(&mut self, sample: &ClusterSample) -> Vec<String> {
        self.check(sample)
    }

    #[deprecated(note = "renamed to `record`")]
    pub fn hear(&mut self, violation: String) {
        self.record(violation);
    }

    #[deprecated(note = "renamed to `violations`")]
    pub fn broken(&self) -> &[String] {
        self.violations()
    }

    #[deprecated(note = "renamed to `check_count`")]
    pub fn looks(&self) -> u64 {
        self.check_count()
    }
}

impl CommittedLog {
    #[deprecated(note = "renamed to `observe`")]
    pub fn take(&mut self, sample: &ClusterSample) {
        self.observe(sample);
    }
}

impl Ledger {
    #[deprecated(note = "renamed to `begin_change`")]
    pub fn tune(
        &self,
        command: ChangeSettings,
        request: Option<RequestId>,
        is_unique: bool,
    ) -> usize {
        self.begin_change(command, request, is_unique)
    }

    #[deprecated(note = "renamed to `finish_change`")]
    pub fn tuned(&self, index: usize, result: ChangeResult) {
        self.finish_change(index, result);
    }

    #[deprecated(note = "renamed to `records`")]
    pub fn notes(&self) -> MutexGuard<'_, LedgerRecords> {
        self.records()
    }

    #[deprecated(note = "renamed to `begin_proposal`")]
    pub fn ask(&self, request: RequestId, principal: Principal) -> usize {
        self.begin_proposal(request, principal)
    }

    #[deprecated(note = "renamed to `finish_proposal`")]
    pub fn told(&self, index: usize, result: AuthResult) {
        self.finish_proposal(index, result);
    }
}

impl ScheduleSpec {
    #[deprecated(note = "renamed to `generate`")]
    pub fn draw(&self, rng: &mut StdRng) -> Vec<FaultEvent> {
        self.generate(rng)
    }
}

impl Tally {
    #[deprecated(note = "renamed to `record`")]
    pub fn struck(&self, kind: Kind) {
        self.record(kind);
    }
}

impl Net {
    #[deprecated(note = "renamed to `cut_power`")]
    pub fn go_dark(&self, address: &str) {
        self.cut_power(address);
    }

    #[deprecated(note = "renamed to `add_rule`")]
    pub fn impose(&self, rule: Rule) -> u64 {
        self.add_rule(rule)
    }

    #[deprecated(note = "renamed to `remove_rule`")]
    pub fn lift(&self, id: u64) -> u64 {
        self.remove_rule(id)
    }

    #[deprecated(note = "renamed to `blackhole`")]
    pub fn deaden(&self, address: &str) -> u64 {
        self.blackhole(address)
    }
}

impl Observer {
    #[deprecated(note = "renamed to `committed_log`")]
    pub fn tape(&self) -> Option<CommittedLog> {
        self.committed_log()
    }

    #[deprecated(note = "renamed to `violations`")]
    pub fn broken(&self) -> Vec<String> {
        self.violations()
    }

    #[deprecated(note = "renamed to `check_count`")]
    pub fn looks(&self) -> u64 {
        self.check_count()
    }

    #[deprecated(note = "renamed to `check`")]
    pub fn look(&self, check_disks: bool) {
        self.check(check_disks);
    }
}

impl Plan {
    #[deprecated(note = "renamed to `checks_log`")]
    pub fn judges_the_log(&self) -> bool {
        self.checks_log()
    }
}

impl Operator {
    #[deprecated(note = "renamed to `try_reserve_disk_loss`")]
    pub fn may_lose(&self, index: usize) -> bool {
        self.try_reserve_disk_loss(index)
    }

    #[deprecated(note = "renamed to `try_reserve_demotion`")]
    pub fn may_demote(&self, index: usize) -> bool {
        self.try_reserve_demotion(index)
    }

    #[deprecated(note = "renamed to `release_demotion`")]
    pub fn promoted(&self) {
        self.release_demotion();
    }

    #[deprecated(note = "renamed to `mark_damaged`")]
    pub fn damaged(&self, index: usize) {
        self.mark_damaged(index);
    }

    #[deprecated(note = "renamed to `release_disk_loss`")]
    pub fn spared(&self, index: usize) {
        self.release_disk_loss(index);
    }

    #[deprecated(note = "renamed to `lost_disk`")]
    pub fn loss(&self) -> Option<usize> {
        self.lost_disk()
    }

    #[deprecated(note = "renamed to `describe_hosts`")]
    pub fn unsettled(&self) -> Vec<String> {
        self.describe_hosts()
    }

    #[deprecated(note = "renamed to `failures`")]
    pub fn troubles(&self) -> Vec<String> {
        self.failures()
    }
}

impl Trace {
    #[deprecated(note = "renamed to `record`")]
    pub fn say(&self, message: &str) {
        self.record(message);
    }
}

impl Clients {
    #[deprecated(note = "renamed to `run_leases`")]
    pub async fn live_on_leases(self, nth: u32, stop: watch::Receiver<bool>) {
        self.run_leases(nth, stop).await;
    }

    #[deprecated(note = "renamed to `set_up_auth`")]
    pub async fn found_users(&self) {
        self.set_up_auth().await;
    }

    #[deprecated(note = "renamed to `run_auth_admin`")]
    pub async fn guard(self, stop: watch::Receiver<bool>) {
        self.run_auth_admin(stop).await;
    }

    #[deprecated(note = "renamed to `run_config`")]
    pub async fn tune(self, operator: Operator, stop: watch::Receiver<bool>) {
        self.run_config(operator, stop).await;
    }

    #[deprecated(note = "renamed to `pending_setting`")]
    pub fn undone(&self) -> Option<String> {
        self.pending_setting()
    }

    #[deprecated(note = "renamed to `delete_all`")]
    pub async fn make_room(&self, host: usize) -> bool {
        self.delete_all(host).await
    }

    #[deprecated(note = "renamed to `run_locks`")]
    pub async fn lock(self, stop: watch::Receiver<bool>) {
        self.run_locks(stop).await;
    }

    #[deprecated(note = "renamed to `run_watcher`")]
    pub async fn listen(
        self,
        nth: u32,
        finish: watch::Receiver<Option<Revision>>,
    ) -> Option<String> {
        self.run_watcher(nth, finish).await
    }

    #[deprecated(note = "renamed to `final_violations`")]
    pub async fn broken_promises(&self, node: Option<&Node>) -> Vec<String> {
        self.final_violations(node).await
    }
}

impl DiskLatency {
    #[deprecated(note = "renamed to `stall`")]
    pub fn stick(&self) {
        self.stall();
    }

    #[deprecated(note = "renamed to `resume`")]
    pub fn unstick(&self) {
        self.resume();
    }

    #[deprecated(note = "renamed to `shut_down`")]
    pub fn calm(&self) {
        self.shut_down();
    }

    #[deprecated(note = "renamed to `executors`")]
    pub fn lanes(&self) -> Arc<dyn Executors> {
        self.executors()
    }
}

impl World {
    #[deprecated(note = "renamed to `random`")]
    pub fn draw(&self) -> u64 {
        self.random()
    }

    #[deprecated(note = "renamed to `configure`")]
    pub fn set(&self, hook: impl Fn(&mut NodeConfig) + Send + Sync + 'static) {
        self.configure(hook);
    }

    #[deprecated(note = "renamed to `add_host`")]
    pub fn seat(&self) -> usize {
        self.add_host()
    }

    #[deprecated(note = "renamed to `host_count`")]
    pub fn seats(&self) -> usize {
        self.host_count()
    }

    #[deprecated(note = "renamed to `disk_latency`")]
    pub fn weather(&self, index: usize) -> DiskLatency {
        self.disk_latency(index)
    }

    #[deprecated(note = "renamed to `clock`")]
    pub fn wall(&self, index: usize) -> SimClock {
        self.clock(index)
    }

    #[deprecated(note = "renamed to `generation`")]
    pub fn life(&self, index: usize) -> u64 {
        self.generation(index)
    }

    #[deprecated(note = "renamed to `prepare_bootstrap`")]
    pub fn found_at(&self, index: usize) {
        self.prepare_bootstrap(index);
    }

    #[deprecated(note = "renamed to `bootstrap`")]
    pub async fn found(&self) -> Node {
        self.bootstrap().await
    }

    #[deprecated(note = "renamed to `wait_unpaused`")]
    pub async fn awake(&self, index: usize) {
        self.wait_unpaused(index).await;
    }

    #[deprecated(note = "renamed to `wait_exit`")]
    pub async fn outlived(&self, index: usize, generation: u64) {
        self.wait_exit(index, generation).await;
    }

    #[deprecated(note = "renamed to `running_hosts`")]
    pub fn running_at(&self) -> Vec<usize> {
        self.running_hosts()
    }

    #[deprecated(note = "renamed to `leader`")]
    pub fn leads(&self) -> Option<usize> {
        self.leader()
    }

    #[deprecated(note = "renamed to `wait_leader`")]
    pub async fn led(&self) -> usize {
        self.wait_leader().await
    }

    #[deprecated(note = "renamed to `stop_reason`")]
    pub fn ended(&self, index: usize) -> Option<StopReason> {
        self.stop_reason(index)
    }
}
