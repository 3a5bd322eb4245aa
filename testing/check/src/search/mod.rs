//! Searches for a linearization: an order of the operations that produces the recorded responses.
//!
//! The search uses only timestamps and values, never the revisions or versions that the witness has
//! to trust. Each key is checked separately, since a history is linearizable only if it is so for
//! each key (Herlihy and Wing: Linearizability, 1990). Cross-key anomalies are left to the witness.
//!
//! The algorithm is Lowe's (Testing for linearizability, 2017), based on Wing and Gong. It
//! processes events chronologically and keeps the set of distinct configurations: a state of the
//! key plus the in-flight operations already linearized. An operation is linearized only when it
//! returns or another operation depends on it.
//!
//! Keys that were ever attached to a lease are skipped, because they can be deleted without an
//! operation.
//!
//! Invariants:
//!
//! - There are no false positives: hitting a limit only makes the search more permissive.
//! - A key is checked in windows. A window that hits a limit is counted as undecided.

mod frontier;
mod project;

use bytes::Bytes;

use crate::display;
use crate::history::{History, OperationId};
use crate::violation::{Kind, Violations};
use frontier::Frontier;
use project::KeyHistory;

/// Resource limits for the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Completed operations on a key per window.
    pub window_operations: u64,
    /// Maximum states explored per window before it is undecided.
    pub steps_max: u64,
    /// Maximum states held at once before the window is undecided.
    pub states_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            window_operations: 2000,
            steps_max: 50_000,
            states_max: 10_000,
        }
    }
}

/// The results of the search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// One violation per key that is not linearizable.
    pub violations: Violations,
    /// Keys that were searched.
    pub keys: u64,
    /// Operations that were searched, once for each key that they touch.
    pub operations: u64,
    /// Windows that were searched.
    pub windows: u64,
    /// Windows that hit a limit.
    pub undecided: u64,
}

/// Checks each key for linearizability, using only timestamps and values.
pub fn check(history: &History, limits: &Limits) -> Findings {
    let mut findings = Findings::default();
    for (key, key_history) in project::project(history) {
        findings.keys += 1;
        findings.operations += key_history.steps.len() as u64;
        let before = findings.undecided;
        let mut frontier = Frontier::new(&key_history, limits);
        if let Err(event) = search(&mut frontier, &key_history, limits, &mut findings) {
            // Events after a contradiction prove nothing further.
            findings.windows += 1;
            report(&key, &key_history, event, &mut findings);
        } else if findings.undecided > before {
            // Unknown outcomes never return, so in a long history they multiply the configurations.
            let mut frontier = Frontier::new(&key_history, limits);
            let mut second = Findings::default();
            frontier.is_optimistic = true;
            if search(&mut frontier, &key_history, limits, &mut second).is_ok() {
                findings.undecided = findings.undecided.min(before + second.undecided);
            }
        }
    }
    findings
}

/// Counts the windows of one key, or returns the first event that no order explains.
fn search(
    frontier: &mut Frontier<'_>,
    history: &KeyHistory,
    limits: &Limits,
    findings: &mut Findings,
) -> Result<(), project::Event> {
    let mut in_window = 0;
    let mut gave_up = false;
    for event in &history.events {
        match frontier.process(*event) {
            frontier::Verdict::Consistent => {}
            frontier::Verdict::Undecided => gave_up = true,
            frontier::Verdict::Impossible => return Err(*event),
        }
        in_window += u64::from(event.is_return);
        if in_window >= limits.window_operations {
            findings.windows += 1;
            findings.undecided += u64::from(gave_up);
            in_window = 0;
            gave_up = false;
            frontier.next_window();
        }
    }
    if in_window > 0 {
        findings.windows += 1;
        findings.undecided += u64::from(gave_up);
    }
    Ok(())
}

fn report(key: &Bytes, history: &KeyHistory, event: project::Event, findings: &mut Findings) {
    let step = &history.steps[event.step as usize];
    let concurrent: Vec<OperationId> = history
        .overlapping(event.step)
        .map(|step| step.operation)
        .take(8)
        .collect();
    let id = step.operation;
    let involved: Vec<OperationId> = [id].into_iter().chain(concurrent).collect();
    findings.violations.push(Kind::NotLinearizable, &involved, None, || {
        format!(
            "no order of the operations on key {} explains the result of operation {id}, which {}",
            display::quoted(key),
            history.describe(event.step)
        )
    });
}
