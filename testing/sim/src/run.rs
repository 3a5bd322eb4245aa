//! Executes a plan: starts a cluster, injects faults, waits for recovery and checks the results.
//!
//! Invariants:
//! 1. After the fault phase all faults are healed, and the cluster must recover in bounded time.
//! 2. Every checker sees the complete client history, except in runs with lock clients.
//! 3. A run with too little coverage is invalid and does not count as a pass.
//! 4. Results that a check cannot verify are counted in the report.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::time::Duration;

use hstore_check::checker::{Report as HistoryReport, check_with_limits};
use hstore_check::history::History;
use hstore_check::search::Limits;
use hstore_check::violation::Violations;
use hstore_core::id::Revision;
use hstore_node::Node;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::content::difference;
use crate::coverage::{Count, Coverage};
use crate::ledger::{self, Findings};
use crate::nemesis::{Nemesis, Tally};
use crate::observer::Observer;
use crate::operator::{Operator, REPLACE_VOTER_AFTER};
use crate::plan::Plan;
use crate::repair::{ROUNDS_MIN, RepairTest};
use crate::report::{FullReport, Report, Verdict};
use crate::workload::Clients;
use crate::world::{World, run_with, soon, within};
use crate::{progress, scripted};

/// Time for every host to reach its desired state after the fault phase.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(1);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time for a leader to emerge once the hosts have settled.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle time before the recovered cluster is probed.
const GRACE: Duration = Duration::from_secs(6);

/// Time for the replicas to become identical.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for all settings to take effect.
const SETTINGS_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for the quota alarms to clear after all keys are deleted and the history is compacted.
const FREE_SPACE_TIMEOUT: Duration = Duration::from_mins(1);
const FREE_SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(8);

/// Time for faults and clients to finish after the fault phase.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the linearizability search. With few keys, long-pending operations produce many states.
const SEARCH_LIMITS: Limits = Limits {
    window_operations: 500,
    steps_max: 20_000,
    states_max: 5_000,
};

/// Runs a plan. Returns the report and the trace, which is empty unless `keep_trace` is set.
pub fn run_plan(seed: u64, plan: &Plan, keep_trace: bool) -> (Report, String) {
    let (full, trace) = run_plan_with_coverage(seed, plan, keep_trace);
    (full.report, trace)
}

/// Like [`run_plan`], and also counts the results that could not be checked.
pub fn run_plan_with_coverage(seed: u64, plan: &Plan, keep_trace: bool) -> (FullReport, String) {
    run_with(seed, keep_trace, async |world| {
        let run = Run::new(world, plan);
        let report = match scripted::run(&run.world, plan, seed).await {
            Some(violations) => run.report(
                seed,
                violations,
                Vec::new(),
                &Findings::default(),
                BTreeMap::new(),
            ),
            None => run.execute(seed).await,
        };
        (report, run.world.trace.text())
    })
}

struct Run<'p> {
    plan: &'p Plan,
    world: World,
    operator: Operator,
    clients: Clients,
    observer: Observer,
    tally: Tally,
}

