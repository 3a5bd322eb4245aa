//! Generates random requests over a few keys, to maximize contention.

use bytes::Bytes;
use hstore_check::history::{Call, Consistency};
use hstore_core::command::{Compare, CompareTarget, Delete, Operation, Put, Relation, Txn};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_workload::kv::{self, unconditional};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

use super::watcher::WatchMix;

/// The workload parameters.
#[derive(Clone, Debug)]
pub struct Mix {
    /// The number of keys.
    pub keys: u32,
    /// The maximum padding after a value's unique prefix, in bytes.
    pub value_bytes_max: usize,
    /// The mean pause between a client's requests.
    pub pause: Duration,
    /// The percentage of requests that are reads.
    pub reads_percent: u32,
    /// The percentage of reads that are serializable.
    pub serializable_percent: u32,
    /// The percentage of writes that are deletions.
    pub deletes_percent: u32,
    /// Compactions per thousand requests.
    pub compacts_permille: u32,
    /// Whether to record serializable reads as linearizable. The checker must detect this negative
    /// control.
    pub lie: bool,
    /// The number of lease clients.
    pub tenants: u32,
    /// The number of lock clients. They must run alone: their operations are not in the history, so
    /// the history checker is skipped.
    pub lockers: u32,
    /// The number of clients that change users, roles and permissions. If nonzero, most key-value
    /// clients and watchers authenticate as users.
    pub auth_admins: u32,
    /// The number of clients that change settings.
    pub settings_admins: u32,
    /// Whether padding is incompressible, so that it counts against the quota.
    pub rough: bool,
    /// The watch workload.
    pub watching: WatchMix,
    /// The number of nodes that clients connect to, or `None` for all.
    pub doors: Option<usize>,
}

impl Default for Mix {
    fn default() -> Mix {
        Mix {
            keys: 4,
            value_bytes_max: 64,
            pause: Duration::from_millis(60),
            reads_percent: 40,
            serializable_percent: 20,
            deletes_percent: 10,
            compacts_permille: 5,
            lie: false,
            tenants: 1,
            lockers: 0,
            auth_admins: 0,
            settings_admins: 0,
            rough: false,
            watching: WatchMix::default(),
            doors: None,
        }
    }
}

/// The latest revisions that a client has observed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastSeen {
    pub(super) revision: Revision,
    /// The mod revision of the last key read.
    pub(super) mod_revision: i64,
}

pub(super) fn key(number: u32) -> Bytes {
    Bytes::from(format!("k{number}"))
}

/// Returns a put of `unique` followed by `padding` dots.
pub(super) fn put(key: Bytes, unique: &str, padding: usize, prev_kv: bool) -> Put {
    Put {
        prev_kv,
        ..kv::put(key, unique.to_owned() + &".".repeat(padding))
    }
}

/// Makes the padding of all values incompressible. Its first byte stays as a delimiter, so values
/// remain unique.
pub(super) fn randomize_padding(call: &mut Call) {
    fn txn(inner: &mut Txn) {
        for step in inner.then.iter_mut().chain(&mut inner.otherwise) {
            match step {
                Operation::Put(put) => randomize_put(put),
                Operation::Txn(inner) => txn(inner),
                Operation::Delete(_) | Operation::Range(_) => {}
            }
        }
    }
    match call {
        Call::Put(put) => randomize_put(put),
        Call::Txn(inner) => txn(inner),
        Call::Compact(_) | Call::Delete(_) | Call::Range { .. } => {}
    }
}

fn randomize_put(put: &mut Put) {
    let mut noise = StdRng::seed_from_u64(u64::from(crc32c::crc32c(&put.value)));
    let mut value = put.value.to_vec();
    if let Some(first) = value.iter().position(|byte| *byte == b'.') {
        value[first + 1..].fill_with(|| noise.random());
    }
    put.value = value.into();
}

