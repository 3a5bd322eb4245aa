//! Applies the log entries that etcd's database does not include yet.
//!
//! The log also holds the requests that etcd rejected, so each must be decided exactly as in etcd.
//! hstore's state machine has its own limits and authorization, and is therefore not used. The
//! directory records only the minor version, so an entry whose result depends on the patch release
//! is reported.

use std::collections::BTreeSet;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::limits::LEASE_TTL_MAX_S;
use hstore_core::record::{Meta, Record};
use hstore_proto::authpb::permission::Type;
use hstore_proto::etcdserverpb::alarm_request::AlarmAction;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, PutRequest, TxnRequest};
use prost::Message as _;

use super::accounts::Hasher;
use super::groups::Groups;
use super::keys::Keys;
use super::wal::{Entry, Kind};
use super::wire::{Caller, Operation, Request};
use super::{Checksums, EtcdDirectory};
use crate::bbolt::Extent;
use crate::import::{Stored, reporter};
use crate::pipeline::Sink;
use crate::{Error, EtcdSnapshot, Progress, schema};

pub(super) fn run(
    directory: EtcdDirectory,
    salt: u128,
    progress: &mut dyn FnMut(Progress),
    sink: &mut Sink<'_>,
) -> Result<Replay, Error> {
    let EtcdDirectory {
        lock,
        database,
        log,
        summary,
    } = directory;
    let entries = log.split(summary.applied_index).1.iter();
    let entries = entries.filter(|entry| entry.kind == Kind::Request);
    let total_bytes = entries.clone().map(|entry| entry.data.len).sum();
    let mut keys = Keys::default();
    let mut alarms = BTreeSet::new();
    database.for_each(schema::ALARMS, |key, _value| {
        let alarm =
            AlarmMember::decode(key).map_err(|_| database.source.damaged("invalid alarm"))?;
        alarms.insert((alarm.alarm(), alarm.member_id));
        Ok(())
    })?;
    for entry in entries.clone() {
        match entry.decode::<Request>()?.operation {
            Some(Operation::Put(put)) => keys.want(&Op::RequestPut(put)),
            Some(Operation::DeleteRange(delete)) => keys.want(&Op::RequestDeleteRange(delete)),
            Some(Operation::Txn(txn)) => keys.want(&Op::RequestTxn(txn)),
            _ => {}
        }
    }
    let mut checksums = Checksums::default();
    let state = EtcdSnapshot::verify(database, progress, |record, pair| {
        checksums.push(&record, pair.key, pair.value);
        if keys.needs(&record.key, &record.meta) {
            let meta = record.meta;
            let value = pair.extent.locate(pair.value, &record.value);
            keys.insert(&record.key, Stored { meta, value });
        }
        // A record without a key only holds the revision.
        if record.key.is_empty() {
            Ok(())
        } else {
            sink(record)
        }
    })?;
    checksums.compacted = state.contents.compacted.0;
    checksums.commit_index = summary.commit_index;
    checksums.commit(&state);
    let mut replay = Replay {
        state,
        checksums,
        keys,
        enforced: most_severe(&alarms),
        alarms,
        skips_auth: false,
        ambiguous_index: None,
        version: summary.cluster_version.unwrap_or_default(),
        salt,
    };
    let mut advance = reporter("replaying the WAL", total_bytes, progress);
    for entry in entries {
        replay.apply(entry)?;
        if entry.id.index <= summary.commit_index {
            replay.checksums.commit(&replay.state);
        }
        advance(entry.data.len);
    }
    if log.is_torn {
        let index = summary.last_index;
        replay.state.warnings.push(format!(
            "the WAL ends in an incomplete record after entry {index}, which was ignored"
        ));
    }
    replay.checksums.groups = Groups::new(&log, &replay.state)?;
    replay.state.lock = Some(lock);
    finish(replay, sink)
}

