//! One simulation run: form a cluster, inject faults, recover and check the history.
//!
//! Invariants:
//! - All randomness derives from the seed.
//! - After the fault phase all faults are repaired, and the cluster must recover in bounded time.
//! - A run with too little activity is invalid and does not count as passed.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use hstore_check::checker;
use hstore_check::history::{Call, History, Outcome};
use hstore_core::id::Revision;
use hstore_workload::Stats;
use serde::{Deserialize, Serialize};
use turmoil::Sim;

use crate::clients::{ClientBug, HOSTS, Shared, Stage};
use crate::host::{CLIENT_PORT, Host, NODES, PEER_PORT, simulation};
use crate::nemesis::{self, Nemesis};
use crate::net::Net;

/// Time for the cluster to form, without faults.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for all nodes to agree on a leader after the fault phase.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after the fault phase in which clients finish and silently broken connections are detected.
const GRACE: Duration = Duration::from_secs(6);

const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for all nodes to reach the same state after verification.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a node to close the connections of vanished clients: the keepalive interval plus its
/// timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(45);

/// Only every nth seed checks for leaked client connections, because the idle wait is the longest
/// part of a run.
const LEAK_CHECK_EVERY: u64 = 4;

/// Each peer has one connection for each of four traffic classes, and one more per class may be
/// closing.
const PEER_CONNECTIONS_MAX: usize = 2 * 4 * (NODES.len() - 1);

/// Maximum number of tasks in an idle node.
const TASKS_MAX: usize = 97;

/// Minimum number of acknowledged writes in a valid run.
const WRITES_MIN: u64 = 50;

/// The summary that a child process sends to its parent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) seed: u64,
    /// `ok`, `invalid`, `violation`, or `died` if the child produced no report.
    pub(crate) verdict: String,
    pub(crate) reasons: Vec<String>,
    pub(crate) sim_seconds: f64,
    pub(crate) operations: u64,
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    pub(crate) unknown: u64,
    /// Number of effective faults of each kind.
    pub(crate) faults: BTreeMap<String, u64>,
    /// Connections that broke in the middle of a write.
    pub(crate) broken: u64,
    /// The highest task count of any node at the end.
    pub(crate) tasks: usize,
    /// Hash of the history and the fault log.
    pub(crate) hash: String,
}

pub(crate) struct RunResult {
    pub(crate) report: Report,
    pub(crate) history: History,
    pub(crate) fault_log: Vec<String>,
}

pub(crate) fn run(seed: u64, bug: ClientBug) -> RunResult {
    let shared = Shared::new(Net::default(), bug);
    let (mut sim, hosts) = simulation(&shared.net, seed);
    let mut next = 1;
    for (host, count, known_nodes) in HOSTS {
        let ids = next..next + count;
        sim.client(host, shared.clone().run_host(host, ids, known_nodes, seed));
        next += count;
    }
    let mut run = Run {
        nemesis: Nemesis::new(shared.clone(), &hosts, nemesis::plan(seed)),
        hosts: &hosts,
        shared,
        clients_done: false,
        check_leaks: seed.is_multiple_of(LEAK_CHECK_EVERY),
    };
    run.execute(&mut sim);
    run.check(seed, sim.elapsed())
}

struct Run<'p> {
    nemesis: Nemesis<'p>,
    hosts: &'p [Host],
    shared: Shared,
    clients_done: bool,
    /// Whether to wait until all client connections are closed.
    check_leaks: bool,
}

