//! Log matching: two logs that contain the same entry are identical up to and including it.
//!
//! Checks the induction step: a log ID determines the payload and the preceding entry, on every
//! disk and at all times.

use std::collections::BTreeMap;

use hstore_core::id::LogId;

use super::{ClusterSample, SampleInvariant};

/// Tracks the predecessor and payload checksum of each entry.
#[derive(Default)]
pub(super) struct Matching {
    known: BTreeMap<LogId, (Option<LogId>, u32)>,
}

impl SampleInvariant for Matching {
    fn name(&self) -> &'static str {
        "log_matching"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for disk in sample.logs.iter().flatten() {
            if disk.lost {
                continue;
            }
            let log = match &disk.log {
                Some(Ok(log)) => log,
                Some(Err(error)) => {
                    return Err(format!(
                        "cannot open the synced log of host {}: {error}",
                        disk.at
                    ));
                }
                None => continue,
            };
            let mut before = log.purged;
            for (id, checksum) in &log.entries {
                if let Some(before) = before
                    && before.index.0 + 1 != id.index.0
                {
                    return Err(format!("host {}: {id:?} follows {before:?}", disk.at));
                }
                let entry = (before, *checksum);
                let first = *self.known.entry(*id).or_insert(entry);
                // The predecessor may be unknown at the start of a log.
                if first.1 != entry.1
                    || (first.0.is_some() && entry.0.is_some() && first.0 != entry.0)
                {
                    return Err(format!(
                        "host {}: entry {id:?} is {entry:?}, but {first:?} elsewhere",
                        disk.at
                    ));
                }
                before = Some(*id);
            }
        }
        Ok(())
    }
}
