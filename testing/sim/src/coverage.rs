//! Counts the results that a check could not verify, so that a run cannot pass by checking nothing.
//!
//! Invariant: every kind of result that is counted here has a limit in `cargo xtask sim`, which
//! rejects a kind that it does not know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The counts of a run, by kind of result.
pub type Coverage = BTreeMap<String, Count>;

/// The results of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The results that could not be verified.
    pub unchecked: u64,
    /// All results.
    pub total: u64,
}

impl Count {
    pub(crate) fn new(unchecked: u64, total: u64) -> Count {
        Count { unchecked, total }
    }

    /// Counts one result.
    pub(crate) fn record(&mut self, is_checked: bool) {
        self.unchecked += u64::from(!is_checked);
        self.total += 1;
    }
}
