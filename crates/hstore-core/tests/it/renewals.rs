//! Tests for the commands that account for unlogged lease renewals.

use hstore_core::auth::{AuthRefusal, Principal};
use hstore_core::command::{Command, Proposal};
use hstore_core::id::{LeaseTime, NodeId, Term};
use hstore_core::machine::Machine;
use hstore_core::renewals::{LeaderId, LogRenewals};
use hstore_core::version::ClusterVersion;

use crate::common::*;
use crate::golden;

const LEASE: i64 = 7;

fn leader(term: u64) -> LeaderId {
    let term = Term(term);
    let node = NodeId(1);
    LeaderId { term, node }
}

fn secs(seconds: u64) -> LeaseTime {
    LeaseTime(seconds * 1000)
}

fn log_renewals(term: u64, through: u64, renewed_at: Option<u64>) -> Command {
    Command::LogRenewals(LogRenewals {
        leader: leader(term),
        through: secs(through),
        renewals: renewed_at.map(|at| (LEASE, secs(at))).into_iter().collect(),
    })
}

impl Store {
    /// Returns a store whose leader of term 1 logged a renewal at 10 s, with a TTL of 60 s.
    fn renewed() -> Store {
        let mut store = Store::default();
        store.machine.raise_cluster_version(ClusterVersion(2));
        store.take_over(0, leader(1));
        store.run(grant_lease(LEASE, 60)).unwrap();
        store.machine.advance(secs(10));
        store.run(Command::RenewLease { lease: LEASE }).unwrap();
        store
    }

    fn extend_when(&mut self, now: u64, command: Command) {
        self.machine.advance(secs(now));
        let outcome = self.apply_at(self.index + 1, &proposal(command));
        outcome.result.unwrap();
    }

    fn take_over(&mut self, now: u64, leader: LeaderId) {
        self.extend_when(now, Command::TakeOverLeases(leader));
    }

    fn lease_end(&self) -> Option<u64> {
        let ends = self.machine.lease(LEASE).map(|lease| lease.ends);
        assert_eq!(self.machine.next_lease_end(), ends);
        ends.map(|ends| ends.0 / 1000)
    }
}

#[test]
fn window_lasts_half_the_ttl_from_a_logged_renewal() {
    let mut store = Store::renewed();
    let in_window = |store: &Store, time| store.machine.lease_in_window(LEASE, time).is_some();
    assert!(in_window(&store, LeaseTime(39_999)));
    assert!(!in_window(&store, secs(40)));
    store.extend_when(31, log_renewals(1, 31, Some(30)));
    assert_eq!(store.lease_end(), Some(90));
    assert!(in_window(&store, secs(59)));
}

#[test]
fn renewal_before_the_first_takeover_starts_no_window() {
    let mut store = Store::default();
    store.run(grant_lease(LEASE, 60)).unwrap();
    store.run(Command::RenewLease { lease: LEASE }).unwrap();
    assert!(!store.machine.is_lease_open(LEASE));
}

#[test]
fn open_lease_does_not_expire() {
    let mut store = Store::renewed();
    for (through, expected) in [(39, Some(70)), (40, None)] {
        store.extend_when(500, log_renewals(1, through, None));
        store.run(Command::ExpireLeases).unwrap();
        assert_eq!(store.lease_end(), expected);
    }
}

#[test]
fn takeover_extends_an_open_lease_once() {
    let mut store = Store::renewed();
    store.restart();
    store.take_over(15, leader(1));
    assert_eq!(store.lease_end(), Some(70), "the leader is the same");
    let node = NodeId(2);
    store.take_over(20, LeaderId { node, ..leader(1) });
    assert_eq!(store.lease_end(), Some(80));
    store.take_over(21, leader(2));
    assert_eq!(store.lease_end(), Some(80));
}

#[test]
fn takeover_does_not_extend_an_abandoned_or_merely_granted_lease() {
    let mut store = Store::renewed();
    store.extend_when(40, log_renewals(1, 40, None));
    store.run(grant_lease(8, 60)).unwrap();
    store.restart();
    store.take_over(41, leader(2));
    assert_eq!(store.lease_end(), Some(70));
    assert_eq!(store.machine.lease(8).unwrap().ends, secs(100));
}

