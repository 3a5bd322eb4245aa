//! Checks a command's permissions at apply time, so that every node reaches the same decision.
//!
//! Invariants:
//! - Both branches of a transaction are checked at every depth before anything runs. So are its
//!   comparisons, because their result reveals information about keys.
//! - Returning anything about a key, other than that it changed, requires read permission.
//! - Revoking a lease deletes its keys, so it requires write permission on all of them. Attaching a
//!   key requires the same, since the user could not otherwise revoke the lease. From cluster
//!   version 3 on, so does renewing it.
//! - A command that has no rule here requires the root role.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Machine, View};
use crate::auth::{Access, Auth, AuthRefusal, Principal};
use crate::command::{Command, Delete, Operation, Put, Txn};
use crate::injected_bugs::Bug;
use crate::key::KeyRange;

/// Checks that `principal` may execute `command`.
pub(super) fn check<V: View>(
    view: &V,
    machine: &Machine,
    principal: &Principal,
    command: &Command,
) -> Result<(), AuthRefusal> {
    let auth = &*machine.auth;
    if !auth.is_enabled() {
        return Ok(());
    }
    let mut checker = PermissionChecker::new(view, auth, principal);
    match command {
        // The lease clock alone determines the effect, so any principal may propose this.
        Command::ExpireLeases => Ok(()),
        Command::Change(command) => checker.change(&command.change.key),
        Command::EvaluatedCall(call) => checker.change(&call.key),
        Command::Delete(delete) => checker.delete(delete),
        Command::RenewLease { lease } if machine.rules().authorizes_renewals => {
            checker.lease_keys(*lease)
        }
        Command::GrantLease(_) | Command::RenewLease { .. } => auth.check_user(principal),
        Command::PreparedTxn(prepared) => checker.txn(&prepared.txn),
        Command::Put(put) => checker.put(put),
        Command::RevokeLease { lease } => checker.lease_keys(*lease),
        Command::Txn(txn) => checker.txn(txn),
        Command::WithOptions(write) => check(view, machine, principal, &write.command),
        _ => auth.check_root(principal),
    }
}

pub(super) struct PermissionChecker<'a, V> {
    view: &'a V,
    auth: &'a Auth,
    principal: &'a Principal,
    checked_leases: BTreeSet<i64>,
}

impl<'a, V: View> PermissionChecker<'a, V> {
    pub(super) fn new(view: &'a V, auth: &'a Auth, principal: &'a Principal) -> Self {
        PermissionChecker {
            view,
            auth,
            principal,
            checked_leases: BTreeSet::new(),
        }
    }

    fn put(&mut self, put: &Put) -> Result<(), AuthRefusal> {
        let keys = KeyRange::One(put.key.clone());
        self.auth.check_write(self.principal, &keys)?;
        if put.lease != 0 && self.checked_leases.insert(put.lease) {
            self.lease_keys(put.lease)?;
        }
        if put.prev_kv && !Bug::PreviousNeedsNoRight.is_enabled() {
            self.auth.check_read(self.principal, &keys)?;
        }
        Ok(())
    }

    fn change(&self, key: &Bytes) -> Result<(), AuthRefusal> {
        let keys = KeyRange::One(key.clone());
        self.auth.check_read(self.principal, &keys)?;
        self.auth.check_write(self.principal, &keys)
    }

    fn delete(&self, delete: &Delete) -> Result<(), AuthRefusal> {
        self.auth.check_write(self.principal, &delete.keys)?;
        if delete.prev_kv {
            self.auth.check_read(self.principal, &delete.keys)?;
        }
        Ok(())
    }

    /// Requires write permission on every key of a lease. A missing lease passes, and the command
    /// itself reports the error.
    fn lease_keys(&self, lease: i64) -> Result<(), AuthRefusal> {
        let seek = |from: &[u8]| self.view.attached_from(lease, from, 1).pop();
        self.auth.check_keys(self.principal, Access::Write, seek)
    }

    pub(super) fn txn(&mut self, txn: &Txn) -> Result<(), AuthRefusal> {
        // Even an empty transaction reveals the current revision.
        self.auth.check_user(self.principal)?;
        for compare in &txn.compare {
            self.auth.check_read(self.principal, &compare.keys)?;
        }
        let mut operations = txn.then.iter().chain(&txn.otherwise);
        operations.try_for_each(|operation| match operation {
            Operation::Delete(delete) => self.delete(delete),
            Operation::Put(put) => self.put(put),
            Operation::Range(range) => self.auth.check_read(self.principal, &range.keys),
            Operation::Txn(_) if Bug::RightsEndAtNesting.is_enabled() => Ok(()),
            Operation::Txn(txn) => self.txn(txn),
        })
    }
}
