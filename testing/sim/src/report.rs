//! The result of a run, printed as one line of JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::coverage::Coverage;

/// The overall result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All checks passed and the run met its coverage minimums.
    Ok,
    /// All checks passed, but the run missed a coverage minimum.
    Invalid,
    /// A check failed.
    Violation,
}

/// A report with the counts of unchecked results. Its JSON is a superset of that of [`Report`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FullReport {
    /// The verdict and statistics.
    #[serde(flatten)]
    pub report: Report,
    /// The results that the checks could not verify.
    pub coverage: Coverage,
    /// The requests that learners served in the fault phase, and the role changes between requests.
    #[serde(default)]
    pub learners: BTreeMap<String, u64>,
}

/// The verdict and statistics of one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The scenario.
    pub scenario: String,
    /// The verdict.
    pub verdict: Verdict,
    /// The violations, or the coverage minimums that were missed.
    pub reasons: Vec<String>,
    /// The initial number of nodes.
    pub nodes: usize,
    /// Simulated seconds.
    pub sim_seconds: f64,
    /// Operations in the checked history.
    pub ops: u64,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Reads that succeeded.
    pub reads: u64,
    /// Operations whose outcome is unknown.
    pub unknown: u64,
    /// Windows of per-key history that the linearizability search examined.
    pub windows: u64,
    /// Windows that the search abandoned without a result.
    pub undecided: u64,
    /// The number of effective faults of each scheduled kind.
    pub struck: BTreeMap<String, u64>,
    /// Watch streams checked.
    pub watch_streams: u64,
    /// Watch events delivered.
    pub watch_events: u64,
    /// Responses checked against the committed log.
    pub log_judged: u64,
    /// Authorization failures among the responses in `log_judged`.
    pub denied: u64,
    /// Requests rejected by the quota.
    pub full: u64,
    /// Settings changes that were acknowledged and found in the log.
    pub settings: u64,
    /// The number of invariant checks.
    pub looks: u64,
    /// The number of trace lines.
    pub trace_lines: u64,
    /// The hash of the trace, hexadecimal.
    pub trace_hash: String,
}
