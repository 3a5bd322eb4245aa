//! A reference model of the WAL that tracks every state since the last sync, and a driver that
//! applies each operation to both the model and the WAL.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::id::{LogId, LogIndex, NodeId, Term};
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::wal::{LogEntry, Recovered, Wal, WalError, WalOptions};

pub(crate) const DIR: &str = "/node/wal";

/// Small segments and a tiny in-memory tail, so that short runs cross many boundaries.
pub(crate) const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4096,
    tail_bytes_max: 1000,
    salt: 77,
};

pub(crate) struct SplitMix64(pub(crate) u64);

impl SplitMix64 {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Op {
    /// Appends entries with these payload lengths.
    Append(Vec<usize>),
    Vote(u64),
    /// Keeps this percentage of the entries.
    Truncate(u64),
    TruncateAll,
    /// Purges this percentage of the entries.
    Purge(u64),
    /// Purges this many entries past the end, as after installing a snapshot.
    PurgeBeyond(u64),
    Sync,
}

impl Op {
    pub(crate) fn random(rng: &mut SplitMix64) -> Op {
        match rng.below(20) {
            0..9 => Op::Append((0..rng.below(4)).map(|_| payload_len(rng)).collect()),
            9..11 => Op::Vote(rng.below(1000)),
            11 | 12 => Op::Truncate(rng.below(100)),
            13 if rng.below(5) == 0 => Op::TruncateAll,
            13 | 14 => Op::Purge(rng.below(101)),
            15 if rng.below(5) == 0 => Op::PurgeBeyond(rng.below(4)),
            _ => Op::Sync,
        }
    }
}

fn payload_len(rng: &mut SplitMix64) -> usize {
    match rng.below(12) {
        0 => 0,
        1 => 5000,
        2..5 => rng.below(1500) as usize,
        _ => rng.below(100) as usize,
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) vote: Option<Bytes>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
    pub(crate) entries: BTreeMap<u64, LogEntry>,
}

impl State {
    fn describe(&self) -> String {
        let text = |id: Option<LogId>| id.map(|id| format!("{}/{}", id.index, id.term));
        let purged = text(self.purged);
        let last = text(self.last);
        let vote = self.vote.as_ref().map(|vote| String::from_utf8_lossy(vote));
        let entries: Vec<_> = self.entries.values().map(|e| text(Some(e.id))).collect();
        format!("{vote:?} purged {purged:?} last {last:?} entries {entries:?}")
    }

    fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index.0 + 1)
    }

    fn id_at_percent(&self, percent: u64) -> Option<LogId> {
        let nth = self.entries.len() as u64 * percent / 100;
        Some(self.entries.values().nth(nth as usize)?.id)
    }

    pub(crate) fn purge(&mut self, upto: LogId) {
        self.entries.retain(|index, _| *index > upto.index.0);
        self.purged = Some(upto);
        if self.entries.is_empty() {
            self.last = Some(upto);
        }
    }

    fn truncate(&mut self, last: Option<LogId>) {
        self.last = last.or(self.purged);
        let next = self.next_index();
        self.entries.retain(|index, _| *index < next);
    }
}

/// A WAL paired with its model.
pub(crate) struct Driver {
    pub(crate) disk: MemoryDisk,
    pub(crate) wal: Wal,
    /// Every state since the last sync; the first one is durable.
    pub(crate) states: Vec<State>,
    pub(crate) term: u64,
}

impl Driver {
    pub(crate) fn new(disk: &MemoryDisk) -> Result<Self, WalError> {
        Self::open(disk, &[State::default()], 1)
    }

    /// Opens the WAL. Panics unless it recovers to one of `states`.
    pub(crate) fn open(disk: &MemoryDisk, states: &[State], term: u64) -> Result<Self, WalError> {
        let (wal, recovered) = open_wal(disk, OPTIONS)?;
        let actual = State {
            vote: recovered.vote,
            purged: recovered.purged,
            last: recovered.last,
            entries: read_all(&wal),
        };
        if !states.contains(&actual) {
            let allowed: Vec<_> = states.iter().map(State::describe).collect();
            panic!("recovered {}\nallowed: {allowed:#?}", actual.describe());
        }
        Ok(Driver {
            disk: disk.clone(),
            wal,
            states: vec![actual],
            term,
        })
    }

    /// Restarts after a power loss.
    pub(crate) fn crash(&self, seed: u64) -> Driver {
        Driver::open(&self.disk.crash(seed), &self.states, self.term).unwrap()
    }

    /// Restarts after a process crash.
    pub(crate) fn kill(&self) -> Driver {
        Driver::open(&self.disk.kill(), &self.states, self.term).unwrap()
    }

