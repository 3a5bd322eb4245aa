//! A fixed-size summary of the names with the highest cost.
//!
//! It is the Space-Saving algorithm of Metwally, Agrawal and El Abbadi, split into small sets so
//! that an update takes constant time.
//!
//! Invariants:
//! - A name with more than `1 / WAYS` of the cost of its set is present.
//! - The work of a name covers only the time since it entered, so it is never overstated.

const SETS: usize = 32;
const WAYS: usize = 8;

/// The cost of a request and of a scanned key, relative to that of a transferred byte.
const REQUEST_COST: u64 = 1024;
const KEY_COST: u64 = 128;

/// The work that a source caused. It omits latency, which would blame the clients that had to wait.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    pub(super) requests: u64,
    pub(super) bytes: u64,
    pub(super) keys: u64,
    pub(super) refused: u64,
}

impl Work {
    pub(super) fn cost(&self) -> u64 {
        self.requests * REQUEST_COST + self.bytes + self.keys * KEY_COST
    }

    pub(super) fn add(&mut self, other: &Work) {
        self.requests += other.requests;
        self.bytes += other.bytes;
        self.keys += other.keys;
        self.refused += other.refused;
    }
}

#[derive(Debug, Default)]
struct Entry {
    name: Vec<u8>,
    /// The cost of this name and of those that it replaced.
    weight: u64,
    work: Work,
}

#[derive(Debug)]
pub(super) struct Summary(Vec<[Entry; WAYS]>);

impl Default for Summary {
    fn default() -> Summary {
        Summary((0..SETS).map(|_| Default::default()).collect())
    }
}

impl Summary {
    pub(super) fn add(&mut self, name: &[u8], work: &Work) {
        let set = &mut self.0[set_of(name)];
        let way = set.iter().position(|entry| entry.name == name);
        let way = way.unwrap_or_else(|| {
            let lightest = (0..WAYS).min_by_key(|way| set[*way].weight).unwrap_or(0);
            name.clone_into(&mut set[lightest].name);
            set[lightest].work = Work::default();
            lightest
        });
        set[way].weight += work.cost();
        set[way].work.add(work);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Work)> {
        let used = self.0.iter().flatten().filter(|entry| entry.weight > 0);
        used.map(|entry| (&entry.name[..], &entry.work))
    }
}

/// Hashes the end of a name, where addresses and prefixes differ.
fn set_of(name: &[u8]) -> usize {
    let end = match name.last_chunk() {
        Some(end) => u64::from_be_bytes(*end),
        None => name
            .iter()
            .fold(0, |end, byte| (end << 8) | u64::from(*byte)),
    };
    (end.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SETS.ilog2())) as usize
}