/// Checks and summarizes the state after the last entry.
fn finish(mut replay: Replay, sink: &mut Sink<'_>) -> Result<Replay, Error> {
    let Replay {
        state,
        checksums,
        alarms,
        ..
    } = &mut replay;
    if most_severe(alarms) == AlarmType::Corrupt {
        return Err(state.database.source.unsupported(
            "etcd has raised a CORRUPT alarm; replace the member that etcdctl alarm list names, \
             and run etcdctl alarm disarm",
        ));
    }
    for (key, stored) in &state.replayed {
        let record = Record {
            key: key.clone(),
            value: stored.value.read()?,
            meta: stored.meta,
        };
        let (position, value) = schema::encode_record(record.clone());
        checksums.push(&record, &position, &value);
        sink(record)?;
    }
    checksums.last = state.contents.revision.0;
    drop(std::mem::take(&mut checksums.live));
    state.summarize();
    Ok(replay)
}

pub(super) struct Replay {
    /// Its revision advances only at the end of an entry.
    pub(super) state: EtcdSnapshot,
    pub(super) checksums: Checksums,
    /// An entry that another patch release of etcd would have decided differently.
    pub(super) ambiguous_index: Option<u64>,
    keys: Keys,
    /// The active alarms with their member IDs.
    alarms: BTreeSet<(AlarmType, u64)>,
    /// The alarm that restricts requests.
    enforced: AlarmType,
    skips_auth: bool,
    version: (u32, u32),
    salt: u128,
}

impl Replay {
    fn apply(&mut self, entry: &Entry) -> Result<(), Error> {
        let data = entry.data.read()?;
        let Ok(Request {
            caller,
            operation: Some(operation),
        }) = Request::decode(data.clone())
        else {
            return Err(entry.unsupported());
        };
        let is_corrupt = self.enforced == AlarmType::Corrupt;
        let count = self.state.replayed.len();
        match operation {
            Operation::Put(put) => self.execute(&Op::RequestPut(put), &caller, entry, &data)?,
            Operation::DeleteRange(delete) => {
                self.execute(&Op::RequestDeleteRange(delete), &caller, entry, &data)?;
            }
            Operation::Txn(mut txn) => {
                // Before 3.7, a member without a waiting client drops the outermost reads
                // unchecked, so they cannot fail the transaction.
                if self.version < (3, 7) {
                    for branch in [&mut txn.success, &mut txn.failure] {
                        branch.retain(|op| !matches!(op.request, Some(Op::RequestRange(_))));
                    }
                }
                self.execute(&Op::RequestTxn(txn), &caller, entry, &data)?;
            }
            Operation::Compaction(compaction) => {
                let contents = &mut self.state.contents;
                let revision = Revision(compaction.revision);
                if !is_corrupt && revision <= contents.revision {
                    contents.compacted = contents.compacted.max(revision);
                }
            }
            Operation::LeaseGrant(grant) => {
                let id = grant.id;
                let ttl = grant.ttl;
                if self.enforced == AlarmType::None && id != 0 && ttl <= LEASE_TTL_MAX_S {
                    self.state.leases.entry(id).or_insert(schema::Lease {
                        id,
                        ttl,
                        remaining_ttl: 0,
                    });
                }
            }
            Operation::LeaseRevoke(revoke) => {
                if !is_corrupt
                    && self.may_use_lease(&caller, revoke.id)
                    && self.state.leases.remove(&revoke.id).is_some()
                {
                    self.delete(self.keys.attached_to(revoke.id).cloned().collect(), entry);
                }
            }
            Operation::LeaseCheckpoint(checkpoints) => {
                for checkpoint in checkpoints.leases {
                    let lease = self.state.leases.entry(checkpoint.id);
                    lease.and_modify(|lease| lease.remaining_ttl = checkpoint.remaining_ttl);
                }
            }
            Operation::Alarm(alarm) => self.alarm(alarm),
            operation => {
                let hasher = Hasher {
                    salt: self.salt ^ u128::from(entry.id.index),
                    hashes_empty_password: self.version < (3, 5),
                };
                if self.is_admin(&caller) && self.state.accounts.apply(operation, hasher).is_some()
                {
                    self.state.accounts.revision += 1;
                }
            }
        }
        self.state.contents.revision.0 += i64::from(self.state.replayed.len() > count);
        if self.state.contents.revision.0 == i64::MAX {
            return Err(entry.data.source.damaged("the revision overflows"));
        }
        Ok(())
    }