#[test]
fn former_leader_cannot_close_a_lease() {
    let mut store = Store::renewed();
    store.take_over(10, leader(2));
    store.run(Command::RenewLease { lease: LEASE }).unwrap();
    store.extend_when(50, log_renewals(1, 50, None));
    assert!(store.machine.is_lease_open(LEASE));
}

#[test]
fn late_renewal_does_not_affect_a_revoked_or_regranted_id() {
    let mut store = Store::renewed();
    store.run(Command::RevokeLease { lease: LEASE }).unwrap();
    store.extend_when(20, log_renewals(1, 10, Some(10)));
    assert_eq!(store.lease_end(), None);
    store.run(grant_lease(LEASE, 5)).unwrap();
    store.extend_when(21, log_renewals(1, 21, Some(19)));
    assert_eq!(store.lease_end(), Some(25));
    assert!(!store.machine.is_lease_open(LEASE));
}

#[test]
fn restored_cluster_extends_open_leases_although_terms_restart() {
    let mut store = Store::renewed();
    store.take_over(10, leader(9));
    store.run(Command::RenewLease { lease: LEASE }).unwrap();
    store.machine = store.machine.into_new_cluster(0, false).unwrap();
    store.take_over(20, leader(1));
    assert_eq!(store.lease_end(), Some(80));
}

#[test]
fn renewal_commands_require_root() {
    let mut store = Store::renewed();
    store.enable_users();
    let takeover = Command::TakeOverLeases(leader(2));
    for command in [takeover, log_renewals(1, 10, None)] {
        let proposal = Proposal::new(store.user("both"), command);
        let outcome = store.apply_at(store.index + 1, &proposal);
        assert_eq!(outcome.result, Err(AuthRefusal::PermissionDenied.into()));
    }
}

#[test]
fn renewal_encoding_is_stable_and_round_trips() {
    let mut store = Store::renewed();
    store.extend_when(21, log_renewals(1, 21, Some(20)));
    let encode = golden::encoder(Proposal::encode, Proposal::decode);
    let line = |label, command| encode(label, Proposal::new(Principal::Node, command));
    let lines = [
        line("takeover", Command::TakeOverLeases(leader(3))),
        line("no renewals", log_renewals(3, 21, None)),
        line("one renewal", log_renewals(3, 21, Some(20))),
        golden::line("state", &store.restart()),
    ];
    golden::check("renewals.txt", lines);
}

/// A restart stores the effect of a takeover on all leases, while a running node does so gradually.
#[test]
fn takeovers_of_many_leases_have_the_same_effect_with_and_without_restarts() {
    const LEASES: i64 = 4000;
    // The IDs are in neither the order of the grants nor that of the expiries.
    let id = |n: i64| n.wrapping_mul(0x5851_f42d_4c95_7f2d);
    let ttl = |n: i64| 10 + n % 50;
    let mut running = Store::default();
    running.take_over(0, leader(1));
    for n in 1..=LEASES {
        running.run(grant_lease(id(n), ttl(n))).unwrap();
        running.run(Command::RenewLease { lease: id(n) }).unwrap();
    }
    running.extend_when(8, log_renewals(1, 8, None));
    let copy = running.machine.copy_state();
    let encoded = running.machine.encode_state();
    let end = |n: i64| secs(ttl(n).unsigned_abs() + if ttl(n) > 16 { 9 } else { 0 });

    let mut restarted = running.clone();
    for now in [9, 12, 20, 30, 40, 50, 60, 70] {
        for store in [&mut running, &mut restarted] {
            store.take_over(now, leader(now));
            store.run(Command::ExpireLeases).unwrap();
        }
        assert_eq!(running.machine.encode_state(), restarted.restart());
        for n in 1..=LEASES {
            let ends = running.machine.lease(id(n)).map(|lease| lease.ends);
            assert_eq!(ends, (end(n) > secs(now)).then_some(end(n)), "{n} at {now}");
        }
        if now == 20 {
            let [lazy, exact] = [&running.machine, &restarted.machine].map(Machine::next_lease_end);
            assert!(lazy < exact, "a takeover visited every lease");
        }
    }
    assert_eq!(running.machine.lease_count(), 0);
    assert_eq!(copy.encode(Vec::new()), encoded);
}
