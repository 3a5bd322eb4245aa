//! Executes a write that has an idempotency key or a TTL (ADR 0030).
//!
//! Invariants:
//! - The request is authorized first, so no caller learns an outcome without the permission for it.
//! - A command that writes nothing, such as a repetition, leaves all leases as they were.
//! - A TTL never changes when another key expires.

use bytes::Bytes;

use super::{Machine, View};
use crate::auth::Principal;
use crate::command::{Command, GrantLease, Operation, Put};
use crate::id::LogIndex;
use crate::limits::LEASE_TTL_MAX_S;
use crate::outcome::{Outcome, Refusal, Reply};
use crate::write_options::{WithOptions, digest};

/// The number of lease IDs that depend only on the key. Clients can predict and occupy those.
const STABLE_LEASE_IDS: u64 = 4;

impl Machine {
    /// Not inlined, to keep the path of a put short.
    #[inline(never)]
    pub(super) fn execute_with_options<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        principal: &Principal,
        WithOptions { options, command }: WithOptions,
    ) -> Result<Outcome, V::Fault> {
        // The outcomes of the others cannot be decoded without their proposals.
        if !command.is_deduplicated() {
            return Ok(self.respond(Err(Refusal::Malformed)));
        }
        let key = options.idempotency_key;
        let now = self.leases.now;
        if let Some(earlier) = key.and_then(|key| self.sessions.cached(key.earlier?)) {
            let outcome = Outcome::decode_without_proposal(earlier.clone());
            return Ok(outcome.unwrap_or_else(|_| self.respond(Err(Refusal::OutcomeForgotten))));
        }
        let label = key.map(|key| self.idempotency.label_in_use(&key, principal, now));
        match label.map_or(Ok(None), |label| self.idempotency.admit(label, now)) {
            Ok(None) => {}
            Ok(Some((first, bytes))) => {
                self.entry_work.response_bytes += bytes;
                return Ok(first);
            }
            Err(refusal) => return Ok(self.respond(Err(refusal))),
        }
        let outcome = match options.ttl_s {
            None => self.execute(view, index, principal, command)?,
            Some(ttl_s) => {
                let ttl = ttl_s
                    .get()
                    .min(LEASE_TTL_MAX_S.unsigned_abs())
                    .cast_signed();
                let result = self.execute_with_ttl(view, index, principal, command, ttl)?;
                self.respond(result)
            }
        };
        if let Some(label) = label {
            self.idempotency.record(label, &outcome, now);
        }
        Ok(outcome)
    }

    fn execute_with_ttl<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        principal: &Principal,
        mut command: Command,
        ttl: i64,
    ) -> Result<Result<Reply, Refusal>, V::Fault> {
        let lease = match &mut command {
            Command::Change(command) => self.lease_for(view, &command.change.key),
            Command::EvaluatedCall(call) => self.lease_for(view, &call.key),
            command => {
                let Some(put) = only_put(command) else {
                    return Ok(Err(Refusal::Malformed));
                };
                put.lease = self.lease_for(view, &put.key);
                put.ignore_lease = false;
                put.lease
            }
        };
        let revision = self.revision;
        let replaced = self.leases.by_id.get(lease);
        self.leases.remove(lease);
        let allowed = self.alarms.check(&command);
        let granted = allowed.and_then(|()| self.grant_lease(principal, GrantLease { lease, ttl }));
        let result = match granted.map(|_ttl| command) {
            Ok(Command::Change(change)) => self
                .execute_change(view, &change, Some(lease))?
                .map(Reply::Change),
            Ok(Command::EvaluatedCall(call)) => self
                .execute_call(view, *call, Some(lease))?
                .map(Reply::Change),
            Ok(command) => self.execute(view, index, principal, command)?.result,
            Err(refusal) => Err(refusal),
        };
        if self.revision == revision {
            self.leases.remove(lease);
            if let Some(replaced) = replaced {
                self.leases.insert(lease, replaced);
            }
        }
        Ok(result)
    }

    /// Returns the ID of a lease that no other key has. It derives from the key, so that a key has
    /// one lease however often it is written or deleted.
    fn lease_for<V: View>(&self, view: &V, key: &Bytes) -> i64 {
        let mut ids = (0..u64::MAX).map(|attempt| {
            let salt = self.revision.0 * i64::from(attempt >= STABLE_LEASE_IDS);
            let bytes = digest(&[key, &attempt.to_le_bytes(), &salt.to_le_bytes()]);
            (i64::from_le_bytes(bytes) & i64::MAX).max(1)
        });
        let free = ids.find(|id| {
            view.attached_from(*id, &[], 2)
                .iter()
                .all(|other| other == key)
        });
        free.expect("the number of leases is limited")
    }
}

/// Returns the put of a command that can write nothing else.
fn only_put(command: &mut Command) -> Option<&mut Put> {
    let is_read = |operation: &Operation| matches!(operation, Operation::Range(_));
    match command {
        Command::Put(put) => Some(put),
        Command::Txn(txn) => match &mut txn.then[..] {
            [Operation::Put(put)] if txn.otherwise.iter().all(is_read) => Some(put),
            _ => None,
        },
        _ => None,
    }
}
