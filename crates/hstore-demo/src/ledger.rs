//! Records the demo's writes and checks reads against them.
//!
//! Each key has one writer, and each write is a compare-and-swap on the last known revision. The
//! writes of a key therefore form a chain: an acknowledged write proves that the previous one was
//! intact. A write with an unknown outcome is resolved by the next write, which either succeeds, so
//! that the earlier one can no longer apply, or observes the earlier one's value.
//!
//! Another client may write or delete a key too. Its writer then pauses until the key's history
//! shows whether that has replaced the last write, or whether the write is missing.
//!
//! Invariants:
//! - A write counts as read back only after its value was read at its revision.
//! - Any observation that contradicts the ledger is a violation, regardless of the cause.
//! - The newest `ENTRIES_MAX` writes of each key are retained. Older writes are discarded only
//!   after they were read back.

use std::collections::VecDeque;

use serde::Serialize;

/// Number of writes per key that are retained for audits.
const ENTRIES_MAX: usize = 4096;
/// Writes to a key pause while this many have not been read back.
const UNREAD_MAX: usize = 64;
/// Maximum number of violation messages. Lost writes are still counted beyond it.
const VIOLATIONS_MAX: usize = 32;

/// Write counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct WriteCounts {
    pub(super) acknowledged: u64,
    /// Acknowledged writes whose value was read at their revision.
    pub(super) read_back: u64,
    /// Acknowledged writes that are missing.
    pub(super) lost: u64,
    /// Writes that were definitely not applied.
    pub(super) refused: u64,
    /// Writes with an unknown outcome.
    pub(super) unknown: u64,
    /// Unknown writes that turned out to be applied.
    pub(super) unknown_done: u64,
    /// Unknown writes that turned out not to be applied.
    pub(super) unknown_not_done: u64,
    /// Changes of other clients to the demo's keys.
    pub(super) outside: u64,
    /// Acknowledged writes that another client compacted before they were read back.
    pub(super) compacted: u64,
}

/// A write that is about to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) key: String,
    /// The value, which is unique to this write.
    pub(super) number: u64,
    /// The expected revision of the key, or 0 if it must not exist.
    pub(super) expect: i64,
}

/// A version of a key, as returned by the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Observation {
    pub(super) revision: i64,
    /// The value, or `None` if it is not a number.
    pub(super) number: Option<u64>,
    pub(super) is_deletion: bool,
}

/// A linearizable read of a key's history.
#[derive(Debug)]
pub(super) struct Versions {
    /// Newest first.
    pub(super) observed: Vec<Observation>,
    /// Versions before this revision may have been discarded.
    pub(super) compacted: i64,
}

/// An applied write.
#[derive(Clone, Copy, Debug)]
struct Entry {
    revision: i64,
    number: Option<u64>,
    is_deletion: bool,
    acknowledged: bool,
    read_back: bool,
}

/// The writes of one key.
#[derive(Debug, Default)]
struct Chain {
    /// Applied writes in revision order.
    entries: VecDeque<Entry>,
    in_flight: Option<u64>,
    /// Writes with an unknown outcome since the last applied write.
    unresolved: Vec<u64>,
    /// The newest writes that must never be applied.
    unapplied: VecDeque<u64>,
    /// Whether the key was seen in a later state that no write explains.
    is_in_doubt: bool,
}

/// The expected history of all keys. Methods identify a key by its index.
#[derive(Debug)]
pub(super) struct Ledger {
    chains: Vec<Chain>,
    next: u64,
    counts: WriteCounts,
    violations: Vec<String>,
}

impl Ledger {
    pub(super) fn new(keys: usize) -> Ledger {
        Ledger {
            chains: (0..keys).map(|_| Chain::default()).collect(),
            next: 1,
            counts: WriteCounts::default(),
            violations: Vec::new(),
        }
    }

    pub(super) fn counts(&self) -> WriteCounts {
        self.counts
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }

    pub(super) fn key_count(&self) -> usize {
        self.chains.len()
    }

    /// Starts the next write of a key. Returns `None` while its earlier writes need a check.
    pub(super) fn begin_write(&mut self, index: usize) -> Option<Write> {
        let chain = &mut self.chains[index];
        let unread = chain.entries.iter().filter(|entry| !entry.read_back);
        if chain.is_in_doubt || unread.count() >= UNREAD_MAX {
            return None;
        }
        let number = self.next;
        self.next += 1;
        chain.in_flight = Some(number);
        let current = chain.entries.back().filter(|entry| !entry.is_deletion);
        Some(Write {
            key: key(index),
            number,
            expect: current.map_or(0, |entry| entry.revision),
        })
    }