impl Run<'_> {
    fn execute(&mut self, sim: &mut Sim<'_>) {
        let formed = self.until(sim, STARTUP_TIMEOUT, |run| {
            run.hosts.iter().all(Host::is_member) && run.has_leader()
        });
        if !formed {
            self.fail("the cluster did not form");
            return;
        }
        self.shared.enter(Stage::Faults);
        let started_at = sim.elapsed();
        while since(sim, started_at) < nemesis::FAULT_PHASE && !self.clients_done {
            self.nemesis.tick(sim, since(sim, started_at));
            self.step(sim);
        }
        self.nemesis.heal(sim);
        self.shared.enter(Stage::Recovery);
        let healed_at = sim.elapsed();
        if !self.until(sim, LEADER_TIMEOUT, Run::has_leader) {
            let after = LEADER_TIMEOUT.as_secs();
            self.fail(format!("leader: no common leader after {after} s"));
        }
        while since(sim, healed_at) < GRACE {
            self.step(sim);
        }
        self.shared.enter(Stage::Verify);
        if !self.until(sim, VERIFY_TIMEOUT, |run| run.clients_done) {
            self.fail("the clients did not finish");
        }
        if !self.until(sim, CONVERGE_TIMEOUT, Run::has_converged) {
            self.fail(format!("converge: {:?}", self.states()));
        }
        if self.check_leaks && !self.until(sim, CLOSE_TIMEOUT, Run::connections_closed) {
            let open = NODES.map(|node| self.shared.net.open_count(node, CLIENT_PORT));
            self.fail(format!("leak: client connections still open: {open:?}"));
        }
        for (host, node) in self.hosts.iter().zip(NODES) {
            let peers = self.shared.net.open_count(node, PEER_PORT);
            let tasks = host.tasks();
            if peers > PEER_CONNECTIONS_MAX || tasks > TASKS_MAX {
                self.fail(format!(
                    "leak: {node} has {peers} peer connections and {tasks} tasks"
                ));
            }
        }
    }

    fn fail(&self, violation: impl Into<String>) {
        self.shared.recorder.report(violation.into());
    }

    fn step(&mut self, sim: &mut Sim<'_>) {
        match sim.step() {
            Ok(done) => self.clients_done = done,
            Err(error) => {
                self.fail(format!("a client failed: {error}"));
                self.clients_done = true;
            }
        }
    }

    /// Steps the simulation until `condition` holds. Returns `false` on timeout.
    fn until(
        &mut self,
        sim: &mut Sim<'_>,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> bool {
        let started_at = sim.elapsed();
        let mut steps = 0_u32;
        while since(sim, started_at) < timeout {
            if steps.is_multiple_of(20) && condition(self) {
                return true;
            }
            steps += 1;
            self.step(sim);
        }
        condition(self)
    }

    /// Returns whether all nodes agree on a leader that has a quorum.
    fn has_leader(&self) -> bool {
        let mut leaders = self.hosts.iter().map(|host| {
            let node = host.node()?;
            let state = node.leader_state();
            let state = state.borrow();
            state.leader.filter(|_leader| state.quorum)
        });
        let first = leaders.next().flatten();
        first.is_some() && leaders.all(|leader| leader == first)
    }

    /// Returns the applied index, last log index, state hash and revision of each node.
    fn states(&self) -> Vec<Option<(u64, u64, u64, i64)>> {
        let states = self.hosts.iter().map(|host| {
            let status = host.node()?.status();
            Some((
                status.applied.map_or(0, |id| id.index.0),
                status.last.map_or(0, |last| last.0),
                status.store.state_hash,
                status.store.revision.0,
            ))
        });
        states.collect()
    }

    fn has_converged(&self) -> bool {
        let states = self.states();
        let same = |state: &Option<(u64, u64, u64, i64)>| {
            *state == states[0] && state.is_some_and(|state| state.0 == state.1)
        };
        states.iter().all(same)
    }

    fn connections_closed(&self) -> bool {
        NODES
            .iter()
            .all(|node| self.shared.net.open_count(node, CLIENT_PORT) == 0)
    }

    fn check(self, seed: u64, elapsed: Duration) -> RunResult {
        let mut violations = self.shared.recorder.violations();
        violations.extend(self.hosts.iter().flat_map(Host::failures));
        let history = self.shared.recorder.finish();
        let report = checker::check_history(&history);
        for violation in report.violations.retained().iter().take(10) {
            violations.push(format!("checker: {violation}"));
        }
        if self.shared.has_reached(Stage::Verified) {
            violations.extend(duplicate_writes(&history).into_iter().take(5));
            violations.extend(lost_writes(&history).into_iter().take(5));
        } else {
            violations.push("verification did not finish".to_owned());
        }
        let Stats { writes, reads, .. } = self.shared.recorder.stats();
        let mut missing = Vec::new();
        if writes < WRITES_MIN {
            missing.push(format!(
                "{writes} writes were acknowledged, {WRITES_MIN} are needed"
            ));
        }
        if self.nemesis.injected.is_empty() {
            missing.push("no fault was injected".to_owned());
        }
        if report.undecided > 0 {
            missing.push(format!(
                "the search gave up in {} windows",
                report.undecided
            ));
        }
        let (verdict, reasons) = if !violations.is_empty() {
            ("violation", violations)
        } else if !missing.is_empty() {
            ("invalid", missing)
        } else {
            ("ok", Vec::new())
        };
        let injected = self.nemesis.injected.iter();
        let report = Report {
            seed,
            verdict: verdict.to_owned(),
            reasons,
            sim_seconds: elapsed.as_secs_f64(),
            operations: report.operations,
            writes,
            reads,
            unknown: report.unknown,
            faults: injected
                .map(|(kind, count)| (format!("{kind:?}"), *count))
                .collect(),
            broken: self.shared.net.broken_count(),
            tasks: self.hosts.iter().map(Host::tasks).max().unwrap_or(0),
            hash: hash(&history, &self.nemesis.fault_log),
        };
        RunResult {
            report,
            history,
            fault_log: self.nemesis.fault_log,
        }
    }
}

