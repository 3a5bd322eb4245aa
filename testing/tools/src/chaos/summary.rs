//! The final report of a chaos run.
//!
//! Invariants:
//! - Faults that were not run are listed and counted separately, with the reason.
//! - The run passes only if there are no findings.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::Result;
use hstore_check::checker::Report;
use hstore_check::permissions::Findings;
use hstore_harness::undecided;

use super::fault::Fault;
use super::nemesis::FaultStats;
use super::recovery::ResourceUsage;

/// Maximum number of violations to print.
const SHOWN_MAX: usize = 10;
/// A fault that is skipped more often than this must be injected at least once.
const SKIPS_MAX: u64 = 2;
/// A larger increase in open file descriptors counts as a leak.
const FD_GROWTH_MAX: usize = 64;
/// A larger increase in resident memory counts as a leak. Allows for caches and the write buffer.
const MEMORY_GROWTH_MAX: u64 = 512 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    pub(super) seed: u64,
    pub(super) nodes: u32,
    pub(super) clients: u64,
    /// Duration of the fault injection phase.
    pub(super) duration: Duration,
    pub(super) stats: FaultStats,
    /// Unsupported faults, each with the reason and whether it was explicitly requested.
    pub(super) not_run: Vec<(Fault, String, bool)>,
    /// The history checker's report.
    pub(super) report: Report,
    /// The permission checker's report.
    pub(super) auth: Findings,
    /// Counts of fenced writes: applied, and rejected because the lock was lost.
    pub(super) fenced: (u64, u64),
    /// Number of acknowledged writes.
    pub(super) acknowledged: u64,
    /// Each node's resource usage at the start and at the end.
    pub(super) usage: Vec<(ResourceUsage, ResourceUsage)>,
    /// All other failures.
    pub(super) errors: Vec<String>,
}

impl Summary {
    pub(super) fn passed(&self) -> bool {
        self.findings().is_empty()
    }

    /// Returns the value, or records the error as a finding.
    pub(super) fn check<T>(&mut self, result: Result<T>) -> Option<T> {
        match result {
            Ok(result) => Some(result),
            Err(error) => {
                self.errors.push(format!("{error:#}"));
                None
            }
        }
    }