    pub(super) fn record_ack(&mut self, index: usize, number: u64, revision: i64) {
        self.counts.acknowledged += 1;
        let last = self.chains[index].last_revision();
        if revision <= last {
            let message = format!(
                "{} was written at revision {revision}, after revision {last}",
                key(index)
            );
            self.add_violation(message);
        }
        let chain = &mut self.chains[index];
        chain.in_flight = None;
        // The comparison succeeded, so the unresolved writes can no longer apply.
        chain.resolve(None, &mut self.counts);
        chain.push(Entry {
            revision,
            number: Some(number),
            is_deletion: false,
            acknowledged: true,
            read_back: false,
        });
    }

    /// Records that the in-flight write was definitely not applied.
    pub(super) fn record_rejection(&mut self, index: usize) {
        self.counts.refused += 1;
        let chain = &mut self.chains[index];
        let rejected = chain.in_flight.take();
        chain.never_apply(rejected);
    }

    /// Records that the outcome of the in-flight write is unknown.
    pub(super) fn record_unknown(&mut self, index: usize) {
        self.counts.unknown += 1;
        let chain = &mut self.chains[index];
        chain.unresolved.extend(chain.in_flight.take());
    }

    /// Records that the in-flight write failed its comparison against `observed`.
    pub(super) fn record_conflict(&mut self, index: usize, observed: Option<&Observation>) {
        let chain = &mut self.chains[index];
        let failed = chain.in_flight.take();
        chain.never_apply(failed);
        let last = chain.last_revision();
        let Some(older) = observed.filter(|seen| seen.revision <= last) else {
            chain.is_in_doubt = true;
            return;
        };
        self.record_loss(index, last, &describe(observed));
        // Continue from the observed state, so that the loss is reported only once.
        self.chains[index].entries.clear();
        self.chains[index].adopt(older);
    }

    /// Returns the keys that are in doubt and have no write in flight, each with its last revision.
    pub(super) fn doubts(&self) -> Vec<(usize, i64)> {
        let chains = self.chains.iter().enumerate();
        let doubts = chains.filter(|(_, chain)| chain.is_in_doubt && chain.in_flight.is_none());
        doubts
            .map(|(index, chain)| (index, chain.last_revision()))
            .collect()
    }

    /// Resolves one of the `doubts` with the key's history since its revision `last`.
    pub(super) fn explain(&mut self, index: usize, last: i64, versions: &Versions) {
        let chain = &mut self.chains[index];
        if !chain.is_in_doubt || chain.in_flight.is_some() || chain.last_revision() != last {
            // Another reader was faster.
            return;
        }
        chain.is_in_doubt = false;
        let newer = versions
            .observed
            .iter()
            .rev()
            .filter(|it| it.revision > last);
        let mut newer = newer.peekable();
        let Some(first) = newer.peek().map(|it| it.number) else {
            if last >= versions.compacted || !versions.observed.is_empty() {
                self.record_loss(index, last, "another state, without a later change");
            }
            // A compaction also discards a deletion. Continue with whatever is there.
            self.check_history(index, 0, last, versions);
            self.chains[index].entries.clear();
            return;
        };
        let is_own = chain.resolve(first, &mut self.counts);
        self.counts.outside += (newer.clone().count() - usize::from(is_own)) as u64;
        self.check_history(index, last, last, versions);
        for version in newer {
            if let Some(number) = version
                .number
                .filter(|it| self.chains[index].unapplied.contains(it))
            {
                self.add_violation(format!(
                    "{}: the failed write {number} was applied",
                    key(index)
                ));
            }
            self.chains[index].adopt(version);
        }
    }

    /// Returns, for each key, the minimum revision that a read starting now must observe.
    pub(super) fn floor(&self) -> Vec<i64> {
        self.chains.iter().map(Chain::last_revision).collect()
    }

    /// Checks the result of a linearizable read that started when the key was at revision `floor`.
    pub(super) fn check_read(&mut self, index: usize, floor: i64, observed: Option<&Observation>) {
        let chain = &mut self.chains[index];
        let Some(observed) = observed else {
            let mut since = chain
                .entries
                .iter()
                .rev()
                .take_while(|it| it.revision >= floor);
            let is_explained =
                floor == 0 || chain.entries.is_empty() || since.any(|it| it.is_deletion);
            chain.is_in_doubt |= !is_explained;
            return;
        };
        if observed.revision > chain.last_revision() {
            // The writer records its own write once it learns the outcome.
            let is_own =
                |number| chain.in_flight == Some(number) || chain.unresolved.contains(&number);
            chain.is_in_doubt |= !observed.number.is_some_and(is_own);
        } else if observed.revision >= floor
            && chain
                .entry(observed.revision)
                .is_some_and(|it| it.number == observed.number)
        {
            chain.mark_read_back(observed.revision, &mut self.counts);
        } else {
            self.record_loss(index, floor, &describe(Some(observed)));
        }
    }

    /// Returns the keys with overwritten versions that were not read back. Verifying those takes a
    /// history read.
    pub(super) fn unverified_keys(&self) -> Vec<usize> {
        let is_behind = |chain: &Chain| {
            let older = chain.entries.len().saturating_sub(1);
            chain.entries.iter().take(older).any(|e| !e.read_back)
        };
        (0..self.chains.len())
            .filter(|index| is_behind(&self.chains[*index]))
            .collect()
    }

