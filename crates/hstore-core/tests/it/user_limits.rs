//! Tests of the per-user limits.

use hstore_core::command::{Command, GrantLease, Proposal};
use hstore_core::id::{LeaseTime, LogIndex};
use hstore_core::outcome::{Outcome, Refusal};
use hstore_core::user_limit::{USER_LEASES, UserLimit};
use hstore_core::version::ClusterVersion;

use crate::common::*;
use crate::options::change_options;

fn store_at(version: u32) -> Store {
    let mut store = Store::default();
    store.machine.raise_cluster_version(ClusterVersion(version));
    store
        .apply_versioned(&change_options(
            None,
            Vec::new(),
            &[(USER_LEASES, Some("2,read=1"))],
        ))
        .unwrap();
    store.enable_users();
    store
}

fn refusal(store: &mut Store, user: &str, sequence: u64, command: Command) -> Option<Refusal> {
    let proposal = Proposal::new(store.user(user), command);
    let encoded = proposal.with_request(Some(request(7, sequence))).encode();
    let Ok(outcome) = store
        .machine
        .apply(&mut store.view, LogIndex(100), &encoded);
    assert_eq!(
        Outcome::decode(outcome.encode(), &encoded).unwrap(),
        outcome
    );
    outcome.result.err()
}

fn grant_as(store: &mut Store, user: &str, lease: i64) -> Option<Refusal> {
    refusal(
        store,
        user,
        lease.unsigned_abs(),
        Command::GrantLease(GrantLease { lease, ttl: 10 }),
    )
}

#[test]
fn limit_has_a_default_and_exceptions() {
    let limit = UserLimit::parse("a=b = 7, 5,c=off").unwrap();
    assert_eq!(
        ["a=b", "c", "d"].map(|user| limit.of(user)),
        [Some(7), None, Some(5)]
    );
    for text in [
        "",
        "0",
        "-1",
        "1,",
        "1,2",
        "a",
        "=1",
        "a=1,a=2",
        "4294967296",
    ] {
        assert!(UserLimit::parse(text).is_none(), "{text}");
    }
}

#[test]
fn lease_limit_survives_a_restart_and_a_retry_succeeds_once_there_is_room() {
    const FULL: Option<Refusal> = Some(Refusal::UserLeaseLimit);
    let store = &mut store_at(3);
    for (user, lease) in ["both", "both", "read", "root", "root", "root"]
        .iter()
        .zip(1..)
    {
        assert_eq!(grant_as(store, user, lease), None);
    }
    let owner_field = b"\x29\xa2\xbc\x9b\xc6\x9b\xf6\x17\xcd";
    assert!(store.restart().windows(9).any(|field| field == owner_field));
    assert_eq!(
        [grant_as(store, "both", 7), grant_as(store, "read", 8)],
        [FULL; 2]
    );
    assert_eq!(grant_as(store, "both", 3), Some(Refusal::LeaseExists));
    refusal(store, "root", 20, Command::RevokeLease { lease: 1 });
    assert_eq!(
        [7, 9].map(|lease| grant_as(store, "both", lease)),
        [None, FULL]
    );
    store.machine.advance(LeaseTime(60_000));
    refusal(store, "root", 21, Command::ExpireLeases);
    assert_eq!(
        [9, 10, 11].map(|lease| grant_as(store, "both", lease)),
        [None, None, FULL]
    );
}

#[test]
fn leases_have_no_owner_before_cluster_version_3() {
    let store = &mut store_at(2);
    assert_eq!(
        [1, 2].map(|lease| grant_as(store, "read", lease)),
        [None, None]
    );
    store.machine.raise_cluster_version(ClusterVersion(3));
    assert_eq!(grant_as(store, "read", 3), None);
}
