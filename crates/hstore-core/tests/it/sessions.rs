//! Tests for client sessions: a request with an ID is applied at most once, however often it is
//! proposed, and session state stays bounded.

use hstore_core::auth::AUTH_BYTES_MAX;
use hstore_core::command::{Command, Operation, RequestId};
use hstore_core::functions::MODULES_BYTES_MAX;
use hstore_core::id::{LeaseTime, LogIndex, NodeId, Term};
use hstore_core::machine::STATE_BYTES_MAX;
use hstore_core::options::{OPTION_VALUE_BYTES_MAX, OPTIONS_MAX};
use hstore_core::outcome::{Outcome, Refusal};
use hstore_core::renewals::LeaderId;

use crate::common::*;

const SESSIONS_MAX: u64 = 4096;
const OUTCOMES_MAX: u64 = 1024;
const LEASES_MAX: i64 = 200_000;

impl Store {
    fn submit(&mut self, index: u64, request: RequestId, command: Command) -> Outcome {
        self.apply_at(index, &with_id(request, command))
    }

    fn write(&mut self, index: u64, request: RequestId) -> Outcome {
        self.submit(index, request, overwrite(5))
    }

    fn records(&self) -> usize {
        self.view.records().len()
    }
}

/// Returns a put whose outcome contains the previous value.
fn overwrite(value_bytes: usize) -> Command {
    Command::Put(put("key", &"v".repeat(value_bytes)).with(|p| p.prev_kv = true))
}

/// Returns the first request of a client that started at log index `start_index`.
fn first_request(client: u64, start_index: u64) -> RequestId {
    request(client, 1).with(|id| id.start_index = LogIndex(start_index))
}

#[test]
fn duplicate_request_returns_cached_outcome() {
    let mut store = Store::default();
    let first = store.write(1, request(7, 1));
    let other = store.write(2, request(8, 1));
    let retry = store.write(3, request(7, 1));
    assert_eq!(retry, first);
    assert_ne!(retry, other);
    assert_eq!(store.records(), 2);
    assert_eq!(store.machine.revision().0, 3);
}

#[test]
fn duplicate_within_one_log_entry_is_detected() {
    let mut store = Store::default();
    let first = store.write(1, request(7, 1));
    assert_eq!(store.write(1, request(7, 1)), first);
    assert_eq!(store.records(), 1);
}

#[test]
fn refusal_is_cached_like_any_outcome() {
    let mut store = Store::default();
    let leased = Command::Put(leased_put("key", 9));
    let rejected = store.submit(1, request(7, 1), leased);
    assert_eq!(rejected.result, Err(Refusal::LeaseNotFound));
    store.write(2, request(7, 2));
    assert_eq!(store.write(3, request(7, 1)), rejected);
}

#[test]
fn client_requests_may_arrive_out_of_order() {
    let mut store = Store::default();
    for sequence in [3, 1, 2] {
        assert!(store.write(1, request(7, sequence)).result.is_ok());
    }
    assert_eq!(store.records(), 3);
}

#[test]
fn duplicate_of_acknowledged_request_is_rejected() {
    let mut store = Store::default();
    store.write(1, request(7, 1));
    store.write(2, request(7, 2));
    let acking = request(7, 3).with(|id| id.acknowledged_below = 3);
    store.write(3, acking);
    for sequence in [1, 2] {
        let late = store.write(4, request(7, sequence));
        assert_eq!(late.result, Err(Refusal::OutcomeForgotten));
    }
    assert_eq!(store.records(), 3);
    let cached = store.write(5, acking);
    assert_eq!(cached.revision.0, 4);
}

#[test]
fn request_cannot_acknowledge_itself() {
    let mut store = Store::default();
    let self_acking = request(7, 5).with(|id| id.acknowledged_below = u64::MAX);
    let first = store.write(1, self_acking);
    assert!(first.result.is_ok());
    assert_eq!(store.write(2, self_acking), first);
}

#[test]
fn full_session_rejects_requests_until_outcomes_are_acknowledged() {
    let mut store = Store::default();
    for sequence in 1..=OUTCOMES_MAX {
        assert!(store.write(sequence, request(7, sequence)).result.is_ok());
    }
    let next = request(7, OUTCOMES_MAX + 1);
    assert_eq!(store.write(5000, next).result, Err(Refusal::SessionFull));
    // Duplicates and other clients are still served.
    assert!(store.write(5001, request(7, 1)).result.is_ok());
    assert!(store.write(5002, request(8, 1)).result.is_ok());
    let acking = next.with(|id| id.acknowledged_below = 2);
    assert!(store.write(5003, acking).result.is_ok());
}