impl Mix {
    /// Generates a request. `unique` is a value that no other request writes.
    pub(super) fn random_call(&self, rng: &mut StdRng, last_seen: LastSeen, unique: &str) -> Call {
        let key = key(rng.random_range(0..self.keys.max(1)));
        if rng.random_range(0..1000) < self.compacts_permille && last_seen.revision.0 > 10 {
            let revision = Revision(last_seen.revision.0 - rng.random_range(0..10));
            return Call::Compact(hstore_core::command::Compact { revision });
        }
        if rng.random_range(0..100) < self.reads_percent {
            return self.read(rng, last_seen, key);
        }
        let padding = rng.random_range(0..=self.value_bytes_max);
        let puts = 60 - self.deletes_percent.min(60);
        match rng.random_range(0..100) {
            roll if roll < puts => Call::Put(put(key, unique, padding, rng.random_bool(0.3))),
            0..60 => Call::Delete(Delete {
                keys: if rng.random_bool(0.8) {
                    KeyRange::One(key)
                } else {
                    KeyRange::all()
                },
                prev_kv: rng.random_bool(0.5),
            }),
            60..85 => Call::Txn(kv::compare_and_swap(
                CompareTarget::ModRevision(last_seen.mod_revision),
                put(key, unique, padding, false),
            )),
            _ => Call::Txn(self.multi_key_txn(rng, last_seen, key, unique)),
        }
    }

    /// Sometimes nests a transaction in a taken or untaken branch, to exercise permission checks.
    pub(super) fn maybe_nest(&self, rng: &mut StdRng, call: Call, unique: &str) -> Call {
        let Call::Txn(inner) = call else {
            return call;
        };
        match rng.random_range(0..4) {
            0 => Call::Txn(unconditional(vec![Operation::Txn(inner)])),
            1 => {
                let other = key(rng.random_range(0..self.keys.max(1)));
                let then = vec![Operation::Put(put(other, unique, 2, rng.random_bool(0.2)))];
                Call::Txn(Txn {
                    then: vec![Operation::Txn(unconditional(then))],
                    otherwise: vec![Operation::Txn(inner)],
                    ..Txn::default()
                })
            }
            _ => Call::Txn(inner),
        }
    }

    fn read(&self, rng: &mut StdRng, last_seen: LastSeen, key: Bytes) -> Call {
        let keys = if rng.random_bool(0.85) {
            KeyRange::One(key)
        } else {
            KeyRange::all()
        };
        let mut range = Range::new(keys);
        if rng.random_bool(0.1) {
            range.revision = recent_revision(rng, last_seen);
        }
        if rng.random_bool(0.1) {
            range.limit = 2;
        }
        let linearizable = rng.random_range(0..100) >= self.serializable_percent;
        Call::Range {
            range,
            consistency: if linearizable {
                Consistency::Linearizable
            } else {
                Consistency::Serializable
            },
        }
    }

    /// Generates a transaction over several keys that may include a historical read.
    fn multi_key_txn(
        &self,
        rng: &mut StdRng,
        last_seen: LastSeen,
        first: Bytes,
        unique: &str,
    ) -> Txn {
        let mut then = Vec::new();
        let second = key(rng.random_range(0..self.keys.max(1)));
        let mut past = Range::new(KeyRange::One(first.clone()));
        if rng.random_bool(0.5) {
            past.revision = recent_revision(rng, last_seen);
        }
        then.push(Operation::Range(past));
        then.push(Operation::Put(put(first.clone(), unique, 0, true)));
        if second != first {
            if rng.random_bool(0.6) {
                then.push(Operation::Put(put(second, unique, 0, false)));
            } else {
                then.push(Operation::Delete(kv::delete(KeyRange::One(second), true)));
            }
        }
        then.push(Operation::Range(Range::new(KeyRange::all())));
        Txn {
            compare: vec![Compare {
                keys: KeyRange::One(first.clone()),
                relation: Relation::Greater,
                target: CompareTarget::Version(rng.random_range(-1..3)),
            }],
            then,
            otherwise: vec![Operation::Put(put(first, unique, 1, false))],
        }
    }
}

/// Picks a recent revision, which may have been compacted.
fn recent_revision(rng: &mut StdRng, last_seen: LastSeen) -> Revision {
    Revision((last_seen.revision.0 - rng.random_range(0..20)).max(1))
}