fn since(sim: &Sim<'_>, then: Duration) -> Duration {
    sim.elapsed().saturating_sub(then)
}

/// Reports values written at more than one revision. Each value belongs to one request, and a
/// request with an ID is applied once, however often it is sent.
fn duplicate_writes(history: &History) -> Vec<String> {
    let mut written: BTreeMap<&[u8], Revision> = BTreeMap::new();
    let mut violations = Vec::new();
    for entry in &history.log {
        for record in &entry.records {
            let Some(value) = &record.value else { continue };
            match written.insert(value, entry.revision) {
                Some(before) if before != entry.revision => violations.push(format!(
                    "duplicate: {} was written at {before} and at {}",
                    value[..value.len().min(20)].escape_ascii(),
                    entry.revision
                )),
                _ => {}
            }
        }
    }
    violations
}

/// Reports acknowledged puts that are missing from the log. The witness checker detects these too;
/// this is a simple, independent cross-check.
fn lost_writes(history: &History) -> Vec<String> {
    let log: BTreeMap<Revision, _> = history
        .log
        .iter()
        .map(|entry| (entry.revision, &entry.records))
        .collect();
    let mut violations = Vec::new();
    for operation in &history.operations {
        if let Call::Put(put) = &operation.call
            && let Outcome::Answered { revision, .. } = &operation.outcome
        {
            let present = log.get(revision).is_some_and(|records| {
                let mut records = records.iter();
                records.any(|r| r.key == put.key && r.value.as_ref() == Some(&put.value))
            });
            if !present {
                violations.push(format!(
                    "lost: {} was acknowledged at {revision}",
                    operation.id
                ));
            }
        }
    }
    violations
}

fn hash(history: &History, fault_log: &[String]) -> String {
    let mut lines = Vec::new();
    history
        .write(&mut lines)
        .expect("writing to memory succeeds");
    let mut hasher = DefaultHasher::new();
    hasher.write(&lines);
    for line in fault_log {
        hasher.write(line.as_bytes());
    }
    format!("{:016x}", hasher.finish())
}
