//! `doctor`: probes every node, reports problems with their causes, and suggests fixes.
//!
//! [`gather`] collects facts as an ordinary client, and [`Diagnosis`] derives findings from them.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

mod checks;
mod facts;
mod finding;
mod gather;
pub mod nodes;
pub mod problem;
mod report;
pub mod revocation;
mod takeover;

use hstore_term::phrase as text;

pub use checks::expiry as certificate_expiry;
pub use checks::upgrade::describe_window;
pub use facts::Facts;
use facts::{ClockOffset, DiskFacts, Endpoint, Examination, NodeFacts, Probe, Process, median};
pub use finding::{Code, Finding, Severity};
pub use gather::identify;
pub use gather::{REQUEST_TIMEOUT, gather, is_caller_error};
pub use takeover::{Takeover, TakeoverPhase};

/// The collected facts and the findings derived from them.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    facts: Facts,
    /// Sorted by descending severity.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Runs all checks.
    pub fn new(facts: Facts) -> Diagnosis {
        let findings = checks::diagnose(&facts);
        Diagnosis { facts, findings }
    }

    /// Returns the highest severity among the findings.
    pub fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }
}
