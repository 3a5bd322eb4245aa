//! Injects key-value violations, each simulating a store bug in the middle of a valid run.
//!
//! Invariants:
//!
//! - Each is a violation regardless of the surrounding run, provided that values are unique.
//! - `shows_in_values` is true only if per-key timestamps and values suffice to prove the
//!   violation.

use bytes::Bytes;
use hstore_core::command::{Operation as TxnOp, Txn};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::{Range, RangeResult};
use hstore_core::record::Record;

use super::calls;
use super::world::World;
use crate::history::{Call, Consistency};
use crate::model::edit_records;

macro_rules! kv_violations {
    ($($(#[$doc:meta])* $name:ident, $shows:literal;)*) => {
        /// A key-value violation that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            $($(#[$doc])* $name,)*
        }

        impl Planted {
            /// All variants.
            pub const ALL: &'static [Planted] = &[$(Planted::$name,)*];

            /// Returns whether timestamps and values alone prove the violation, so that the search
            /// must detect it too.
            pub fn shows_in_values(self) -> bool {
                match self { $(Planted::$name => $shows,)* }
            }
        }
    };
}

kv_violations! {
    /// A rejected write is applied.
    AppliedRefused, true;
    /// A read returns a deleted key.
    DeletedKeyComesBack, true;
    /// A read returns a rejected write that was not applied.
    DirtyRead, true;
    /// An acknowledged write is applied again after another write.
    DuplicateApply, true;
    /// A historical read returns a later value.
    HistoricalReadDiffers, false;
    /// An acknowledged write is missing from the log.
    LogLostWrite, false;
    /// A key survives an acknowledged delete.
    LostTombstone, true;
    /// An acknowledged write is lost.
    LostWrite, true;
    /// A range omits a key.
    MissingRecord, true;
    /// A read returns a value that was never written.
    Phantom, true;
    /// A write reports the previous write's revision.
    RevisionReused, false;
    /// A write advances the revision by two.
    RevisionSkipped, false;
    /// A read returns the current state but reports the previous revision.
    RevisionWentBack, false;
    /// A serializable read does not match the state at its revision.
    SerializableReadDiffers, false;
    /// A read returns the state and revision from before an acknowledged write.
    StaleRead, true;
    /// A read returns the state from before an acknowledged write, but the current revision.
    StaleValue, true;
    /// A range concurrent with a transaction sees only one of its two writes.
    TornTxn, false;
    /// Only one of a transaction's two writes is applied.
    TxnNotAtomic, true;
    /// A write with an unknown outcome is applied twice.
    UnknownAppliedTwice, true;
    /// A write with an unknown outcome is read before it is invoked.
    UnknownBeforeInvoked, true;
    /// A comparison that holds is reported as failed.
    WrongBranch, true;
    /// A range counts one key too many.
    WrongCount, false;
    /// A read returns the wrong create revision.
    WrongCreateRevision, false;
    /// A delete of an existing key reports zero deletions.
    WrongDeleted, true;
    /// A read returns the wrong mod revision.
    WrongModRevision, false;
    /// A complete range sets `more`.
    WrongMore, false;
    /// A put returns the wrong previous value.
    WrongPrevKv, true;
    /// A read of an uncompacted revision is rejected as compacted.
    WrongRefusal, false;
    /// A read returns the wrong version.
    WrongVersion, false;
}

impl Planted {
    pub(super) fn inject(self, world: &mut World) {
        let key = world.random_key();
        let [one, two, three] = [1, 2, 3].map(|n| Bytes::from(format!("planted{n}")));
        let put = |value: &Bytes| Call::Put(calls::put(&key, value, false));
        let delete = Call::Delete(calls::delete(KeyRange::One(key.clone()), false));
        let get = calls::get(&key);
        let other = Bytes::from_static(b"other");
        let overloaded = || Err(ErrorCode::Overloaded);
        world.call(put(&one));
        match self {
            Planted::AppliedRefused => {
                let (id, _) = world.begin(put(&two));
                world.end(id, overloaded());
                world.call(get);
            }
            Planted::DeletedKeyComesBack => {
                let before = peek(world, &key);
                world.call(delete);
                world.call_with(get, |_, reply| set_record(reply, &before));
            }
            Planted::DirtyRead => {
                let id = world.send(put(&two));
                world.end(id, overloaded());
                world.call_edited(get, |record| record.value = two.clone());
            }
            Planted::DuplicateApply => {
                let (id, response) = world.begin(put(&two));
                world.end(id, response);
                world.call(put(&three));
                let _again = world.apply(id, &put(&two)).is_ok();
                world.call(get);
            }
            Planted::HistoricalReadDiffers => {
                let old_revision = world.model.revision();
                let before = peek(world, &key);
                let mut past = Range::new(KeyRange::One(key.clone()));
                past.revision = old_revision;
                world.call(put(&two));
                world.call_with(calls::read(past), |_, reply| {
                    set_record(reply, &before);
                    edit_records(reply, &|record| record.value = two.clone());
                });
            }
            Planted::LogLostWrite => {
                world.call(put(&two));
                world.drop_last_log_entry();
                world.call(put(&three));
            }
            Planted::LostTombstone => {
                let (id, response) = world.begin(delete);
                world.lose_last_write(true);
                world.end(id, response);
                world.call(get);
            }
            Planted::LostWrite => {
                let (id, response) = world.begin(put(&two));
                world.lose_last_write(false);
                world.end(id, response);
                world.call(get);
            }
            Planted::MissingRecord => {
                world.call_with(calls::read(Range::new(KeyRange::all())), |_, reply| {
                    if let Reply::Range(result) = reply {
                        result.records.retain(|record| record.key != key);
                        result.count = result.records.len() as u64;
                    }
                });
            }
            Planted::Phantom => world.call_edited(get, |record| record.value = two.clone()),
            Planted::RevisionReused => world.call_with(put(&two), |revision, _| revision.0 -= 1),
            Planted::RevisionSkipped => {
                let next = world.model.revision().next();
                world.model.skip_to(next);
                world.call(put(&two));
            }
            Planted::RevisionWentBack => world.call_with(get, |revision, _| revision.0 -= 1),
            Planted::SerializableReadDiffers => {
                let old_revision = world.model.revision();
                world.call(put(&two));
                let range = Range::new(KeyRange::One(key.clone()));
                let consistency = Consistency::Serializable;
                let now = peek(world, &key);
                world.call_with(Call::Range { range, consistency }, |revision, reply| {
                    *revision = old_revision;
                    set_record(reply, &now);
                });
            }
            Planted::StaleRead => {
                let before = peek(world, &key);
                world.call(put(&two));
                world.call_with(get, |revision, reply| {
                    revision.0 -= 1;
                    set_record(reply, &before);
                });
            }
            Planted::StaleValue => {
                let before = peek(world, &key);
                world.call(put(&two));
                world.call_with(get, |_, reply| set_record(reply, &before));
            }
            Planted::TornTxn => {
                world.call(Call::Put(calls::put(&other, &one, false)));
                let before = peek(world, &other);
                let (txn, response) = world.begin(put_both(&key, &other, &two));
                world.call_with(calls::read(Range::new(KeyRange::all())), |_, reply| {
                    edit_records(reply, &|record| {
                        if record.key == other {
                            *record = before.clone();
                        }
                    });
                });
                world.end(txn, response);
            }
            Planted::TxnNotAtomic => {
                world.call(Call::Put(calls::put(&other, &one, false)));
                let (txn, response) = world.begin(put_both(&key, &other, &two));
                world.lose_last_write(false);
                // Apply only the first write, at the transaction's revision.
                let half = Call::Put(calls::put(&key, &two, false));
                let _half = world.apply(txn, &half).is_ok();
                world.end(txn, response);
                world.call(calls::get(&other));
            }
            Planted::UnknownAppliedTwice => {
                let (id, _) = world.begin(put(&two));
                world.call(get.clone());
                world.call(put(&three));
                world.call(get.clone());
                let _again = world.apply(id, &put(&two)).is_ok();
                world.call(get);
            }
            Planted::UnknownBeforeInvoked => {
                // The read takes the next ID, and the write that it observes takes the one after.
                let id = world.id_ahead(2);
                let _early = world.apply(id, &put(&two)).is_ok();
                world.call(get);
                world.send(put(&two));
            }
            Planted::WrongBranch => {
                let txn = Txn {
                    compare: vec![calls::value_is(&key, &one)],
                    ..Txn::default()
                };
                world.call_with(Call::Txn(txn), |_, reply| {
                    if let Reply::Txn { succeeded, .. } = reply {
                        *succeeded = false;
                    }
                });
            }
            Planted::WrongCount => {
                let mut range = Range::new(KeyRange::all());
                range.count_only = true;
                world.call_with(calls::read(range), |_, reply| {
                    if let Reply::Range(result) = reply {
                        result.count += 1;
                    }
                });
            }
            Planted::WrongCreateRevision => {
                world.call_edited(get, |record| record.meta.create_revision.0 -= 1);
            }
            Planted::WrongDeleted => {
                world.call_with(delete, |_, reply| {
                    if let Reply::Delete { deleted, .. } = reply {
                        *deleted = 0;
                    }
                });
            }
            Planted::WrongModRevision => {
                world.call_edited(get, |record| record.meta.mod_revision.0 -= 1);
            }
            Planted::WrongMore => {
                world.call_with(calls::read(Range::new(KeyRange::all())), |_, reply| {
                    if let Reply::Range(result) = reply {
                        result.more = true;
                    }
                });
            }
            Planted::WrongPrevKv => {
                world.call_edited(Call::Put(calls::put(&key, &two, true)), |record| {
                    record.value = three.clone();
                });
            }
            Planted::WrongRefusal => {
                let mut range = Range::new(KeyRange::One(key.clone()));
                range.revision = world.model.revision();
                let id = world.send(calls::read(range));
                world.end(id, Err(ErrorCode::Compacted));
            }
            Planted::WrongVersion => world.call_edited(get, |record| record.meta.version += 1),
        }
    }
}

fn peek(world: &World, key: &Bytes) -> Record {
    let range = Range::new(KeyRange::One(key.clone()));
    let read = world.model.read(&range).ok();
    let record = read.and_then(|mut result| result.records.pop());
    record.expect("the key should have been written")
}

/// Replaces the reply with a range that contains only `record`.
fn set_record(reply: &mut Reply, record: &Record) {
    *reply = Reply::Range(RangeResult {
        records: vec![record.clone()],
        more: false,
        count: 1,
    });
}

fn put_both(one: &Bytes, two: &Bytes, value: &Bytes) -> Call {
    let steps = [one, two].map(|key| TxnOp::Put(calls::put(key, value, false)));
    Call::Txn(Txn {
        then: steps.to_vec(),
        ..Txn::default()
    })
}