    /// Restarts after a clean shutdown.
    pub(crate) fn close(mut self) -> Driver {
        self.mark_durable();
        self.wal.close().unwrap();
        Driver::open(&self.disk.kill(), &self.states, self.term).unwrap()
    }

    pub(crate) fn append_and_sync(&mut self, lengths: Vec<usize>) {
        self.apply(&Op::Append(lengths)).unwrap();
        self.apply(&Op::Sync).unwrap();
    }

    pub(crate) fn state(&self) -> &State {
        self.states.last().unwrap()
    }

    /// Applies `op`. The states it produces are valid recovery results even if it fails.
    pub(crate) fn apply(&mut self, op: &Op) -> Result<(), WalError> {
        let mut state = self.state().clone();
        match op {
            Op::Append(lengths) => {
                self.term += 1;
                let mut entries = Vec::new();
                for &length in lengths {
                    let entry = entry(state.next_index(), self.term, length);
                    state.last = Some(entry.id);
                    state.entries.insert(entry.id.index.0, entry.clone());
                    self.states.push(state.clone());
                    entries.push(entry);
                }
                self.wal.append(entries)
            }
            Op::Vote(number) => {
                let vote = Bytes::from(format!("vote {number}"));
                state.vote = Some(vote.clone());
                self.states.push(state);
                self.wal.save_vote(vote)
            }
            Op::Truncate(percent) => {
                let Some(last) = state.id_at_percent(*percent) else {
                    return Ok(());
                };
                state.truncate(Some(last));
                self.states.push(state);
                self.wal.truncate_after(Some(last))
            }
            Op::TruncateAll => {
                state.truncate(None);
                self.states.push(state);
                self.wal.truncate_after(None)
            }
            Op::Purge(percent) => {
                let Some(upto) = state.id_at_percent(*percent).or(state.last) else {
                    return Ok(());
                };
                self.purge(state, upto)
            }
            Op::PurgeBeyond(distance) => {
                let upto = entry(state.next_index() + distance, self.term, 0).id;
                self.purge(state, upto)
            }
            Op::Sync => {
                self.wal.sync()?;
                self.mark_durable();
                self.wal.sync_and_seal()
            }
        }
    }

    /// Marks the latest state as durable, so that recovery may not yield an earlier one.
    pub(crate) fn mark_durable(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }

    /// Asserts that the WAL matches the latest model state.
    pub(crate) fn check(&self) {
        let state = self.wal.reader().state();
        assert_eq!(state.purged, self.state().purged);
        assert_eq!(state.last, self.state().last);
        assert_eq!(read_all(&self.wal), self.state().entries);
    }

    fn purge(&mut self, mut state: State, upto: LogId) -> Result<(), WalError> {
        if state.purged.is_some_and(|id| id.index >= upto.index) {
            return self.wal.purge(upto);
        }
        state.purge(upto);
        self.states.push(state);
        self.wal.purge(upto)?;
        self.mark_durable();
        Ok(())
    }
}

/// Returns a driver for an empty WAL on its own disk.
pub(crate) fn driver() -> Driver {
    Driver::new(&MemoryDisk::new()).unwrap()
}

pub(crate) fn open_wal(
    disk: &MemoryDisk,
    options: WalOptions,
) -> Result<(Wal, Recovered), WalError> {
    Wal::open(Arc::new(disk.clone()), Path::new(DIR), options)
}

pub(crate) fn range(from: u64, to: u64) -> std::ops::Range<LogIndex> {
    LogIndex(from)..LogIndex(to)
}

pub(crate) fn entry(index: u64, term: u64, length: usize) -> LogEntry {
    let id = LogId {
        index: LogIndex(index),
        term: Term(term),
        leader: NodeId(term % 3),
    };
    let payload = (0..length).map(|i| (index as usize * 31 + term as usize * 7 + i) as u8);
    LogEntry {
        id,
        payload: payload.collect(),
    }
}

/// Reads all entries in batches of increasing size.
pub(crate) fn read_all(wal: &Wal) -> BTreeMap<u64, LogEntry> {
    let reader = wal.reader();
    let state = reader.state();
    let (Some(last), mut entries) = (state.last, BTreeMap::new()) else {
        return BTreeMap::new();
    };
    // A log that was never purged may begin anywhere; these tests begin at 0.
    let mut next = state.purged.map_or(0, |purged| purged.index.0 + 1);
    let mut bytes_max = 1;
    while next <= last.index.0 {
        let end = LogIndex(last.index.0 + 10);
        let batch = reader.read(LogIndex(next)..end, bytes_max).unwrap();
        assert!(!batch.is_empty(), "expected at least one entry");
        for entry in batch {
            assert_eq!(entry.id.index.0, next, "gap in the log");
            entries.insert(next, entry);
            next += 1;
        }
        bytes_max = bytes_max * 3 + 200;
    }
    entries
}