    /// Applies an operation that was decoded from `data`, unless etcd rejects it.
    fn execute(
        &mut self,
        op: &Op,
        caller: &Caller,
        entry: &Entry,
        data: &Bytes,
    ) -> Result<(), Error> {
        let is_full = self.enforced == AlarmType::Nospace;
        if is_full && has_put(op, 1)
            || self.enforced == AlarmType::Corrupt
            || !self.admits(caller, op, self.version >= (3, 7))
        {
            return Ok(());
        }
        let mut selected = Vec::new();
        self.select(op, &mut selected)?;
        let only_reads = selected.iter().all(|op| matches!(op, Op::RequestRange(_)));
        if only_reads || !selected.iter().all(|op| self.can_succeed(op)) {
            return Ok(());
        }
        if !self.admits(caller, op, true) {
            self.ambiguous_index = Some(entry.id.index);
            return Ok(());
        }
        // Only the later patch releases since etcd 3.5 notice the puts of nested transactions.
        if is_full && self.version >= (3, 5) && has_put(op, u32::MAX) {
            self.ambiguous_index = Some(entry.id.index);
        }
        for op in selected {
            match op {
                Op::RequestPut(put) => {
                    let value = entry.data.locate(data, &put.value);
                    self.put(put, value).ok_or_else(|| entry.unsupported())?;
                }
                Op::RequestDeleteRange(delete) => {
                    let range = self.keys.range(&delete.key, &delete.range_end);
                    self.delete(range.map(|(key, _stored)| key.clone()).collect(), entry);
                }
                Op::RequestRange(_) | Op::RequestTxn(_) => {}
            }
        }
        Ok(())
    }

    /// Checks the permissions, in both branches of a transaction. Before 3.4.44, 3.5.30 and 3.6.11,
    /// etcd is not strict: it skips nested transactions, and checks only the key of a put in one.
    fn admits(&self, caller: &Caller, op: &Op, is_strict: bool) -> bool {
        let may_read = |key, end| self.permits(caller, Type::Read, key, end);
        let may_write = |key, end, reads: bool| {
            self.permits(caller, Type::Write, key, end) && (!reads || may_read(key, end))
        };
        match op {
            Op::RequestRange(range) => may_read(&range.key, &range.range_end),
            Op::RequestDeleteRange(delete) => {
                may_write(&delete.key, &delete.range_end, delete.prev_kv)
            }
            Op::RequestPut(put) => {
                may_write(&put.key, &NO_END, put.prev_kv) && self.may_use_lease(caller, put.lease)
            }
            Op::RequestTxn(txn) => {
                let mut ops = branch(txn, true).chain(branch(txn, false));
                txn.compare.iter().all(|c| may_read(&c.key, &c.range_end))
                    && ops.all(|op| match op {
                        Op::RequestTxn(_) if !is_strict => true,
                        Op::RequestPut(put) if !is_strict => may_write(&put.key, &NO_END, false),
                        _ => self.admits(caller, op, is_strict),
                    })
            }
        }
    }

