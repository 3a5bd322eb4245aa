//! Checks the invariants periodically and collects each revision's writes before they are
//! compacted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::select_all;
use hstore_check::history::{LogEntry, LogRecord};
use hstore_core::id::Revision;
use hstore_node::{Consistency, Node};
use tokio::time::{sleep, timeout};

use crate::content::key_history;
use crate::coverage::Count;
use crate::impostor;
use crate::invariants::snapshot::{self, RemovalChecker};
use crate::invariants::{ClusterSample, InvariantChecker, LogCache, ServedRevisions};
use crate::ledger::CommittedLog;
use crate::operator::Operator;
use crate::workload::Clients;
use crate::world::World;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Shorter than the pause between two compaction steps.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Disks are inspected and writes collected once in this many checks.
const DISK_CHECK_PERIOD: u64 = 20;

/// Timeout for reading the history of one key.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Monitors a cluster during a run. Clones share state.
#[derive(Clone)]
pub struct Observer {
    world: World,
    operator: Operator,
    clients: Clients,
    checker: Arc<Mutex<InvariantChecker>>,
    logs: Arc<Mutex<LogCache>>,
    served: Arc<Mutex<ServedRevisions>>,
    /// Present only if the run checks responses against the log.
    committed_log: Option<Arc<Mutex<CommittedLog>>>,
}

impl Observer {
    /// Creates an observer.
    pub fn new(world: World, operator: Operator, clients: Clients) -> Observer {
        Observer {
            world,
            operator,
            committed_log: clients.ledger().map(|_| Arc::default()),
            clients,
            checker: Arc::default(),
            logs: Arc::default(),
            served: Arc::default(),
        }
    }

    /// Returns the committed log observed so far, if the run records it.
    pub fn committed_log(&self) -> Option<CommittedLog> {
        let log = self.committed_log.as_ref()?;
        Some(log.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    fn checker(&self) -> MutexGuard<'_, InvariantChecker> {
        self.checker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the invariant violations found so far.
    pub fn violations(&self) -> Vec<String> {
        self.checker().violations().to_vec()
    }

    /// Returns the number of checks performed.
    pub fn check_count(&self) -> u64 {
        self.checker().check_count()
    }

    /// Counts the samples and reads that the invariants could not check.
    pub(crate) fn coverage(&self) -> Vec<(&'static str, Count)> {
        let served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = self.checker().coverage();
        counts.push(("rollback_reads", served.reads));
        counts
    }

    /// Checks the invariants once, including those about disks if `check_disks` is set.
    pub fn check(&self, check_disks: bool) {
        let sample = self.sample(check_disks);
        for disk in sample.logs.iter().flatten() {
            if let Some(violation) = snapshot::check(&self.world, &sample, disk) {
                self.report(violation);
            }
        }
        if let Some(log) = &self.committed_log {
            let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
            log.observe(&sample);
        }
        let mut served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        for node in self.world.running() {
            if let Err(violation) = served.check(&node) {
                self.checker().record(violation);
            }
        }
        for violation in self.checker().check(&sample) {
            self.world.trace.record(&format!("violation: {violation}"));
        }
    }

    /// Copies the newly committed entries without checking the disks. A node that reclaims disk
    /// space purges its whole log, including entries that are newer than the last check of disks.
    fn copy_log(&self) {
        if let Some(log) = &self.committed_log {
            let sample = self.sample(true);
            let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
            log.observe(&sample);
        }
    }

    fn sample(&self, with_disks: bool) -> ClusterSample {
        let mut logs = self.logs.lock().unwrap_or_else(PoisonError::into_inner);
        let logs = with_disks.then_some(&mut *logs);
        let mut sample = ClusterSample::capture(&self.world, self.operator.lost_disk(), logs);
        for disk in sample.logs.iter_mut().flatten() {
            disk.lost |= self.operator.has_damaged_segment(disk.at);
        }
        sample
    }

    fn report(&self, violation: String) {
        self.world.trace.record(&format!("violation: {violation}"));
        self.checker().record(violation);
    }

    /// Checks after each directory change that no segment was removed too early, until one is.
    pub(crate) async fn check_removals(self) {
        let mut checker = RemovalChecker::default();
        loop {
            sleep(REMOVAL_CHECK_INTERVAL).await;
            let lost = self.operator.lost_disk();
            for host in (0..self.world.host_count()).filter(|host| Some(*host) != lost) {
                if let Some(violation) = checker.check(host, &self.world.disk(host)) {
                    return self.report(violation);
                }
            }
        }
    }

    /// Checks the invariants forever. Inspects the disks periodically, and after every node start
    /// or term change.
    pub async fn run(self) {
        let mut checks: u64 = 0;
        let mut starts = 0;
        let mut term_changed = false;
        loop {
            let total_starts = (0..self.world.host_count())
                .map(|host| self.world.starts(host))
                .sum();
            let check_disks =
                checks.is_multiple_of(DISK_CHECK_PERIOD) || starts != total_starts || term_changed;
            starts = total_starts;
            self.check(check_disks);
            if !check_disks {
                self.copy_log();
            }
            if checks.is_multiple_of(DISK_CHECK_PERIOD) {
                let running = self.world.running();
                let round = checks / DISK_CHECK_PERIOD;
                if let Some(node) = running.get(round as usize % running.len().max(1)) {
                    if let Some(violation) = impostor::probe(node) {
                        self.checker().record(violation);
                    }
                    self.collect(node).await;
                }
            }
            checks += 1;
            term_changed = self.wait().await;
        }
    }

    /// Waits until the next check is due. Returns `true` early if a node's term changes, because
    /// its vote must already be durable at that moment.
    async fn wait(&self) -> bool {
        let changes = self.world.running().into_iter().map(|node| {
            Box::pin(async move {
                let mut state = node.leader_state();
                let term = state.borrow_and_update().term;
                // A stopped node never changes its term.
                if state.wait_for(|now| now.term != term).await.is_err() {
                    std::future::pending::<()>().await;
                }
            })
        });
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            sleep(CHECK_INTERVAL).await;
            return false;
        }
        timeout(CHECK_INTERVAL, select_all(changes)).await.is_ok()
    }

    /// Collects the writes of the revisions that `node` has applied since the last collection.
    pub async fn collect(&self, node: &Node) {
        let after = self.clients.collected();
        let mut upto = node.status().store.revision;
        let mut writes: BTreeMap<Revision, Vec<(u32, LogRecord)>> = BTreeMap::new();
        for key in self.clients.keys() {
            let read = key_history(node, key, Consistency::Serializable, READ_TIMEOUT);
            let Ok((header, records)) = read.await else {
                return;
            };
            upto = upto.min(header.revision);
            for record in records {
                let meta = record.meta;
                if meta.mod_revision > after {
                    let value = (!meta.is_tombstone()).then_some(record.value);
                    let written = LogRecord {
                        key: record.key,
                        value,
                    };
                    let revision = writes.entry(meta.mod_revision).or_default();
                    revision.push((meta.sub, written));
                }
            }
        }
        // Another task may have collected in the meantime.
        let after = after.max(self.clients.collected());
        let entries = writes
            .into_iter()
            .filter(|(revision, _)| *revision > after && *revision <= upto)
            .map(|(revision, mut records)| {
                records.sort_by_key(|(sub, _record)| *sub);
                LogEntry {
                    revision,
                    records: records.into_iter().map(|(_sub, record)| record).collect(),
                    operation: None,
                }
            })
            .collect();
        self.clients.collect(entries);
    }
}
