//! Reconstructs the committed log from the histories of all keys, and compacts the store.
//!
//! Invariants:
//! - Only revisions that have been read are compacted, so the reconstructed log is complete.
//! - Reading a revision again must return the same records. A difference is a violation.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use hstore_check::history::{Call, ClientId, LogEntry};
use hstore_client::{Client, Error, HistoryEntry};
use hstore_core::command::Compact;
use hstore_core::id::Revision;
use hstore_harness::fleet::{NodeConnection, eventually};
use hstore_workload::SharedRecorder;
use hstore_workload::grpc::{Log, log_entries, send};
use tokio::sync::watch;
use tokio::time::sleep;

use super::load;
use super::users::Connector;

const READ_INTERVAL: Duration = Duration::from_secs(3);
/// Number of reads between compactions.
const COMPACT_EVERY: u32 = 4;
const RETAINED_REVISIONS: i64 = 300;
/// Timeout for one page of history from a healed node.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reading the whole log from one node.
const READ_BACK_TIMEOUT: Duration = Duration::from_mins(1);
/// Client ID for compactions.
const CLIENT: ClientId = ClientId(0);

#[derive(Debug, Default)]
pub(super) struct LogReader {
    entries: Log,
    /// `entries` is complete up to this revision.
    complete: Revision,
    /// The highest revision that may have been compacted.
    compacted: Revision,
    violations: Vec<String>,
}

impl LogReader {
    /// Reads and compacts periodically until `stop` is set.
    pub(super) async fn run(
        mut self,
        connector: Connector,
        recorder: SharedRecorder,
        mut stop: watch::Receiver<bool>,
    ) -> Result<LogReader> {
        // Compaction requires the root role.
        let client = connector.root_client()?;
        for round in 1.. {
            tokio::select! {
                () = sleep(READ_INTERVAL) => {}
                changed = stop.changed() => {
                    changed?;
                    break;
                }
            }
            // Reads fail while there is no quorum.
            let is_read = self.catch_up(&client).await.is_ok();
            if is_read && round % COMPACT_EVERY == 0 {
                self.compact(&client, &recorder).await;
            }
        }
        Ok(self)
    }

    async fn compact(&mut self, client: &Client, recorder: &SharedRecorder) {
        let revision = Revision(self.complete.0 - RETAINED_REVISIONS);
        if revision > self.compacted {
            let call = Call::Compact(Compact { revision });
            // Even a failed request may have been applied.
            self.compacted = revision;
            let _response = recorder.record(CLIENT, &call, send(client, &call)).await;
        }
    }

    /// Reads the revisions written since the previous call.
    async fn catch_up(&mut self, client: &Client) -> Result<(), Error> {
        let mut records: Vec<(Bytes, HistoryEntry)> = Vec::new();
        let mut through = Revision(i64::MAX);
        for key in load::keys() {
            let mut before = Revision(0);
            loop {
                let page = client.history(key.clone(), 0, before).await?;
                if before == Revision(0) {
                    through = through.min(page.revision);
                }
                let is_old = |entry: &HistoryEntry| entry.mod_revision <= self.complete;
                let reached = page.records.iter().any(is_old);
                let next = page.records.last().map(|entry| entry.mod_revision);
                let new = page.records.into_iter().filter(|entry| !is_old(entry));
                records.extend(new.map(|entry| (key.clone(), entry)));
                match next {
                    Some(next) if page.more && !reached => before = next,
                    _ => break,
                }
            }
        }
        for (key, entry) in records {
            if entry.mod_revision <= through {
                self.add(key, entry.mod_revision, entry.value);
            }
        }
        self.complete = self.complete.max(through);
        Ok(())
    }

    fn add(&mut self, key: Bytes, revision: Revision, value: Option<Bytes>) {
        self.entries.entry(revision).or_default().insert(key, value);
    }

    /// Reads a node's whole log, adds new revisions and compares the rest. Writes must have
    /// stopped.
    pub(super) async fn read_back(&mut self, node: &NodeConnection, name: &str) -> Result<()> {
        let node = load::pinned(node, CLIENT, PAGE_TIMEOUT);
        let keys = load::keys();
        let (mut entries, revision) = eventually(READ_BACK_TIMEOUT, || node.read_log(&keys))
            .await
            .with_context(|| format!("cannot read the history from {name}"))?;
        if self.complete < revision {
            let from = Revision(self.complete.0 + 1);
            self.entries.extend(entries.clone().split_off(&from));
            self.complete = revision;
        } else if revision < self.complete {
            let previous = self.complete;
            self.violations.push(format!(
                "{name} ends at revision {revision}, but {previous} was read before"
            ));
        }
        // Up to the compacted revision, a node retains only records that were not superseded.
        let first_retained = Revision(self.compacted.0 + 1);
        let expected = self.entries.clone().split_off(&first_retained);
        self.compare(name, &expected, &entries.split_off(&first_retained));
        for (mod_revision, records) in &entries {
            let before = self.entries.get(mod_revision);
            let agrees = |(key, value): (&Bytes, &Option<Bytes>)| {
                before.and_then(|before| before.get(key)) == Some(value)
            };
            if !records.iter().all(agrees) {
                let before = before.cloned().unwrap_or_default();
                self.violations.push(format!(
                    "{name} has {records:?} at revision {mod_revision}, where {before:?} was read \
                     before"
                ));
            }
        }
        Ok(())
    }

    fn compare(&mut self, name: &str, expected: &Log, actual: &Log) {
        let differs = |revision: &&Revision| expected.get(revision) != actual.get(revision);
        let all = expected.keys().chain(actual.keys());
        let mismatches: BTreeSet<&Revision> = all.filter(differs).collect();
        if let Some(first) = mismatches.first() {
            self.violations.push(format!(
                "{name} has {:?} at revision {first}, where {:?} was read before; {} revisions \
                 differ",
                actual.get(first),
                expected.get(first),
                mismatches.len()
            ));
        }
    }

    /// Returns the log and the violations found.
    pub(super) fn finish(self) -> (Vec<LogEntry>, Vec<String>) {
        (log_entries(self.entries), self.violations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_on_reread_is_a_violation() {
        let records = |value: &'static str| [("a/0".into(), Some(value.into()))].into();
        let mut reader = LogReader::default();
        let expected = [(Revision(2), records("1")), (Revision(3), records("2"))].into();
        reader.compare("n1", &expected, &expected);
        assert!(reader.violations.is_empty());
        let lost = [(Revision(2), records("1"))].into();
        reader.compare("n2", &expected, &lost);
        let other = [(Revision(2), records("1")), (Revision(3), records("3"))].into();
        reader.compare("n3", &expected, &other);
        let more = [(Revision(4), records("3"))].into();
        reader.compare("n4", &[].into(), &more);
        assert_eq!(reader.finish().1.len(), 3);
    }
}