#[test]
fn least_recently_used_session_is_evicted() {
    let mut store = Store::default();
    for client in 0..SESSIONS_MAX {
        store.write(client + 1, request(client, 1));
    }
    // Using client 0 again makes client 1 (last used at index 2) the next to be evicted.
    store.write(5000, request(0, 2));
    let newest = first_request(SESSIONS_MAX, 4999);
    assert!(store.write(5001, newest).result.is_ok());
    let records = store.records();
    let retry = store.write(5002, request(0, 1));
    assert_eq!(retry.revision.0, 2, "the outcome is still cached");
    let evicted = store.write(5003, request(1, 1));
    assert_eq!(evicted.result, Err(Refusal::SessionExpired));
    assert_eq!(store.records(), records);
    // A client created after the last use of every evicted session is known to be new.
    let start_index = |start_index| first_request(9999, start_index);
    let rejected = store.write(5004, start_index(2));
    assert_eq!(rejected.result, Err(Refusal::SessionExpired));
    assert!(store.write(5005, start_index(3)).result.is_ok());
}

#[test]
fn cached_outcomes_stay_within_size_limit() {
    let mut store = Store::default();
    let mut index = 0;
    // Each outcome contains the previous value (192 KiB).
    for client in 0..80 {
        index += 1;
        let id = first_request(client, index);
        let outcome = store.submit(index, id, overwrite(192 * 1024));
        assert!(outcome.result.is_ok());
        assert!(store.machine.encode_state().len() <= STATE_BYTES_MAX);
    }
    let records = store.records();
    let last = store.write(100, request(79, 1));
    assert_eq!(last.revision.0, 81, "the newest outcome is cached");
    let first = store.write(101, request(0, 1));
    assert_eq!(first.result, Err(Refusal::SessionExpired));
    assert_eq!(store.records(), records);
}

#[test]
fn client_that_fills_outcome_cache_keeps_its_session() {
    let mut store = Store::default();
    for sequence in 1..=80 {
        store.submit(sequence, request(7, sequence), overwrite(192 * 1024));
        assert!(store.machine.encode_state().len() <= STATE_BYTES_MAX);
    }
    let records = store.records();
    let retry = store.write(100, request(7, 1));
    assert_eq!(retry.result, Err(Refusal::OutcomeForgotten));
    assert_eq!(store.records(), records);
    assert!(store.write(101, request(7, 81)).result.is_ok());
}

#[test]
fn request_with_uncacheable_outcome_is_not_reapplied() {
    let mut store = Store::default();
    store.submit(1, request(7, 1), overwrite(150 * 1024));
    let txn = then(vec![Operation::Range(all()); 2]);
    let large = store.submit(2, request(7, 2), Command::Txn(txn.clone()));
    assert!(large.result.is_ok());
    let retry = store.submit(3, request(7, 2), Command::Txn(txn));
    assert_eq!(retry.result, Err(Refusal::OutcomeForgotten));
    assert!(store.write(4, request(7, 3)).result.is_ok());
}

#[test]
fn sessions_survive_state_round_trip() {
    let mut store = Store::default();
    for client in 0..SESSIONS_MAX + 10 {
        store.write(client + 1, first_request(client, client));
    }
    let mut copy = store.clone();
    copy.restart();
    let cases = [
        (request(0, 1), "evicted"),
        (request(100, 1), "duplicate"),
        (request(100, 2), "next"),
        (first_request(9000, 9000), "new"),
        (request(11, 1), "evicted by the new session"),
    ];
    for (request, case) in cases {
        assert_eq!(
            store.write(9001, request),
            copy.write(9001, request),
            "{case}"
        );
        assert_eq!(store.machine.encode_state(), copy.machine.encode_state());
    }
    assert_eq!(store.view, copy.view);
}

#[test]
fn state_with_full_sessions_and_leases_stays_within_size_limit() {
    let mut store = Store::default();
    let mut index = 0;
    for client in 0..SESSIONS_MAX {
        for sequence in 1..=40 {
            index += 1;
            let id = RequestId {
                start_index: LogIndex(u64::MAX),
                ..request(client << 50 | client, u64::MAX - sequence)
            };
            store.submit(index, id, overwrite(0));
        }
    }
    // Large outcomes use the cache's budget most fully.
    for client in 0..120 {
        index += 1;
        let id = first_request(u64::MAX - client, u64::MAX);
        store.submit(index, id, overwrite(60 * 1024));
    }
    store.machine.advance(LeaseTime(1 << 60));
    let term = Term(1);
    let node = NodeId(1);
    let takeover = Command::TakeOverLeases(LeaderId { term, node });
    store.apply_at(index + 1, &proposal(takeover));
    for lease in i64::MIN..i64::MIN + LEASES_MAX {
        store.run(grant_lease(lease, 1 << 50)).unwrap();
        store.run(Command::RenewLease { lease }).unwrap();
    }
    // Users and roles, the modules and the options are not filled, but have size limits.
    let others = AUTH_BYTES_MAX + MODULES_BYTES_MAX + OPTIONS_MAX * 2 * OPTION_VALUE_BYTES_MAX;
    let len = store.machine.encode_state().len();
    assert!(
        len > STATE_BYTES_MAX / 2,
        "the test state is too small: {len}"
    );
    let lease_owners = 9 * LEASES_MAX as usize;
    assert!(len + others + lease_owners <= STATE_BYTES_MAX, "{len}");
}
