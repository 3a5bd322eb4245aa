//! Records the demo's writes and checks reads against them.
//!
//! Each key has one writer, and each write is a compare-and-swap on the last known revision. The
//! writes of a key therefore form a chain: an acknowledged write proves that the previous one was
//! intact. A write with an unknown outcome is resolved by the next write, which either succeeds, so
//! that the earlier one can no longer apply, or observes the earlier one's value.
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
}

/// An applied write.
#[derive(Clone, Copy, Debug)]
struct Entry {
    revision: i64,
    number: u64,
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

    /// Starts the next write of a key. Returns `None` while too many have not been read back.
    pub(super) fn begin_write(&mut self, index: usize) -> Option<Write> {
        let chain = &mut self.chains[index];
        let unread = chain.entries.iter().filter(|entry| !entry.read_back);
        if unread.count() >= UNREAD_MAX {
            return None;
        }
        let number = self.next;
        self.next += 1;
        chain.in_flight = Some(number);
        Some(Write {
            key: key(index),
            number,
            expect: chain.entries.back().map_or(0, |entry| entry.revision),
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
        self.counts.unknown_not_done += chain.unresolved.len() as u64;
        chain.unresolved.clear();
        chain.push(Entry {
            revision,
            number,
            acknowledged: true,
            read_back: false,
        });
    }

    /// Records that the in-flight write was definitely not applied.
    pub(super) fn record_rejection(&mut self, index: usize) {
        self.counts.refused += 1;
        self.chains[index].in_flight = None;
    }

    /// Records that the outcome of the in-flight write is unknown.
    pub(super) fn record_unknown(&mut self, index: usize) {
        self.counts.unknown += 1;
        let chain = &mut self.chains[index];
        chain.unresolved.extend(chain.in_flight.take());
    }

    /// Records that the in-flight write failed its comparison against `observed`. That is a loss
    /// unless an unresolved write explains it.
    pub(super) fn record_conflict(&mut self, index: usize, observed: Option<Observation>) {
        let chain = &mut self.chains[index];
        chain.in_flight = None;
        let last = chain.last_revision();
        let unresolved = std::mem::take(&mut chain.unresolved);
        let newer = observed.as_ref().filter(|seen| seen.revision > last);
        if let Some(number) = newer.and_then(|seen| seen.number)
            && unresolved.contains(&number)
        {
            self.counts.unknown_done += 1;
            self.counts.unknown_not_done += unresolved.len() as u64 - 1;
        } else {
            self.record_loss(index, last, &describe(observed.as_ref()));
            // Continue from the observed state, so that the loss is reported only once.
            self.chains[index].entries.clear();
        }
        if let Some(observed) = observed {
            self.chains[index].push(Entry {
                revision: observed.revision,
                number: observed.number.unwrap_or(0),
                acknowledged: false,
                read_back: true,
            });
        }
    }

    /// Returns, for each key, the minimum revision that a read starting now must observe.
    pub(super) fn floor(&self) -> Vec<i64> {
        self.chains.iter().map(Chain::last_revision).collect()
    }

    /// Checks the result of a linearizable read that started when the key was at revision `floor`.
    pub(super) fn check_read(&mut self, index: usize, floor: i64, observed: Option<&Observation>) {
        match observed {
            None if floor == 0 => return,
            Some(observed) if observed.revision >= floor => {
                let chain = &mut self.chains[index];
                if let Some(entry) = chain.entry(observed.revision) {
                    let number = entry.number;
                    if observed.number == Some(number) {
                        chain.mark_read_back(observed.revision, &mut self.counts);
                        return;
                    }
                } else if observed.revision > chain.last_revision()
                    && let Some(number) = observed.number
                    && (chain.in_flight == Some(number) || chain.unresolved.contains(&number))
                {
                    // The writer records this write once it learns the outcome.
                    return;
                }
            }
            _ => {}
        }
        self.record_loss(index, floor, &describe(observed));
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

    /// Checks a linearizable history read. `observed` lists all versions of the key in
    /// `from..=floor`, newest first.
    pub(super) fn check_history(
        &mut self,
        index: usize,
        from: i64,
        floor: i64,
        observed: &[Observation],
    ) {
        let entries: Vec<Entry> = self.chains[index]
            .entries
            .iter()
            .filter(|entry| entry.revision >= from && entry.revision <= floor)
            .copied()
            .collect();
        for entry in entries {
            let matching = observed
                .iter()
                .find(|observed| observed.revision == entry.revision);
            if matching.is_some_and(|observed| observed.number == Some(entry.number)) {
                self.chains[index].mark_read_back(entry.revision, &mut self.counts);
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
        let value = entry.map_or_else(String::new, |entry| format!(" with value {}", entry.number));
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
        if let Some(entry) = self
            .position(revision)
            .map(|index| &mut self.entries[index])
            && !entry.read_back
        {
            entry.read_back = true;
            counts.read_back += u64::from(entry.acknowledged);
        }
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
        Some(Observation { revision, number }) => {
            let number = number.map_or_else(|| "another value".to_owned(), |n| n.to_string());
            format!("{number} at revision {revision}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(revision: i64, number: u64) -> Observation {
        Observation {
            revision,
            number: Some(number),
        }
    }

    /// Returns a ledger in which key 0 was written at revisions 5 and 8, and the two values.
    fn two_writes() -> (Ledger, u64, u64) {
        let mut ledger = Ledger::new(2);
        let first = ledger.begin_write(0).unwrap();
        assert_eq!(first.expect, 0);
        ledger.record_ack(0, first.number, 5);
        let second = ledger.begin_write(0).unwrap();
        assert_eq!(second.expect, 5);
        ledger.record_ack(0, second.number, 8);
        (ledger, first.number, second.number)
    }

    #[test]
    fn write_counts_as_read_back_only_once() {
        let (mut ledger, first, second) = two_writes();
        assert_eq!(ledger.counts().acknowledged, 2);
        let floor = ledger.floor();
        assert_eq!(floor, [8, 0]);
        ledger.check_read(0, floor[0], Some(&version(8, second)));
        ledger.check_read(0, floor[0], Some(&version(8, second)));
        ledger.check_read(1, floor[1], None);
        assert_eq!(ledger.counts().read_back, 1);
        assert_eq!(
            ledger.unverified_keys(),
            [0],
            "the older write was not read"
        );
        let history = [version(8, second), version(5, first)];
        ledger.check_history(0, 5, 8, &history);
        assert_eq!(ledger.counts().read_back, 2);
        assert!(ledger.unverified_keys().is_empty());
        assert!(ledger.violations().is_empty());
    }

    #[test]
    fn every_check_detects_a_lost_write() {
        type Check = fn(&mut Ledger, u64, u64);
        let cases: [(&str, Check); 6] = [
            ("missing key", |ledger, _, _| ledger.check_read(0, 8, None)),
            ("an older value", |ledger, first, _| {
                ledger.check_read(0, 8, Some(&version(5, first)));
            }),
            ("another value", |ledger, _, _| {
                ledger.check_read(0, 8, Some(&version(8, 999)));
            }),
            ("a value that was never written", |ledger, _, _| {
                ledger.check_read(0, 8, Some(&version(9, 999)));
            }),
            ("not in the history", |ledger, first, _| {
                ledger.check_history(0, 5, 8, &[version(5, first)]);
            }),
            ("conflict with an older value", |ledger, first, _| {
                let _next = ledger.begin_write(0).unwrap();
                ledger.record_conflict(0, Some(version(5, first)));
            }),
        ];
        for (case, check) in cases {
            let (mut ledger, first, second) = two_writes();
            check(&mut ledger, first, second);
            assert_eq!(ledger.counts().lost, 1, "{case}");
            let violations = ledger.violations();
            assert_eq!(violations.len(), 1, "{case}: {violations:?}");
            assert!(violations[0].contains("demo/00"), "{case}: {violations:?}");
            assert!(
                violations[0].contains("revision 8"),
                "{case}: {violations:?}"
            );
        }
    }

    #[test]
    fn non_increasing_revision_is_a_violation() {
        let (mut ledger, _, _) = two_writes();
        let next = ledger.begin_write(0).unwrap();
        ledger.record_ack(0, next.number, 8);
        assert_eq!(ledger.violations().len(), 1);
    }

    #[test]
    fn next_write_resolves_unknown_outcome() {
        let (mut ledger, _, second) = two_writes();
        let lost = ledger.begin_write(0).unwrap();
        ledger.record_unknown(0);
        // An unresolved write may or may not be visible.
        ledger.check_read(0, 8, Some(&version(9, lost.number)));
        ledger.check_read(0, 8, Some(&version(8, second)));
        assert!(ledger.violations().is_empty());
        let next = ledger.begin_write(0).unwrap();
        assert_eq!(next.expect, 8);
        ledger.record_ack(0, next.number, 10);
        let counts = ledger.counts();
        assert_eq!((counts.unknown, counts.unknown_not_done), (1, 1));
        // Once resolved as not applied, it must never be visible.
        ledger.check_read(0, 10, Some(&version(11, lost.number)));
        assert_eq!(ledger.violations().len(), 1);

        let (mut ledger, _, _) = two_writes();
        let done = ledger.begin_write(0).unwrap();
        ledger.record_unknown(0);
        let _next = ledger.begin_write(0).unwrap();
        ledger.record_conflict(0, Some(version(9, done.number)));
        let counts = ledger.counts();
        assert_eq!((counts.unknown, counts.unknown_done), (1, 1));
        assert_eq!(counts.acknowledged, 2, "the write was not acknowledged");
        assert!(ledger.violations().is_empty());
        assert_eq!(ledger.begin_write(0).unwrap().expect, 9);
    }

    #[test]
    fn visible_rejected_write_is_a_violation() {
        let (mut ledger, _, _) = two_writes();
        let rejected = ledger.begin_write(0).unwrap();
        ledger.record_rejection(0);
        assert_eq!(ledger.counts().refused, 1);
        ledger.check_read(0, 8, Some(&version(9, rejected.number)));
        assert_eq!(ledger.violations().len(), 1);
    }

    #[test]
    fn writes_pause_until_read_back() {
        let mut ledger = Ledger::new(1);
        for revision in 1..=UNREAD_MAX as i64 {
            let write = ledger.begin_write(0).unwrap();
            ledger.record_ack(0, write.number, revision);
        }
        assert_eq!(ledger.begin_write(0), None);
        assert_eq!(ledger.oldest(0, false), Some(1));
        let last = UNREAD_MAX as i64;
        ledger.check_read(0, last, Some(&version(last, UNREAD_MAX as u64)));
        assert!(ledger.begin_write(0).is_some());
    }

    #[test]
    fn retained_entries_are_bounded() {
        let mut ledger = Ledger::new(1);
        for revision in 1..=2 * ENTRIES_MAX as i64 {
            let write = ledger.begin_write(0).unwrap();
            ledger.record_ack(0, write.number, revision);
            ledger.check_read(0, revision, Some(&version(revision, write.number)));
        }
        assert_eq!(ledger.chains[0].entries.len(), ENTRIES_MAX);
        assert_eq!(ledger.counts().read_back, 2 * ENTRIES_MAX as u64);
    }
}