impl Run<'_> {
    fn new(world: World, plan: &Plan) -> Run<'_> {
        let operator = Operator::new(world.clone());
        let mix = plan.mix.clone();
        let has_changes = plan.change_clients() > 0;
        let clients = Clients::with_changes(world.clone(), mix, plan.checks_log(), has_changes);
        if plan.repeats_writes() {
            clients.repeat_writes();
        }
        let observer = Observer::new(world.clone(), operator.clone(), clients.clone());
        Run {
            plan,
            world,
            operator,
            clients,
            observer,
            tally: Tally::default(),
        }
    }

    async fn arrange_sites(&self, seed: u64) {
        if let Some(host) = self.plan.preferred_leader(seed) {
            self.world.prefer_leader(host).await;
        }
        if self.plan.disables_follower_commit(seed) {
            self.world.disable_follower_commit().await;
        }
        if let Some((host, link)) = self.plan.slow_link(seed) {
            self.world.net.set_link(&self.world.address(host), link);
        }
        if self.plan.scenario == crate::plan::UNEQUAL_LINKS_SCENARIO {
            self.world.make_unequal();
        }
    }

    async fn execute(&self, seed: u64) -> FullReport {
        let knobs = self.plan.knobs;
        self.world.configure(move |config| knobs.apply(config));
        if self.plan.replaces_voters() {
            self.world.replace_voters_after(REPLACE_VOTER_AFTER);
        }
        self.world.cluster(self.plan.nodes).await;
        for host in 0..self.plan.nodes {
            self.operator.adopt(host);
        }
        let mut monitors = JoinSet::new();
        monitors.spawn(self.operator.clone().run());
        monitors.spawn(self.observer.clone().run());
        if self.plan.replaces_voters() {
            monitors.spawn(self.operator.clone().track_dead_voters());
        }
        if self.plan.checks_removals() {
            monitors.spawn(self.observer.clone().check_removals());
        }
        if self.plan.mix.auth_admins > 0 {
            self.clients.set_up_auth().await;
        }
        let mut violations = Vec::new();
        if self.plan.change_clients() > 0
            && let Err(error) = self.clients.add_functions(&self.world.running()[0]).await
        {
            violations.push(format!("availability: cannot add a function: {error}"));
        }
        self.arrange_sites(seed).await;
        let (finish, finish_rx) = watch::channel(None);
        let mut watchers = JoinSet::new();
        for nth in 0..self.plan.mix.watching.watchers {
            let clients = self.clients.clone();
            watchers.spawn(clients.run_watcher(nth, finish_rx.clone()));
        }
        let (stop_tx, stop) = watch::channel(false);
        let repairs = self.plan.damages_running_nodes().then(|| {
            tokio::spawn(RepairTest::new(self.world.clone(), self.operator.clone(), stop).run())
        });
        let progress = progress::check(&self.world, self.plan.progress_faults());
        let (has_finished, stalls) = tokio::join!(self.fault_phase(&stop_tx), progress);
        violations.extend(stalls);
        if !has_finished {
            violations.push("workload_termination: faults or clients did not finish".to_owned());
        }
        // The probes of the recovery phase must not count.
        let learners = self.clients.learner_counts();
        let mut missed = Vec::new();
        if let Some(repairs) = repairs {
            match repairs
                .await
                .unwrap_or_else(|error| resume_unwind(error.into_panic()))
            {
                Ok(ROUNDS_MIN..) => {}
                Ok(rounds) => missed.push(format!("{rounds} repairs, {ROUNDS_MIN} are needed")),
                Err(violation) => violations.push(violation),
            }
        }
        violations.extend(self.recovery_phase().await);
        // Watchers can only be expected to catch up in a healthy cluster.
        if violations.is_empty() {
            violations.extend(self.drain_watchers(&finish, &mut watchers).await);
        }
        watchers.abort_all();
        monitors.abort_all();
        self.observer.check(true);
        violations.extend(self.observer.violations());
        violations.extend(self.operator.failures());
        let ledger = self.check_ledger();
        violations.extend(ledger.verdict.broken.iter().cloned());
        violations.extend(self.world.panics());
        missed.extend(self.missed_minimums(&ledger.verdict, &learners));
        self.report(seed, violations, missed, &ledger, learners)
    }

    /// Runs the clients and the nemesis, then heals all faults. Returns whether they finished in
    /// time.
    async fn fault_phase(&self, stop_tx: &watch::Sender<bool>) -> bool {
        let stop = stop_tx.subscribe();
        let nemesis = Nemesis {
            world: self.world.clone(),
            steward: self.operator.clone(),
            clients: self.clients.clone(),
            tally: self.tally.clone(),
            over: stop.clone(),
        };
        let mut tasks = JoinSet::new();
        for _ in 0..self.plan.clients {
            let connection = hstore_node::ClientId::new(&tasks.len().to_string());
            tasks.spawn(connection.scope(self.clients.clone().run(stop.clone())));
        }
        for nth in 0..self.plan.mix.tenants {
            tasks.spawn(self.clients.clone().run_leases(nth, stop.clone()));
        }
        for nth in 0..self.plan.change_clients() {
            tasks.spawn(self.clients.clone().run_changes(nth, stop.clone()));
        }
        for _ in 0..self.plan.renewal_clients() {
            tasks.spawn(self.clients.clone().run_renewals(stop.clone()));
        }
        for _ in 0..self.plan.mix.lockers {
            tasks.spawn(self.clients.clone().run_locks(stop.clone()));
        }
        for _ in 0..self.plan.mix.auth_admins {
            tasks.spawn(self.clients.clone().run_auth_admin(stop.clone()));
        }
        for _ in 0..self.plan.mix.settings_admins {
            let client = self
                .clients
                .clone()
                .run_config(self.operator.clone(), stop.clone());
            tasks.spawn(client);
        }
        if self.plan.rotates_voters() {
            tasks.spawn(self.operator.clone().rotate_voters(stop.clone()));
        }
        tasks.spawn(nemesis.run(self.plan.strikes.clone()));
        sleep(self.plan.storm).await;
        self.world.trace.record("fault phase ended");
        stop_tx.send_replace(true);
        let joined = timeout(DRAIN_TIMEOUT, async {
            while let Some(joined) = tasks.join_next().await {
                if let Err(error) = joined {
                    resume_unwind(error.into_panic());
                }
            }
        });
        let joined = joined.await.is_ok();
        self.world.net.heal();
        for host in 0..self.world.host_count() {
            self.world.disk(host).set_capacity(None);
        }
        self.operator.heal();
        joined
    }

    /// Waits for the cluster to recover and returns any violations.
    async fn recovery_phase(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let world = &self.world;
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        if let Some(violation) = self.settle_by(deadline).await {
            return vec![violation];
        }
        if within(LEADER_TIMEOUT, || world.leader()).await.is_none() {
            violations.push(format!(
                "leader_election: no leader after {LEADER_TIMEOUT:?}"
            ));
        }
        // Long enough for the nodes to detect half-open connections.
        sleep(GRACE).await;
        // Until then, the leader may still take a voter for dead and replace it.
        if self.plan.replaces_voters() {
            violations.extend(self.settle_by(deadline + GRACE).await);
        }
        let done = || self.clients.pending_setting().is_none().then_some(());
        if self.plan.mix.settings_admins > 0 && within(SETTINGS_TIMEOUT, done).await.is_none() {
            violations.push(format!(
                "settings_convergence: {:?}",
                self.clients.pending_setting()
            ));
        }
        let has_quota = |node: &Node| node.effective().quota_bytes.is_some();
        if self.plan.knobs.quota_bytes.is_some() || world.running().iter().any(has_quota) {
            violations.extend(self.free_space().await);
        }
        let succeeded = self.clients.probe(&self.operator.members()).await;
        if succeeded < 20 {
            violations.push(format!(
                "availability: only {succeeded} of 20 requests succeeded"
            ));
        }
        let nodes = world.running();
        violations.extend(self.clients.final_violations(nodes.first()).await);
        let converged = within(CONVERGE_TIMEOUT, || self.has_converged().then_some(())).await;
        if converged.is_none() {
            let states = self.states();
            violations.push(format!(
                "convergence: after {CONVERGE_TIMEOUT:?}: {states:?}"
            ));
        }
        for node in world.running() {
            self.observer.collect(&node).await;
        }
        if converged.is_some() {
            violations.extend(difference(&world.running(), &self.clients.keys()).await);
        }
        world.trace.record(&format!("states {:?}", self.states()));
        violations
    }

    /// Returns a violation unless the hosts settle by the deadline.
    async fn settle_by(&self, deadline: Instant) -> Option<String> {
        timeout_at(deadline, self.settle()).await.err()?;
        let hosts = self.operator.describe_hosts();
        Some(format!(
            "host_recovery: after {SETTLE_TIMEOUT:?}: {hosts:?}"
        ))
    }

    /// Waits until every host is in its desired state, and no read can stop one. Startup does not
    /// find a damaged value, so this reads all records of the hosts that may have one.
    async fn settle(&self) {
        loop {
            let mut is_readable = self.operator.is_settled();
            for host in self.operator.members() {
                if self.operator.has_damaged_segment(host)
                    && let Some(node) = self.world.node(host)
                {
                    is_readable &= node.hash(Revision(0), soon()).await.is_ok();
                }
            }
            if is_readable && self.operator.is_settled() {
                return;
            }
            sleep(SETTLE_POLL_INTERVAL).await;
        }
    }

    /// Deletes all keys and compacts until the quota alarms clear. Returns a violation on timeout.
    async fn free_space(&self) -> Option<String> {
        let deadline = Instant::now() + FREE_SPACE_TIMEOUT;
        let mut attempt = 0;
        while Instant::now() < deadline {
            let members = self.operator.members();
            let host = *members.get(attempt % members.len().max(1))?;
            attempt += 1;
            if self.clients.delete_all(host).await
                && let Some(node) = self.world.node(host)
            {
                self.observer.collect(&node).await;
                self.clients.compact(host, 100).await;
            }
            let has_space = || {
                let nodes = self.world.running();
                let is_free = |node: &Node| {
                    let status = node.status();
                    let quota = status.quota_bytes.unwrap_or(u64::MAX);
                    status.alarms.is_empty() && status.store.logical_bytes < quota / 10 * 9
                };
                nodes.iter().all(is_free).then_some(())
            };
            if within(FREE_SPACE_RETRY_INTERVAL, has_space).await.is_some() {
                return None;
            }
        }
        let nodes = self.world.running();
        let sizes = nodes.iter().map(|node| {
            let status = node.status();
            (status.node, status.store.logical_bytes, status.alarms)
        });
        Some(format!(
            "quota_recovery: {} s after all keys were deleted: {:?}",
            FREE_SPACE_TIMEOUT.as_secs(),
            sizes.collect::<Vec<_>>()
        ))
    }

    /// Waits for all watchers to reach the final revision and returns any violations.
    async fn drain_watchers(
        &self,
        finish: &watch::Sender<Option<Revision>>,
        watchers: &mut JoinSet<Option<String>>,
    ) -> Vec<String> {
        let revisions = self.states().into_iter().map(|state| state.3);
        finish.send_replace(revisions.max().map(Revision));
        let mut violations = Vec::new();
        let joined = timeout(DRAIN_TIMEOUT, async {
            while let Some(joined) = watchers.join_next().await {
                match joined {
                    Ok(violation) => violations.extend(violation),
                    Err(error) => resume_unwind(error.into_panic()),
                }
            }
        });
        if joined.await.is_err() {
            violations.push("watch_liveness: watchers did not finish".to_owned());
        }
        violations
    }

    /// Returns the applied index, last index, state hash and revision of every running node.
    fn states(&self) -> Vec<(u64, u64, u64, i64)> {
        let nodes = self.world.running();
        let states = nodes.iter().map(|node| {
            let status = node.status();
            (
                status.applied.map_or(0, |id| id.index.0),
                status.last.map_or(0, |last| last.0),
                status.store.state_hash,
                status.store.revision.0,
            )
        });
        states.collect()
    }

    fn has_converged(&self) -> bool {
        let states = self.states();
        let first = states.first().copied().unwrap_or_default();
        states
            .iter()
            .all(|state| *state == first && state.0 == state.1)
    }

    /// Checks the recorded responses against the committed log.
    fn check_ledger(&self) -> Findings {
        let (Some(ledger), Some(log)) = (self.clients.ledger(), self.observer.committed_log())
        else {
            return Findings::default();
        };
        let history = self.clients.history();
        let records = history.log.iter().flat_map(|entry| &entry.records);
        let written = records.filter_map(|record| record.value.clone()).collect();
        let findings = Findings::new(&ledger.records(), &log, &written, &self.world.running());
        let verdict = &findings.verdict;
        self.world.trace.record(&format!(
            "log up to {}: {} checked, {} denied, {} over quota",
            verdict.upto, verdict.judged, verdict.denied, verdict.full
        ));
        if self.plan.mix.settings_admins > 0 {
            let settings = verdict.settings;
            let trace = &self.world.trace;
            trace.record(&format!("{settings} settings changes are in the log"));
        }
        findings
    }

    /// Describes the coverage minimums that the run missed.
    fn missed_minimums(
        &self,
        log: &ledger::Verdict,
        learners: &BTreeMap<String, u64>,
    ) -> Vec<String> {
        let plan = self.plan;
        let mut missed = Vec::new();
        if plan.change_clients() > 0 {
            missed = self.clients.missing_changes();
        }
        if plan.requires_learners() {
            let unused = learners.iter().filter(|(_kind, count)| **count == 0);
            missed.extend(unused.map(|(kind, _zero)| format!("learners had no {kind}")));
        } else if plan.renewal_clients() > 0 {
            missed.extend(self.clients.missing_renewals());
        }
        let (writes, _reads) = self.clients.counts();
        for (actual, needed, description) in [
            (writes, plan.writes_min, "writes were acknowledged"),
            (
                log.denied,
                plan.denied_min,
                "rejected for missing permissions",
            ),
            (log.full, plan.full_min, "rejected for lack of space"),
            (
                log.settings,
                plan.settings_min,
                "settings changes are in the log",
            ),
        ] {
            if actual < needed {
                missed.push(format!("{actual} {description}, {needed} are needed"));
            }
        }
        for (kind, count) in self.fault_counts() {
            if count == 0 {
                missed.push(format!("{kind} never had an effect"));
            }
        }
        missed
    }

    /// Returns the number of effective faults of each scheduled kind, which may be 0.
    fn fault_counts(&self) -> BTreeMap<String, u64> {
        let scheduled = self.plan.kinds().into_iter().map(|kind| (kind, 0));
        let counts = scheduled.chain(self.tally.counts());
        counts
            .map(|(kind, count)| (kind.as_str().to_owned(), count))
            .collect()
    }

    fn coverage(&self, history: &HistoryReport, ledger: &Findings) -> Coverage {
        let events = Count::new(history.watch_unchecked, history.watch_events);
        let mut counts = vec![
            ("responses", Count::new(history.unchecked, history.answered)),
            ("watch_events", events),
            ("process_exits", self.world.exit_count()),
        ];
        counts.extend(ledger.coverage());
        counts.extend(self.observer.coverage());
        counts
            .into_iter()
            .map(|(kind, count)| (kind.to_owned(), count))
            .collect()
    }

    fn report(
        &self,
        seed: u64,
        mut violations: Vec<String>,
        missed: Vec<String>,
        ledger: &Findings,
        learners: BTreeMap<String, u64>,
    ) -> FullReport {
        // Lock operations are not in the history; the lock invariants cover them.
        let mut history = match self.plan.mix.lockers {
            0 => self.clients.history(),
            _ => History::default(),
        };
        let mut found = Violations::default();
        if self.plan.change_clients() > 0 {
            found = self.clients.check_changes(&mut history);
        }
        let result = check_with_limits(&history, &SEARCH_LIMITS);
        let coverage = self.coverage(&result, ledger);
        found.join(result.violations);
        for violation in found.retained().iter().take(10) {
            violations.push(format!("history: {violation}"));
        }
        let log = &ledger.verdict;
        let (verdict, reasons) = if self.plan.must_fail {
            negative_control_verdict(violations)
        } else if !violations.is_empty() {
            (Verdict::Violation, violations)
        } else if !missed.is_empty() {
            (Verdict::Invalid, missed)
        } else {
            (Verdict::Ok, Vec::new())
        };
        let trace = &self.world.trace;
        trace.record(&format!("verdict {verdict:?}"));
        let (writes, reads) = self.clients.counts();
        let report = Report {
            seed,
            scenario: self.plan.scenario.clone(),
            verdict,
            reasons,
            nodes: self.plan.nodes,
            sim_seconds: trace.elapsed().as_secs_f64(),
            ops: history.operations.len() as u64,
            writes,
            reads,
            unknown: result.unknown,
            struck: self.fault_counts(),
            windows: result.windows,
            undecided: result.undecided,
            watch_streams: result.watch_streams,
            watch_events: result.watch_events,
            log_judged: log.judged,
            denied: log.denied,
            full: log.full,
            settings: log.settings,
            looks: self.observer.check_count(),
            trace_lines: trace.count(),
            trace_hash: format!("{:016x}", trace.hash()),
        };
        FullReport {
            report,
            coverage,
            learners,
        }
    }
}

/// Passes a negative control if the history checker, and no other check, found a violation.
fn negative_control_verdict(mut violations: Vec<String>) -> (Verdict, Vec<String>) {
    let before = violations.len();
    violations.retain(|reason| !reason.starts_with("history: "));
    if violations.len() == before {
        violations.push("the checker did not detect the negative control".to_owned());
    }
    if violations.is_empty() {
        (Verdict::Ok, violations)
    } else {
        (Verdict::Violation, violations)
    }
}
