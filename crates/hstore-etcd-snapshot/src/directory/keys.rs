//! The index of live keys that a replay needs.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_core::record::Meta;
use hstore_proto::convert::keys;
use hstore_proto::etcdserverpb::Compare;
use hstore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use hstore_proto::etcdserverpb::request_op::Request as Op;

use crate::Error;
use crate::import::Stored;

#[derive(Default)]
pub(super) struct Keys {
    live: BTreeMap<Bytes, Stored>,
    /// The live keys that have a lease, by lease.
    leased: BTreeSet<(i64, Bytes)>,
    /// The single keys that the log refers to.
    wanted: BTreeSet<Bytes>,
    /// The lowest start of the ranges that it refers to.
    wanted_from: Option<Bytes>,
}

impl Keys {
    /// Notes the keys on which the result of `op` may depend.
    pub(super) fn want(&mut self, op: &Op) {
        match op {
            Op::RequestRange(_) => {}
            Op::RequestPut(put) => self.want_range(&put.key, &Bytes::new()),
            Op::RequestDeleteRange(delete) => self.want_range(&delete.key, &delete.range_end),
            Op::RequestTxn(txn) => {
                for compare in &txn.compare {
                    self.want_range(&compare.key, &compare.range_end);
                }
                let ops = txn.success.iter().chain(&txn.failure);
                ops.flat_map(|op| &op.request).for_each(|op| self.want(op));
            }
        }
    }

    fn want_range(&mut self, key: &[u8], end: &[u8]) {
        let key = Bytes::copy_from_slice(key);
        if end.is_empty() {
            self.wanted.insert(key);
        } else if self.wanted_from.as_ref().is_none_or(|from| key < *from) {
            self.wanted_from = Some(key);
        }
    }

    /// Returns whether the index needs a record of the database. Any lease may be revoked.
    pub(super) fn needs(&self, key: &Bytes, meta: &Meta) -> bool {
        meta.lease != 0
            || self.wanted.contains(key)
            || self.live.contains_key(key)
            || self.wanted_from.as_ref().is_some_and(|from| key >= from)
    }

    /// Records a put or a deletion. Returns a copy of `key`, which keeps no read buffer alive.
    pub(super) fn insert(&mut self, key: &[u8], stored: Stored) -> Bytes {
        let key = Bytes::copy_from_slice(key);
        let lease = stored.meta.lease;
        let previous = if stored.meta.is_tombstone() {
            self.live.remove(&key)
        } else {
            self.live.insert(key.clone(), stored)
        };
        if let Some(previous) = previous {
            self.leased.remove(&(previous.meta.lease, key.clone()));
        }
        if lease != 0 {
            self.leased.insert((lease, key.clone()));
        }
        key
    }

    pub(super) fn get(&self, key: &Bytes) -> Option<&Stored> {
        self.live.get(key)
    }

    pub(super) fn range(
        &self,
        key: &Bytes,
        end: &Bytes,
    ) -> impl Iterator<Item = (&Bytes, &Stored)> {
        let range = keys::from_wire(key.clone(), end.clone());
        let rest = self.live.range(key.clone()..);
        rest.take_while(move |(key, _stored)| range.contains(key))
    }

    pub(super) fn attached_to(&self, lease: i64) -> impl Iterator<Item = &Bytes> {
        let rest = self.leased.range((lease, Bytes::new())..);
        rest.map_while(move |(id, key)| (*id == lease).then_some(key))
    }

    /// Returns whether each comparison holds for all keys in its range.
    pub(super) fn satisfy(&self, compares: &[Compare]) -> Result<bool, Error> {
        for compare in compares {
            let range = self.range(&compare.key, &compare.range_end);
            let mut range = range.map(|(_key, stored)| stored);
            // An empty range is compared as one absent key.
            for stored in std::iter::once(range.next()).chain(range.map(Some)) {
                if !holds(compare, stored)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// etcd does not validate comparisons: an operand of the wrong type is zero, an unknown target is
/// equal, and an unknown operator holds.
fn holds(compare: &Compare, stored: Option<&Stored>) -> Result<bool, Error> {
    use {CompareTarget as Target, TargetUnion as Operand};
    let meta = stored.map_or_else(Meta::default, |stored| stored.meta);
    let target = Target::try_from(compare.target);
    let (number, value) = match (target, &compare.target_union) {
        (Ok(Target::Version), Some(Operand::Version(number)))
        | (Ok(Target::Create), Some(Operand::CreateRevision(number)))
        | (Ok(Target::Mod), Some(Operand::ModRevision(number)))
        | (Ok(Target::Lease), Some(Operand::Lease(number))) => (*number, Bytes::new()),
        (_, Some(Operand::Value(value))) => (0, value.clone()),
        _ => (0, Bytes::new()),
    };
    let order = match (target, stored) {
        (Ok(Target::Version), _) => meta.version.cmp(&number),
        (Ok(Target::Create), _) => meta.create_revision.0.cmp(&number),
        (Ok(Target::Mod), _) => meta.mod_revision.0.cmp(&number),
        (Ok(Target::Lease), _) => meta.lease.cmp(&number),
        (Ok(Target::Value), Some(stored)) => stored.value.read()?.cmp(&value),
        (Ok(Target::Value), None) => return Ok(false),
        (Err(_), _) => Ordering::Equal,
    };
    Ok(match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    })
}