    /// Describes every failure of the run.
    pub(super) fn findings(&self) -> Vec<String> {
        let mut findings: Vec<String> = Vec::new();
        let mut violations = self.report.violations.clone();
        violations.join(self.auth.violations.clone());
        let shown = violations.retained().iter().take(SHOWN_MAX);
        findings.extend(shown.map(ToString::to_string));
        if violations.count() as usize > SHOWN_MAX {
            findings.push(format!("{} violations in total", violations.count()));
        }
        let report = &self.report;
        // A missing log is already reported as an error.
        if report.log_entries > 0 && report.lock_unchecked > 0 {
            let unchecked = report.lock_unchecked;
            let all = report.lock_grants;
            findings.push(format!(
                "{unchecked} of {all} lock grants are past the end of the log"
            ));
        }
        let auth = &self.auth;
        for (checks, count, total) in [
            ("search windows", report.undecided, report.windows),
            ("responses", report.unchecked, report.answered),
            ("watch events", report.watch_unchecked, report.watch_events),
            (
                "permission checks",
                auth.undecided,
                auth.judged + auth.undecided,
            ),
        ] {
            findings.extend(undecided::excess(checks, count, total));
        }
        findings.extend(self.errors.iter().cloned());
        findings.extend(self.stats.exits.iter().cloned());
        if self.stats.exit_count > self.stats.exits.len() as u64 {
            let count = self.stats.exit_count;
            findings.push(format!("{count} unexpected node exits in total"));
        }
        for (index, (start, end)) in self.usage.iter().enumerate() {
            if end.fds > start.fds + FD_GROWTH_MAX {
                let from = start.fds;
                let to = end.fds;
                findings.push(format!(
                    "n{}: open files grew from {from} to {to}",
                    index + 1
                ));
            }
            if end.resident_bytes > start.resident_bytes + MEMORY_GROWTH_MAX {
                let from = mib(start.resident_bytes);
                let to = mib(end.resident_bytes);
                findings.push(format!(
                    "n{}: memory grew from {from} to {to} MiB",
                    index + 1
                ));
            }
        }
        let mut skipped: BTreeMap<Fault, u64> = BTreeMap::new();
        for ((fault, _reason), count) in &self.stats.skipped {
            *skipped.entry(*fault).or_default() += count;
        }
        let injected = &self.stats.injected;
        let was_injected = |fault: &Fault| injected.get(fault).is_some_and(|(_, all)| *all > 0);
        skipped.retain(|fault, count| *count > SKIPS_MAX && !was_injected(fault));
        for (fault, count) in skipped {
            let name = fault.name();
            findings.push(format!("{name} was skipped {count} times, never injected"));
        }
        let requested = self.not_run.iter().filter(|(_, _, by_name)| *by_name);
        for (fault, reason, _) in requested {
            findings.push(format!(
                "{} was requested but not run: {reason}",
                fault.name()
            ));
        }
        findings
    }
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let report = &self.report;
        writeln!(
            f,
            "chaos: seed {}, {} nodes, {} clients, {:.0} s",
            self.seed,
            self.nodes,
            self.clients,
            self.duration.as_secs_f64()
        )?;
        writeln!(
            f,
            "operations   {}: {} succeeded, {} rejected, {} unknown ({} of them applied)",
            report.operations, report.answered, report.refused, report.unknown, report.resolved
        )?;
        writeln!(
            f,
            "checker      {} responses unchecked by the witness, {} of {} search windows undecided",
            report.unchecked, report.undecided, report.windows
        )?;
        writeln!(
            f,
            "watches      {} in {} streams, {} events received",
            report.watches, report.watch_streams, report.watch_events
        )?;
        let (applied, rejected) = self.fenced;
        writeln!(
            f,
            "locks        {} grants ({} unchecked); fenced writes: {applied} applied, {rejected} \
             rejected",
            report.lock_grants, report.lock_unchecked
        )?;
        let auth = &self.auth;
        writeln!(
            f,
            "permissions  {} changes and {} unknown; {} requests checked, {} denied, {} with an \
             invalid token, {} undecided",
            auth.changes, auth.unknown, auth.judged, auth.denied, auth.dead, auth.undecided
        )?;
        writeln!(f, "writes       {} acknowledged", self.acknowledged)?;
        writeln!(
            f,
            "faults       {:<16} {:>8} {:>8}",
            "kind", "injected", "targets"
        )?;
        for (fault, (injections, targets)) in &self.stats.injected {
            writeln!(
                f,
                "             {:<16} {injections:>8} {targets:>8}",
                fault.name()
            )?;
        }
        for ((fault, reason), count) in &self.stats.skipped {
            writeln!(
                f,
                "skipped      {:<16} {count:>8} times: {reason}",
                fault.name()
            )?;
        }
        for (fault, reason, _) in &self.not_run {
            writeln!(f, "not run      {:<16} {reason}", fault.name())?;
        }
        if !self.not_run.is_empty() {
            writeln!(f, "not run      {} kinds of fault", self.not_run.len())?;
        }
        for (index, (start, end)) in self.usage.iter().enumerate() {
            writeln!(
                f,
                "n{:<11} memory {} -> {} MiB, open files {} -> {}, segments {} -> {}",
                index + 1,
                mib(start.resident_bytes),
                mib(end.resident_bytes),
                start.fds,
                end.fds,
                start.segments,
                end.segments
            )?;
        }
        let findings = self.findings();
        for finding in &findings {
            writeln!(f, "FAILURE      {finding}")?;
        }
        match findings.len() {
            0 => write!(
                f,
                "verdict      passed: linearizable, no lost writes or watch events, locks \
                 exclusive, permissions verified for {} of {} requests",
                auth.judged,
                auth.judged + auth.undecided
            ),
            count => write!(f, "verdict      FAILED: {count} findings"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_fault_is_reported_and_fails_only_if_requested() {
        let mut summary = Summary {
            not_run: vec![(Fault::PowerOne, "no loop devices".to_owned(), false)],
            ..Summary::default()
        };
        assert!(summary.passed());
        let text = summary.to_string();
        assert!(text.contains("not run      power-one"), "{text}");
        assert!(text.contains("not run      1 kinds"), "{text}");
        summary.not_run[0].2 = true;
        assert!(!summary.passed());
        assert!(summary.to_string().contains("FAILED: 1 findings"));
    }

    #[test]
    fn repeatedly_skipped_fault_fails_unless_injected_once() {
        let mut summary = Summary::default();
        let skipped = &mut summary.stats.skipped;
        skipped.insert((Fault::MoveLeader, "no leader".to_owned()), 2);
        assert!(summary.passed());
        let rejected = (Fault::MoveLeader, "transfer rejected".to_owned());
        summary.stats.skipped.insert(rejected, 1);
        assert!(!summary.passed());
        summary.stats.injected.insert(Fault::MoveLeader, (1, 1));
        assert!(summary.passed());
    }

    #[test]
    fn verdict_reports_permission_check_coverage() {
        let mut summary = Summary::default();
        summary.auth.judged = 8;
        summary.auth.undecided = 1;
        let text = summary.to_string();
        assert!(text.ends_with("verified for 8 of 9 requests"), "{text}");
    }

    #[test]
    fn too_many_undecided_results_fail_the_run() {
        let setters: [fn(&mut Summary, u64); 4] = [
            |s, n| (s.report.undecided, s.report.windows) = (n, 100),
            |s, n| (s.report.unchecked, s.report.answered) = (n, 100),
            |s, n| (s.report.watch_unchecked, s.report.watch_events) = (n, 100),
            |s, n| (s.auth.undecided, s.auth.judged) = (n, 100 - n),
        ];
        for set in setters {
            let mut summary = Summary::default();
            set(&mut summary, 25);
            assert!(summary.passed());
            set(&mut summary, 26);
            assert!(!summary.passed());
        }
    }

    #[test]
    fn leak_exit_and_lost_write_fail_the_run() {
        let start = ResourceUsage {
            resident_bytes: 50 << 20,
            fds: 40,
            segments: 1,
        };
        let mut summary = Summary {
            usage: vec![(start, start)],
            ..Summary::default()
        };
        assert!(summary.passed());
        summary.usage[0].1.fds = 140;
        summary.errors.push("n1 lost a write".to_owned());
        summary.stats.exits.push("n2 ended".to_owned());
        assert!(summary.to_string().contains("FAILED: 3 findings"));
    }
}
