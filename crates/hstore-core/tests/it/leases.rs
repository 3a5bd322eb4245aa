//! Tests for lease commands, using a manually advanced clock.

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Operation, Proposal};
use hstore_core::id::{LeaseTime, LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_core::limits::{LEASE_TTL_MAX_S, LEASE_TTL_MIN_S, Limits};
use hstore_core::machine::{Machine, STATE_BYTES_MAX};
use hstore_core::outcome::{LeaseReply, LeaseState, Refusal, Reply};
use hstore_core::validate::Violation;
use hstore_core::version::ClusterVersion;

use crate::common::*;

impl Store {
    fn grant(&mut self, lease: i64, ttl: i64) -> Result<Reply, Refusal> {
        self.run(grant_lease(lease, ttl))
    }

    fn attach(&mut self, key: &str, lease: i64) -> Result<Reply, Refusal> {
        self.run(Command::Put(leased_put(key, lease)))
    }

    fn advance_to_secs(&mut self, seconds: u64) {
        self.machine.advance(LeaseTime(seconds * 1000));
    }

    fn expire(&mut self) -> (u64, bool) {
        match self.run(Command::ExpireLeases).unwrap() {
            Reply::Lease(LeaseReply::Expired { count, more }) => (count, more),
            other => panic!("{other:?}"),
        }
    }

    fn keys(&self) -> Vec<Bytes> {
        use hstore_core::machine::View;
        let mut keys = Vec::new();
        let at = self.machine.revision();
        self.view.scan(&KeyRange::all(), at, &mut |key, _| {
            keys.push(key.clone());
            std::ops::ControlFlow::Continue(())
        });
        keys
    }
}

fn granted(ttl: i64) -> Reply {
    Reply::Lease(LeaseReply::Granted { ttl })
}

#[test]
fn grant_rejects_duplicate_id_and_raises_short_ttl() {
    let mut store = Store::default();
    assert_eq!(store.grant(7, 60), Ok(granted(60)));
    assert_eq!(store.grant(7, 60), Err(Refusal::LeaseExists));
    assert_eq!(store.grant(8, 0), Ok(granted(LEASE_TTL_MIN_S)));
    assert_eq!(store.grant(-9, i64::MIN), Ok(granted(LEASE_TTL_MIN_S)));
    assert_eq!(store.machine.leases().collect::<Vec<_>>(), [-9, 7, 8]);
    assert_eq!(store.machine.revision(), Revision(1), "no key was written");
}

#[test]
fn validation_rejects_zero_id_and_excessive_ttl() {
    let grant = |lease, ttl| validate_command(&grant_lease(lease, ttl), &Limits::default());
    assert_eq!(grant(1, LEASE_TTL_MAX_S), Ok(()));
    assert_eq!(grant(0, 5), Err(Violation::LeaseWithoutId));
    let ttl = LEASE_TTL_MAX_S + 1;
    assert_eq!(grant(1, ttl), Err(Violation::LeaseTtlTooLarge { ttl }));
}

#[test]
fn put_requires_existing_lease() {
    let mut store = Store::default();
    assert_eq!(store.attach("k", 7), Err(Refusal::LeaseNotFound));
    store.grant(7, 60).unwrap();
    store.attach("k", 7).unwrap();
    let result = store.txn([Operation::Put(leased_put("l", 8))]);
    assert_eq!(result, Err(Refusal::LeaseNotFound));
    assert_eq!(store.keys(), ["k"]);
}

#[test]
fn revoke_deletes_attached_keys_in_one_revision() {
    let mut store = Store::default();
    store.grant(7, 60).unwrap();
    store.grant(8, 60).unwrap();
    for key in ["c", "a", "b", "moved", "freed", "gone"] {
        store.attach(key, 7).unwrap();
    }
    store.attach("moved", 8).unwrap();
    store.attach("freed", 0).unwrap();
    store.run(delete(one("gone"), false)).unwrap();
    let before = store.machine.revision();
    let revoked = store.propose(proposal(Command::RevokeLease { lease: 7 }));
    assert_eq!(revoked.result, Ok(Reply::Lease(LeaseReply::Revoked)));
    assert_eq!(revoked.revision, before.next());
    assert_eq!(store.keys(), ["freed", "moved"]);
    let mut written = store.view.records();
    written.retain(|record| record.meta.mod_revision == before.next());
    let tombstones: Vec<_> = written.iter().map(|r| (&r.key[..], r.meta.sub)).collect();
    assert_eq!(tombstones, [(&b"a"[..], 0), (b"b", 1), (b"c", 2)]);
    let again = store.run(Command::RevokeLease { lease: 7 });
    assert_eq!(again, Err(Refusal::LeaseNotFound));
    let second = store.propose(proposal(Command::RevokeLease { lease: 8 }));
    assert_eq!(second.revision, before.next().next());
}

#[test]
fn revoking_lease_without_keys_keeps_revision() {
    let mut store = Store::default();
    store.grant(7, 60).unwrap();
    store.run(Command::RevokeLease { lease: 7 }).unwrap();
    assert_eq!(store.machine.revision(), Revision(1));
    assert_eq!(store.machine.lease(7), None);
}

#[test]
fn lease_expires_exactly_at_deadline() {
    let mut store = Store::default();
    store.advance_to_secs(100);
    store.grant(7, 10).unwrap();
    store.attach("k", 7).unwrap();
    assert_eq!(store.machine.next_lease_end(), Some(LeaseTime(110_000)));
    store.machine.advance(LeaseTime(109_999));
    assert_eq!(store.expire(), (0, false));
    assert_eq!(store.keys(), ["k"]);
    store.advance_to_secs(110);
    assert_eq!(store.expire(), (1, false));
    assert_eq!(store.keys(), Vec::<Bytes>::new());
    assert_eq!(store.machine.next_lease_end(), None);
}

#[test]
fn renewal_resets_ttl_only_before_deadline() {
    let mut store = Store::default();
    store.grant(7, 10).unwrap();
    store.advance_to_secs(9);
    let renew = Command::RenewLease { lease: 7 };
    assert_eq!(
        store.run(renew.clone()),
        Ok(Reply::Lease(LeaseReply::Renewed { ttl: 10 }))
    );
    store.advance_to_secs(18);
    assert_eq!(store.expire(), (0, false));
    store.advance_to_secs(19);
    assert_eq!(store.run(renew.clone()), Err(Refusal::LeaseNotFound));
    assert_eq!(store.expire(), (1, false));
    assert_eq!(store.run(renew), Err(Refusal::LeaseNotFound));
}

#[test]
fn lease_clock_is_monotonic() {
    let mut store = Store::default();
    store.advance_to_secs(10);
    let hash = store.machine.state_hash();
    store.advance_to_secs(9);
    store.advance_to_secs(10);
    assert_eq!(store.machine.lease_clock(), LeaseTime(10_000));
    assert_eq!(store.machine.state_hash(), hash);
    store.advance_to_secs(11);
    assert_ne!(store.machine.state_hash(), hash, "the clock is hashed");
}

#[test]
fn leases_expire_in_batches() {
    let mut store = Store::default();
    for lease in 1..=3000 {
        store.grant(lease, 5).unwrap();
    }
    store.advance_to_secs(5);
    assert_eq!(store.expire(), (1024, true));
    assert_eq!(store.expire(), (1024, true));
    assert_eq!(store.expire(), (952, false));
}

#[test]
fn expiry_batch_is_limited_by_key_count_but_never_splits_lease() {
    let mut store = Store::default();
    for lease in 1..=3 {
        store.grant(lease, 5).unwrap();
    }
    for index in 0..2000 {
        let lease = if index < 1500 { 1 } else { 2 };
        store.attach(&format!("{index:04}"), lease).unwrap();
    }
    store.advance_to_secs(5);
    let before = store.machine.revision();
    assert_eq!(store.expire(), (1, true));
    assert_eq!(store.keys().len(), 500);
    assert_eq!(store.machine.revision(), before.next());
    assert_eq!(store.expire(), (2, false));
    assert_eq!(store.machine.revision(), before.next().next());
}

#[test]
fn lease_state_is_bounded_and_round_trips() {
    let mut store = Store::default();
    store.advance_to_secs(1_000_000);
    let refusal = (1..i64::MAX).find_map(|n| store.grant(-n, LEASE_TTL_MAX_S).err());
    assert_eq!(refusal, Some(Refusal::TooManyLeases));
    let encoded = store.machine.encode_state();
    assert!(encoded.len() < STATE_BYTES_MAX / 3, "{}", encoded.len());
    let decoded = Machine::decode_state(encoded.clone()).unwrap();
    assert_eq!(decoded.encode_state(), encoded);
    assert_eq!(decoded.lease(-1), store.machine.lease(-1));
    assert_eq!(decoded.lease_clock(), store.machine.lease_clock());
    assert_eq!(decoded.next_lease_end(), store.machine.next_lease_end());
}

#[test]
fn large_import_starts_at_version_4_and_obeys_the_replicated_limit() {
    let ttl = 5;
    let ends = LeaseTime(5000);
    let leases = (1..=200_001).map(|id| (id, LeaseState { ttl, ends }));
    let machine = Machine::from_import(Revision(1), LeaseTime(0), leases).unwrap();
    assert_eq!(machine.cluster_version(), ClusterVersion(4));
    let mut store = Store {
        machine,
        ..Store::default()
    };
    store.grant(-1, ttl).unwrap();

    let limit = Proposal::new(
        Principal::Anonymous,
        Command::SetLeastMemory(200_003 * 3072),
    )
    .encode();
    assert_eq!(
        limit[..],
        [1, 9, 0xb2, 0x04, 6, 8, 0x80, 0xc8, 0xfc, 0xa4, 0x2]
    );
    let Ok(outcome) = store.machine.apply(&mut store.view, LogIndex(1), &limit);
    outcome.result.unwrap();
    store.restart();
    store.grant(-2, ttl).unwrap();
    assert_eq!(store.grant(-3, ttl), Err(Refusal::TooManyLeases));
}
