//! Generates random client requests.

use bytes::Bytes;
use hstore_core::command::{
    Compact, Compare, CompareTarget, Delete, Operation as TxnOp, Put, Relation, Txn,
};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::{Range, Sort, SortTarget};

use super::{Calls, Plan, SplitMix64};
use crate::history::{Call, Consistency};
use crate::model::Model;

pub(super) fn key(number: u64) -> Bytes {
    format!("k{number}").into()
}

pub(crate) fn put(key: &Bytes, value: &Bytes, prev_kv: bool) -> Put {
    Put {
        key: key.clone(),
        value: value.clone(),
        lease: 0,
        prev_kv,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub(super) fn delete(keys: KeyRange, prev_kv: bool) -> Delete {
    Delete { keys, prev_kv }
}

pub(super) fn get(key: &Bytes) -> Call {
    read(Range::new(KeyRange::One(key.clone())))
}

pub(super) fn read(range: Range) -> Call {
    let consistency = Consistency::Linearizable;
    Call::Range { range, consistency }
}

pub(super) fn value_is(key: &Bytes, value: &Bytes) -> Compare {
    Compare {
        keys: KeyRange::One(key.clone()),
        relation: Relation::Equal,
        target: CompareTarget::Value(value.clone()),
    }
}

/// Returns a random call. Any put in it writes `value`.
pub(super) fn random(plan: &Plan, rng: &mut SplitMix64, model: &Model, value: &Bytes) -> Call {
    let target = key(rng.below(plan.keys));
    let prev_kv = rng.percent(40);
    let roll = rng.below(100);
    let keys = KeyRange::One(target.clone());
    let current = model.get(&target);
    match roll {
        0..34 => Call::Put(put(&target, value, prev_kv)),
        34..62 => get(&target),
        62..69 => Call::Delete(delete(keys, prev_kv)),
        69..80 => Call::Txn(compare_and_swap(
            rng,
            &target,
            current.map(|cell| &cell.value),
            value,
        )),
        _ if plan.calls == Calls::OneKey => get(&target),
        80..88 => Call::Range {
            range: range(plan, rng, model.revision()),
            consistency: Consistency::Linearizable,
        },
        88..91 => Call::Range {
            range: Range::new(span(plan, rng)),
            consistency: Consistency::Serializable,
        },
        91..93 => Call::Delete(delete(span(plan, rng), prev_kv)),
        93..99 => Call::Txn(txn(plan, rng, model, value)),
        _ => Call::Compact(Compact {
            revision: Revision(model.revision().0 - rng.below(4) as i64),
        }),
    }
}

/// Returns a compare-and-swap whose comparison usually matches the key's current state.
fn compare_and_swap(
    rng: &mut SplitMix64,
    key: &Bytes,
    current: Option<&Bytes>,
    value: &Bytes,
) -> Txn {
    let keys = KeyRange::One(key.clone());
    let guess = if rng.percent(70) { current } else { None };
    let compare = match guess {
        Some(current) => value_is(key, current),
        None => Compare {
            keys: keys.clone(),
            relation: Relation::Equal,
            target: CompareTarget::Version(0),
        },
    };
    let then = if rng.percent(80) {
        TxnOp::Put(put(key, value, rng.percent(30)))
    } else {
        TxnOp::Delete(delete(keys.clone(), false))
    };
    let otherwise = if rng.percent(50) {
        vec![TxnOp::Range(Range::new(keys))]
    } else {
        Vec::new()
    };
    Txn {
        compare: vec![compare],
        then: vec![then],
        otherwise,
    }
}

fn span(plan: &Plan, rng: &mut SplitMix64) -> KeyRange {
    match rng.below(3) {
        0 => KeyRange::all(),
        1 => KeyRange::From(key(rng.below(plan.keys))),
        _ => KeyRange::Span {
            start: key(rng.below(plan.keys)),
            end: key(rng.below(plan.keys)),
        },
    }
}

fn range(plan: &Plan, rng: &mut SplitMix64, current: Revision) -> Range {
    let keys = if rng.percent(30) {
        KeyRange::One(key(rng.below(plan.keys)))
    } else {
        span(plan, rng)
    };
    let mut range = Range::new(keys);
    if rng.percent(40) {
        let age = rng.below(12) as i64;
        range.revision = Revision((current.0 - age + 1).max(1));
    }
    range.limit = rng.below(4);
    range.keys_only = rng.percent(15);
    range.count_only = rng.percent(15);
    range.uncounted = rng.percent(10);
    if rng.percent(25) {
        let targets = [
            SortTarget::Key,
            SortTarget::Version,
            SortTarget::CreateRevision,
            SortTarget::ModRevision,
            SortTarget::Value,
        ];
        range.sort = Sort {
            target: *rng.pick(&targets),
            descending: rng.percent(50),
        };
    }
    if rng.percent(10) {
        range.filter.mod_revision_min = Revision((current.0 - 5).max(1));
    }
    range
}

/// Returns a transaction that writes two keys, reads a range and contains a nested transaction.
fn txn(plan: &Plan, rng: &mut SplitMix64, model: &Model, value: &Bytes) -> Txn {
    let first = rng.below(plan.keys);
    let key_a = key(first);
    let key_b = key((first + 1) % plan.keys.max(2));
    let meta = model.get(&key_a).map(|cell| cell.meta).unwrap_or_default();
    let offset = rng.below(2) as i64;
    let targets = [
        CompareTarget::Version(meta.version + offset),
        CompareTarget::CreateRevision(meta.create_revision.0 + offset),
        CompareTarget::ModRevision(meta.mod_revision.0 + offset),
        CompareTarget::Value(
            model
                .get(&key_a)
                .map_or(value.clone(), |cell| cell.value.clone()),
        ),
    ];
    let relations = [
        Relation::Equal,
        Relation::Greater,
        Relation::Less,
        Relation::NotEqual,
    ];
    let compare = Compare {
        keys: KeyRange::One(key_a.clone()),
        relation: *rng.pick(&relations),
        target: rng.pick(&targets).clone(),
    };
    let nested = Txn {
        compare: vec![value_is(&key_b, value)],
        then: Vec::new(),
        otherwise: vec![TxnOp::Put(put(&key_b, value, rng.percent(50)))],
    };
    let mut historical = Range::new(KeyRange::all());
    historical.revision = Revision((model.revision().0 - rng.below(6) as i64).max(1));
    let mut then = vec![
        TxnOp::Put(put(&key_a, value, true)),
        TxnOp::Range(Range::new(KeyRange::all())),
        TxnOp::Txn(nested),
    ];
    if rng.percent(30) {
        then.push(TxnOp::Range(historical));
    }
    let otherwise = match rng.below(3) {
        0 => vec![TxnOp::Range(Range::new(span(plan, rng)))],
        1 => vec![TxnOp::Delete(delete(KeyRange::One(key_a), true))],
        _ => Vec::new(),
    };
    Txn {
        compare: vec![compare],
        then,
        otherwise,
    }
}
