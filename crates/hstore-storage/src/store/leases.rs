//! Reads leases and their keys, including the permission checks.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::auth::{Access, Auth, AuthRefusal, Principal};
use hstore_core::id::Revision;
use hstore_core::machine::Machine;
use hstore_core::outcome::LeaseState;

use super::{NOT_POISONED, ResponseBudget, Store, StoreFault, Unbounded};

/// The memory of a listed key beyond its bytes.
const ELEMENT_BYTES: usize = 64;

/// The size of a listed lease.
const LEASE_BYTES: usize = 32;

/// Keys listed per lock acquisition.
const PAGE_KEYS: usize = 128;

pub(super) type Observer = Box<dyn Fn(&Store, &LeaseEnd<'_>) + Send + Sync>;

/// The result of a listing, or `None` if it exceeds its budget.
type Listed<T> = Option<Result<T, AuthRefusal>>;
type LeaseWithKeys = (LeaseState, Vec<Bytes>);

/// A lease whose keys are about to be deleted.
pub struct LeaseEnd<'a> {
    /// The lease ID.
    pub lease: i64,
    /// The revision that deleted its keys.
    pub revision: Revision,
    /// `None` if the lease has expired.
    pub revoked_by: Option<&'a Principal>,
}

impl Store {
    /// Returns a lease's state and, if `with_keys` is set, its keys. Blocks while an entry is being
    /// applied.
    pub fn lease(&self, lease: i64, with_keys: bool) -> Option<(LeaseState, Vec<Bytes>)> {
        let result = self.lease_for(&Principal::Node, lease, with_keys);
        result.expect("the node may read every key")
    }

    /// Like [`Store::lease`], but `principal` needs read permission for every returned key.
    pub fn lease_for(
        &self,
        principal: &Principal,
        lease: i64,
        with_keys: bool,
    ) -> Result<Option<(LeaseState, Vec<Bytes>)>, AuthRefusal> {
        let _index = self.index_gate.read();
        self.find_lease(principal, lease, with_keys.then_some(&Unbounded))
            .expect("the budget is unbounded")
    }

    /// Like [`Store::lease_for`] with the keys, which must fit in `budget`.
    pub fn lease_within(
        &self,
        principal: &Principal,
        lease: i64,
        budget: &dyn ResponseBudget,
    ) -> Result<Listed<Option<LeaseWithKeys>>, StoreFault> {
        let _index = self.hold_index()?;
        Ok(self.find_lease(principal, lease, Some(budget)))
    }

    fn find_lease(
        &self,
        principal: &Principal,
        lease: i64,
        budget: Option<&dyn ResponseBudget>,
    ) -> Listed<Option<LeaseWithKeys>> {
        let version = || {
            let shared = self.read();
            (shared.bounds().engine, shared.index.attached_version(lease))
        };
        // `apply` waits for the listing only if the keys have changed during the first attempt.
        let mut blocks_apply = false;
        loop {
            let machine = self.lock_machine();
            let (Some(state), Some(budget)) = (machine.lease(lease), budget) else {
                let found = machine.lease(lease).map(|state| (state, Vec::new()));
                return Some(machine.auth().check_user(principal).map(|()| found));
            };
            if let Err(refusal) = self.check_lease(machine.auth(), principal, Access::Read, lease) {
                return Some(Err(refusal));
            }
            let before = version();
            let _machine = blocks_apply.then_some(machine);
            let keys = self.list_keys(lease, budget)?;
            if version() == before {
                return Some(Ok(Some((state, keys))));
            }
            blocks_apply = true;
        }
    }

    fn list_keys(&self, lease: i64, budget: &dyn ResponseBudget) -> Option<Vec<Bytes>> {
        let count = self.read().index.count_attached(lease, &[]) as usize;
        budget.clear();
        budget.take(count * ELEMENT_BYTES).then_some(())?;
        let mut keys = Vec::with_capacity(count);
        let mut from = Vec::new();
        loop {
            let page = self.attached_from(lease, &from, PAGE_KEYS);
            let Some(last) = page.last() else {
                return Some(keys);
            };
            from = [last, &[0][..]].concat();
            budget
                .take(page.iter().map(Bytes::len).sum())
                .then_some(())?;
            keys.extend(page);
        }
    }

    /// Returns all lease IDs in ascending order. Blocks while an entry is being applied.
    pub fn leases(&self) -> Vec<i64> {
        self.with_machine(Machine::copy_state).leases()
    }

    /// Like [`Store::leases`], but `principal` needs read permission for the keys of all leases, as
    /// in etcd.
    pub fn leases_for(&self, principal: &Principal) -> Result<Vec<i64>, AuthRefusal> {
        let _index = self.index_gate.read();
        let (auth, state) =
            self.with_machine(|machine| (Arc::clone(machine.auth()), machine.copy_state()));
        auth.check_user(principal)?;
        let leases = state.leases();
        drop(state);
        if !auth.is_unlimited(principal) {
            for lease in &leases {
                self.check_lease(&auth, principal, Access::Read, *lease)?;
            }
        }
        Ok(leases)
    }

    /// Like [`Store::leases_for`], but the result must fit in `budget`.
    pub fn leases_within(
        &self,
        principal: &Principal,
        budget: &dyn ResponseBudget,
    ) -> Listed<Vec<i64>> {
        budget.clear();
        budget
            .take(self.lease_count() as usize * LEASE_BYTES)
            .then(|| self.leases_for(principal))
    }

    /// Checks that `principal` may renew `lease`, which takes write permission for its keys. While
    /// a snapshot is being installed, only the root role may pass.
    pub fn check_renewal(
        &self,
        auth: &Auth,
        principal: &Principal,
        lease: i64,
    ) -> Result<(), AuthRefusal> {
        let Some(_index) = self.try_hold_index() else {
            return auth.check_root(principal);
        };
        self.check_lease(auth, principal, Access::Write, lease)
    }

    fn check_lease(
        &self,
        auth: &Auth,
        principal: &Principal,
        access: Access,
        lease: i64,
    ) -> Result<(), AuthRefusal> {
        auth.check_keys(principal, access, |from| {
            self.attached_from(lease, from, 1).pop()
        })
    }

    /// Sets the function that `apply` calls for each lease that ends. It must not block.
    pub fn observe_lease_ends(
        &self,
        observer: impl Fn(&Store, &LeaseEnd<'_>) + Send + Sync + 'static,
    ) {
        *self.lease_observer.lock().expect(NOT_POISONED) = Some(Box::new(observer));
    }

    /// Returns the number of keys of `lease` that start with `prefix`, and the first `limit` of them.
    pub fn lease_keys_under(&self, lease: i64, prefix: &[u8], limit: usize) -> (usize, Vec<Bytes>) {
        let index = &self.read().index;
        let count = index.count_attached(lease, prefix) as usize;
        (count, index.attached(lease, prefix, limit.min(count)))
    }
}