    /// Collects the operations that run. Even nested comparisons see the state before any write.
    fn select<'a>(&self, op: &'a Op, selected: &mut Vec<&'a Op>) -> Result<(), Error> {
        let Op::RequestTxn(txn) = op else {
            selected.push(op);
            return Ok(());
        };
        branch(txn, self.keys.satisfy(&txn.compare)?).try_for_each(|op| self.select(op, selected))
    }

    fn can_succeed(&self, op: &Op) -> bool {
        match op {
            Op::RequestPut(put) => {
                (put.lease == 0 || self.state.leases.contains_key(&put.lease))
                    && (!(put.ignore_value || put.ignore_lease)
                        || self.keys.get(&put.key).is_some())
            }
            Op::RequestRange(range) if range.revision != 0 => {
                // etcd's compaction revision starts at -1.
                let oldest = match self.state.contents.compacted.0 {
                    0 => -1,
                    compacted => compacted,
                };
                (oldest..=self.state.contents.revision.0).contains(&range.revision)
            }
            _ => true,
        }
    }

    /// Returns `None` for a put that etcd cannot apply either.
    fn put(&mut self, put: &PutRequest, mut value: Extent) -> Option<()> {
        let previous = self.keys.get(&put.key);
        let mut meta = self.next_meta();
        (meta.create_revision, meta.version) = match previous {
            Some(old) => (old.meta.create_revision, old.meta.version.checked_add(1)?),
            None => (meta.mod_revision, 1),
        };
        meta.lease = if put.ignore_lease {
            previous?.meta.lease
        } else {
            put.lease
        };
        if put.ignore_value {
            value = previous?.value.clone();
        }
        (!put.key.is_empty()).then(|| self.write(&put.key, Stored { meta, value }))
    }

    fn delete(&mut self, keys: Vec<Bytes>, entry: &Entry) {
        for key in keys {
            let meta = self.next_meta();
            let mut value = entry.data.clone();
            value.len = 0;
            self.write(&key, Stored { meta, value });
        }
    }

    /// Returns the metadata of a tombstone at the next position.
    fn next_meta(&self) -> Meta {
        let mod_revision = Revision(self.state.contents.revision.0 + 1);
        let sub = match self.state.replayed.last() {
            Some((_key, last)) if last.meta.mod_revision == mod_revision => last.meta.sub + 1,
            _ => 0,
        };
        Meta {
            mod_revision,
            sub,
            ..Meta::default()
        }
    }

    fn write(&mut self, key: &[u8], stored: Stored) {
        let key = self.keys.insert(key, stored.clone());
        self.state.replayed.push((key, stored));
        self.state.contents.records += 1;
    }

    fn alarm(&mut self, request: AlarmRequest) {
        let kind = request.alarm();
        let member_id = request.member_id;
        let is_active = |alarms: &BTreeSet<(AlarmType, u64)>| alarms.iter().any(|a| a.0 == kind);
        let was_active = is_active(&self.alarms);
        match request.action() {
            _ if kind == AlarmType::None => return,
            AlarmAction::Get => return,
            AlarmAction::Activate => self.alarms.insert((kind, member_id)),
            AlarmAction::Deactivate => self.alarms.remove(&(kind, member_id)),
        };
        if self.version >= (3, 6) {
            self.enforced = most_severe(&self.alarms);
        } else if is_active(&self.alarms) != was_active {
            // Before 3.6, a new alarm replaces all other checks, even those of permissions, and
            // clearing one kind of alarm also lifts the other.
            self.enforced = if was_active { AlarmType::None } else { kind };
            self.skips_auth = !was_active;
        }
    }

    fn checks_auth(&self) -> bool {
        self.state.accounts.is_enabled && !self.skips_auth
    }

    fn is_admin(&self, caller: &Caller) -> bool {
        !self.checks_auth() || self.state.accounts.is_admin(&caller.user)
    }

    fn permits(&self, caller: &Caller, access: Type, key: &Bytes, end: &Bytes) -> bool {
        let is_current = caller.auth_revision >= self.state.accounts.revision;
        !self.checks_auth()
            || (is_current && self.state.accounts.permits(&caller.user, access, key, end))
    }

    fn may_use_lease(&self, caller: &Caller, lease: i64) -> bool {
        let may_write = |key| self.permits(caller, Type::Write, key, &NO_END);
        self.is_admin(caller) || self.keys.attached_to(lease).all(may_write)
    }
}

/// The range end that selects a single key.
static NO_END: Bytes = Bytes::new();

fn branch(txn: &TxnRequest, succeeded: bool) -> impl Iterator<Item = &Op> {
    let ops = if succeeded {
        &txn.success
    } else {
        &txn.failure
    };
    ops.iter().filter_map(|op| op.request.as_ref())
}

fn has_put(op: &Op, depth: u32) -> bool {
    match op {
        Op::RequestTxn(txn) if depth > 0 => {
            let mut ops = branch(txn, true).chain(branch(txn, false));
            ops.any(|op| has_put(op, depth - 1))
        }
        _ => matches!(op, Op::RequestPut(_)),
    }
}

fn most_severe(alarms: &BTreeSet<(AlarmType, u64)>) -> AlarmType {
    alarms.last().map_or(AlarmType::None, |alarm| alarm.0)
}