    /// Returns the key's oldest revision that was not read back, or with `all` its oldest retained
    /// revision.
    pub(super) fn oldest(&self, index: usize, all: bool) -> Option<i64> {
        let mut entries = self.chains[index].entries.iter();
        let oldest = entries.find(|entry| all || !entry.read_back)?;
        Some(oldest.revision)
    }

    /// Checks the writes in `from..=floor` against the key's history.
    pub(super) fn check_history(
        &mut self,
        index: usize,
        from: i64,
        floor: i64,
        versions: &Versions,
    ) {
        let entries: Vec<Entry> = self.chains[index]
            .entries
            .iter()
            .filter(|entry| entry.revision >= from && entry.revision <= floor)
            .copied()
            .collect();
        for entry in entries {
            let mut observed = versions.observed.iter();
            let matching = observed.find(|observed| observed.revision == entry.revision);
            let chain = &mut self.chains[index];
            if matching.is_some_and(|observed| observed.number == entry.number) {
                chain.mark_read_back(entry.revision, &mut self.counts);
            } else if matching.is_none() && entry.revision <= versions.compacted {
                let unread = chain.set_read_back(entry.revision);
                self.counts.compacted += u64::from(unread);
            } else {
                self.record_loss(index, entry.revision, &describe(matching));
            }
        }
    }

    pub(super) fn add_violation(&mut self, message: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(message);
        }
    }

    fn record_loss(&mut self, index: usize, revision: i64, actual: &str) {
        let chain = &mut self.chains[index];
        let entry = chain.entry(revision).copied();
        let number = entry.and_then(|entry| entry.number);
        let value = number.map_or_else(String::new, |number| format!(" with value {number}"));
        if entry.is_some_and(|entry| entry.acknowledged) {
            self.counts.lost += 1;
        }
        // Remove the entry, so that the loss is reported only once.
        chain.entries.retain(|entry| entry.revision != revision);
        self.add_violation(format!(
            "{}: expected revision {revision}{value}, found {actual}",
            key(index)
        ));
    }
}

impl Chain {
    fn last_revision(&self) -> i64 {
        self.entries.back().map_or(0, |entry| entry.revision)
    }

    fn entry(&self, revision: i64) -> Option<&Entry> {
        Some(&self.entries[self.position(revision)?])
    }

    fn position(&self, revision: i64) -> Option<usize> {
        self.entries
            .binary_search_by_key(&revision, |entry| entry.revision)
            .ok()
    }

    fn mark_read_back(&mut self, revision: i64, counts: &mut WriteCounts) {
        counts.read_back += u64::from(self.set_read_back(revision));
    }

    /// Returns whether the entry is an acknowledged write that was still to be read back.
    fn set_read_back(&mut self, revision: i64) -> bool {
        let entry = self
            .position(revision)
            .map(|index| &mut self.entries[index]);
        entry.is_some_and(|entry| {
            !std::mem::replace(&mut entry.read_back, true) && entry.acknowledged
        })
    }

    /// Settles the unresolved writes, given the value that has followed the last entry. Returns
    /// whether it is one of them.
    fn resolve(&mut self, next: Option<u64>, counts: &mut WriteCounts) -> bool {
        let mut others = std::mem::take(&mut self.unresolved);
        let total = others.len();
        others.retain(|number| Some(*number) != next);
        let is_applied = others.len() < total;
        counts.unknown_done += u64::from(is_applied);
        counts.unknown_not_done += others.len() as u64;
        self.never_apply(others);
        is_applied
    }

    fn never_apply(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.unapplied.extend(numbers);
        let excess = self.unapplied.len().saturating_sub(ENTRIES_MAX);
        self.unapplied.drain(..excess);
    }

    /// Continues from a version that was not acknowledged to the writer.
    fn adopt(&mut self, version: &Observation) {
        self.push(Entry {
            revision: version.revision,
            number: version.number,
            is_deletion: version.is_deletion,
            acknowledged: false,
            read_back: true,
        });
    }

    fn push(&mut self, entry: Entry) {
        self.entries.push_back(entry);
        while self.entries.len() > ENTRIES_MAX && self.entries.front().is_some_and(|e| e.read_back)
        {
            self.entries.pop_front();
        }
    }
}

pub(super) fn key(index: usize) -> String {
    format!("{PREFIX}{index:02}")
}

/// The prefix of all workload keys.
pub(super) const PREFIX: &str = "demo/";

fn describe(observed: Option<&Observation>) -> String {
    match observed {
        None => "no value".to_owned(),
        Some(Observation {
            revision, number, ..
        }) => {
            let number = number.map_or_else(|| "another value".to_owned(), |n| n.to_string());
            format!("{number} at revision {revision}")
        }
    }
}

#[cfg(test)]
mod tests;
