//! Tests of idempotency keys and TTLs.

use std::num::NonZeroU64;

use bytes::Bytes;
use hstore_core::alarm::AlarmKind;
use hstore_core::auth::Principal;
use hstore_core::change::{ChangeReply, Function, Query};
use hstore_core::codec::is_function_call;
use hstore_core::command::{Command, Proposal};
use hstore_core::id::{LeaseTime, LogIndex, Revision};
use hstore_core::machine::{CHUNK_HEADER_BYTES, Machine, View as _, join_state};
use hstore_core::outcome::{Outcome, Refusal, Reply};
use hstore_core::user_limit::USER_LEASES;
use hstore_core::version::ClusterVersion;
use hstore_core::write_options::{IdempotencyKey, WriteOptions};

use crate::common::*;
use crate::golden;
use crate::options::change_options;

fn store() -> Store {
    Store::default().with(|it| {
        it.machine.raise_cluster_version(ClusterVersion(3));
    })
}

/// An empty `key` or a `ttl_s` of 0 omits that option.
fn with(key: &str, ttl_s: u64, command: Command) -> Command {
    let request = Proposal::new(Principal::Anonymous, command.clone()).encode();
    let key = (!key.is_empty()).then(|| IdempotencyKey::new(key.as_bytes(), &[&request]));
    command.with_options(WriteOptions::new(key, NonZeroU64::new(ttl_s)))
}

fn set(value: &str) -> Command {
    Command::Put(put("k", value))
}

fn call(function: Function) -> Command {
    change(function, Query::NewValue).command
}

/// Writes `key` if it has this version, as a conditional REST write does.
fn set_if(key: &str, version: i64) -> Command {
    Command::Txn(when([version_is(one(key), version)]).with(|txn| {
        txn.then = vec![put_op(key, "v")];
        txn.otherwise = vec![range_op(one(key))];
    }))
}

impl Store {
    fn send_as(&mut self, principal: Principal, command: Command) -> Outcome {
        self.index += 1;
        let index = LogIndex(self.index);
        let bytes = Proposal::new(principal, command).encode();
        let Ok(outcome) = self.machine.apply(&mut self.view, index, &bytes);
        assert_eq!(Outcome::decode(outcome.encode(), &bytes).unwrap(), outcome);
        outcome
    }

    fn send(&mut self, key: &str, ttl_s: u64, command: Command) -> Outcome {
        self.send_as(Principal::Anonymous, with(key, ttl_s, command))
    }

    fn lease_of(&self, key: &str) -> i64 {
        self.view
            .get(key.as_bytes(), self.machine.revision())
            .unwrap()
            .lease
    }

    fn expiry_ms(&self, key: &str) -> u64 {
        self.machine.lease(self.lease_of(key)).unwrap().ends.0
    }
}

#[test]
fn key_lasts_ten_minutes_across_restarts_and_restores() {
    let mut store = store();
    // Keys at both ends of a chunk's span, and one that starts another chunk.
    for time in [0, 9_999, 15_000] {
        store.machine.advance(LeaseTime(time));
        store.send(&format!("at {time}"), 0, set("v"));
    }
    for number in 0..5000 {
        store.send(&number.to_string(), 0, set("v"));
    }
    store.restart();
    let backup = Machine::decode_state(store.machine.encode_backup_state()).unwrap();
    store.machine = backup.into_new_cluster(0, false).unwrap();
    for (time, revision) in [(0, 2), (9_999, 3), (15_000, 4)] {
        store.machine.advance(LeaseTime(time + 600_000));
        assert_eq!(
            store.send(&format!("at {time}"), 0, set("v")).revision.0,
            revision
        );
    }
    for number in (0..5000).step_by(7) {
        assert_eq!(
            store.send(&number.to_string(), 0, set("v")).revision.0,
            number + 5
        );
    }
    // This key's chunk has expired, but is not the next to be removed.
    store.machine.advance(LeaseTime(625_000));
    assert_eq!(store.send("4999", 0, set("other")).revision.0, 5005);
    (0..2).for_each(|step| store.machine.advance(LeaseTime(2_000_000 + step)));
    assert!(store.machine.state_chunks().is_empty());
}

#[test]
fn key_belongs_to_one_request_and_user() {
    let mut store = store();
    store.send("anonymous", 0, set("1"));
    store.enable_users();
    for (user, key, value, expected) in [
        ("both", "anonymous", "1", Ok(2)),
        ("both", "a", "1", Ok(3)),
        ("both", "a", "2", Err("invalid_argument")),
        ("write", "a", "1", Ok(4)),
        ("root", "a", "2", Ok(5)),
        ("both", "a", "1", Ok(3)),
        ("read", "anonymous", "1", Err("permission_denied")),
    ] {
        let outcome = store.send_as(store.user(user), with(key, 0, set(value)));
        let actual = outcome.result.map(|_| outcome.revision.0);
        assert_eq!(
            actual.map_err(|it| it.code().as_str()),
            expected,
            "{user} {key}"
        );
    }
}

#[test]
fn refusal_does_not_use_up_a_key_and_alarm_does_not_hide_an_outcome() {
    let mut store = store();
    let first = store.send("a", 0, call(increment(1)));
    store.run(raise(AlarmKind::NoSpace, 1, false)).unwrap();
    assert_eq!(store.send("a", 0, call(increment(1))), first);
    for ttl_s in [0, 5] {
        assert_eq!(
            store.send("b", ttl_s, call(increment(1))).result,
            Err(Refusal::NoSpace)
        );
    }
    store.run(clear(AlarmKind::NoSpace, 1)).unwrap();
    assert_eq!(store.send("b", 0, call(increment(1))).revision.0, 3);
}

#[test]
fn large_outcomes_give_way_to_newer_ones_but_their_keys_stay() {
    let mut store = store();
    store.put("k", &"x".repeat(250_000));
    let append = || call(Function::Append(bytes("x")));
    let commands = [
        ("a", append()),
        ("b", call(increment(1))),
        ("c", set_if("k", 0)),
    ];
    let send_all = |store: &mut Store| {
        commands
            .clone()
            .map(|(key, it)| store.send(key, 0, it).result)
    };
    let first = send_all(&mut store);
    store.restart();
    assert!(send_all(&mut store) == first);
    assert!(store.machine.loaded_bytes(LogIndex(store.index)) > 250_000);
    for number in 0..40 {
        store.send(&number.to_string(), 0, append());
    }
    assert!(store.restart().len() < 9 << 20);
    assert!(store.send("39", 0, append()).result.is_ok());
    let [
        Err(Refusal::ResultNotKept {
            revision: Revision(3),
        }),
        Ok(Reply::Change(ChangeReply::Failed(failure))),
        Ok(Reply::Txn {
            succeeded: false,
            replies,
        }),
    ] = send_all(&mut store)
    else {
        panic!("an outcome was not summarized");
    };
    assert_eq!(failure.reason(), "wrong_type");
    assert!(matches!(&replies[0], Reply::Range(it) if it.records[0].meta.mod_revision.0 == 3));
    assert_eq!(store.revision(), 43);
}

/// Adds about 64 KiB of keys per chunk for the owner of the first key, which is faster than writes.
fn fill(store: &mut Store, chunks_len: usize) {
    let mut chunks = store.machine.state_chunks();
    let (header, entries) = chunks[0].split_at(CHUNK_HEADER_BYTES);
    let entry = [&[0; 16], &entries[16..20], &[0xea, 0x07], &[0; 1002]].concat();
    let start = header[..9].to_vec();
    let entries = entry.repeat(64);
    for number in chunks.len() as u64..chunks_len as u64 {
        chunks.push(
            [&start[..], &number.to_be_bytes(), &entries]
                .concat()
                .into(),
        );
    }
    let state = join_state(store.machine.encode_state_without_chunks(), chunks);
    store.machine = Machine::decode_state(state.unwrap()).unwrap();
}

#[test]
fn full_table_refuses_new_keys_of_heavy_users_first_and_forgets_none() {
    let mut store = store();
    store.enable_users();
    let send = |store: &mut Store, user, key| {
        let outcome = store.send_as(store.user(user), with(key, 0, set("v")));
        outcome.result.map(|_| outcome.revision.0)
    };
    assert_eq!(send(&mut store, "both", "a"), Ok(2));
    // The largest entries, at 1,000 per second for 610 s.
    fill(&mut store, 610_000 * 61 / 65_536 + 2);
    assert_eq!(send(&mut store, "both", "b"), Ok(3));
    assert!((980..1000).contains(&store.machine.idempotency_usage_thousandths()));
    fill(&mut store, 37 * 16);
    assert!(store.machine.idempotency_usage_thousandths() >= 1000);
    assert_eq!(
        send(&mut store, "both", "c"),
        Err(Refusal::IdempotencyKeysFull)
    );
    assert_eq!(send(&mut store, "write", "c"), Ok(4));
    fill(&mut store, 40 * 16 + 3);
    assert_eq!(
        send(&mut store, "write", "d"),
        Err(Refusal::IdempotencyKeysFull)
    );
    assert_eq!(send(&mut store, "both", "a"), Ok(2));
    assert_eq!(send(&mut store, "both", ""), Ok(5));
    store.machine.advance(LeaseTime(610_000));
    assert_eq!(store.machine.idempotency_usage_thousandths(), 0);
    assert_eq!(send(&mut store, "both", "c"), Ok(6));
}

#[test]
fn only_a_write_starts_or_extends_a_ttl() {
    let mut store = store();
    store.send("a", 30, set("text"));
    store.machine.advance(LeaseTime(10_000));
    for (key, command) in [
        ("a", set("text")),
        ("", set_if("k", 7)),
        ("", set_if("missing", 7)),
        ("", call(increment(1))),
        ("", call(Function::SetIfAbsent(bytes("v")))),
        ("", delete(one("k"), false)),
    ] {
        store.send(key, 30, command);
        assert_eq!(
            (store.expiry_ms("k"), store.machine.leases().count()),
            (30_000, 1)
        );
    }
    for (ttl_s, command) in [(5, set_if("k", 1)), (50, set("1")), (7, call(increment(1)))] {
        store.send("", ttl_s, command);
        assert_eq!(store.expiry_ms("k"), 10_000 + 1000 * ttl_s);
    }
    store.run(delete(one("k"), false)).unwrap();
    store.send("", 7, call(increment(1)));
    assert_eq!(store.machine.leases().count(), 1);
    store.machine.advance(LeaseTime(17_000));
    store.run(Command::ExpireLeases).unwrap();
    assert_eq!(store.view.get(b"k", store.machine.revision()), None);
}

#[test]
fn ttl_does_not_affect_keys_that_share_the_lease() {
    let mut store = store();
    for ttl_s in 10..20 {
        store.send("", ttl_s, set("v"));
        let other = leased_put(&ttl_s.to_string(), store.lease_of("k"));
        store.run(Command::Put(other)).unwrap();
    }
    for ttl_s in 10..20 {
        assert_eq!(store.expiry_ms(&ttl_s.to_string()), 1000 * ttl_s);
    }
}

#[test]
fn ttl_counts_against_the_lease_limit_once_per_key() {
    let mut store = store();
    let limit = change_options(None, Vec::new(), &[(USER_LEASES, Some("1"))]);
    store.apply_versioned(&limit).unwrap();
    store.enable_users();
    store
        .run_as(&store.user("write"), grant_lease(1, 10))
        .unwrap();
    for (user, refusal) in [
        ("both", None),
        ("both", None),
        ("write", Some(Refusal::UserLeaseLimit)),
    ] {
        let outcome = store.send_as(store.user(user), with("", 9, set("v")));
        assert_eq!(
            (outcome.result.err(), store.expiry_ms("k")),
            (refusal, 9000)
        );
    }
}

#[test]
fn invalid_chunks_are_rejected() {
    let mut store = store();
    for time in [0, 10_000, 20_000] {
        store.machine.advance(LeaseTime(time));
        store.send(&time.to_string(), 0, set("v"));
    }
    let [a, b, c] = store.machine.state_chunks().try_into().unwrap();
    let is_valid = |chunks: Vec<Bytes>| {
        let state = join_state(store.machine.encode_state_without_chunks(), chunks);
        Machine::decode_state(state.unwrap()).is_ok()
    };
    for len in 0..=a.len() {
        assert_eq!(
            is_valid(vec![a.slice(..len)]),
            [CHUNK_HEADER_BYTES, a.len()].contains(&len)
        );
    }
    assert!(!is_valid(vec![[&[3], &a[1..]].concat().into()]));
    assert!(!is_valid(vec![a.clone(), c]) && !is_valid(vec![b, a]));
}

#[test]
fn encodings_are_stable() {
    let mut store = store();
    store.enable_users();
    let key = IdempotencyKey::new(b"a", &[b"request"]).or_request(request(1, 2));
    let name = "f".to_owned();
    let argument = Bytes::new();
    let user_call = call(Function::User { name, argument });
    let mut lines = Vec::new();
    for (label, command) in [
        ("put", with("a", 30, set("v"))),
        ("change", with("b", 0, call(increment(1)))),
        (
            "call",
            user_call.with_options(WriteOptions::new(Some(key), None)),
        ),
    ] {
        assert_eq!(command.since(), ClusterVersion(3));
        let proposal = Proposal::new(store.user("both"), command.clone());
        assert_eq!(is_function_call(&proposal.encode()), label == "call");
        lines.push(golden::encoder(Proposal::encode, Proposal::decode)(
            label, proposal,
        ));
        lines.push(golden::line(
            "outcome",
            &store.send_as(store.user("both"), command).encode(),
        ));
    }
    let machine = &store.machine;
    let joined = join_state(
        machine.encode_state_without_chunks(),
        machine.state_chunks(),
    );
    assert_eq!(joined, Ok(machine.encode_state()));
    lines.push(golden::line("state", &machine.encode_state()));
    golden::check("write_options.txt", lines);
}

#[test]
#[ignore = "measures the figures in ADR 0030"]
#[allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a measurement"
)]
fn cost_of_600_000_keys() {
    let resident_kib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mut words = status.split_whitespace().skip_while(|it| *it != "RssAnon:");
        words.nth(1).unwrap().parse::<u64>().unwrap()
    };
    let mut store = store();
    let before = resident_kib();
    store.machine = store.machine.into_new_cluster(10_000_000, false).unwrap();
    for time in 0..600_000 {
        store.machine.advance(LeaseTime(time));
        store.send(&time.to_string(), 0, set("v"));
        store.view = Store::default().view;
    }
    println!("memory: {} KiB", resident_kib() - before);
    assert_eq!(store.send("0", 0, set("v")).revision.0, 10_000_002);
    let machine = &mut store.machine;
    let start = std::time::Instant::now();
    let rest = machine.encode_state_without_chunks();
    let chunks = machine.state_chunks();
    println!(
        "capture: {:?}, {} bytes and {} chunks",
        start.elapsed(),
        rest.len(),
        chunks.len()
    );
    println!("snapshot: {} bytes", machine.encode_state().len());
    let start = std::time::Instant::now();
    machine.advance(LeaseTime(2_000_000));
    println!("expiry step: {:?}", start.elapsed());
}

#[test]
fn key_from_version_3_is_recognized_under_its_new_digest() {
    let mut store = store();
    let former = |request: &[u8]| IdempotencyKey::new(request, &[]);
    let current =
        |key: &[u8], request: &[u8]| IdempotencyKey::new(key, &[request]).or_key(former(request));
    for (key, expected) in [
        (former(b"a1"), Ok(2)),
        (current(b"a", b"a1"), Ok(2)),
        (current(b"b", b"b1"), Ok(3)),
        (current(b"b", b"b1"), Ok(3)),
        (current(b"b", b"b2"), Err(Refusal::IdempotencyKeyReused)),
    ] {
        let command = set("v").with_options(WriteOptions::new(Some(key), None));
        let outcome = store.send_as(Principal::Anonymous, command);
        assert_eq!(outcome.result.map(|_| outcome.revision.0), expected);
    }
}

#[test]
fn forgotten_values_leave_the_state_and_their_requests_still_run_once() {
    let forget = Proposal::new(Principal::Node, Command::ForgetValues).encode();
    assert!(forget.ends_with(&[0xc2, 0x04, 0]), "{forget:?}");
    for secret in ["hunter2".to_owned(), "hunter2".repeat(100)] {
        let mut store = store();
        store
            .machine
            .raise_cluster_version(ClusterVersion::SUPPORTED);
        let mut index = 0;
        let mut apply = |store: &mut Store, command| {
            index += 1;
            let proposal = Proposal::new(Principal::Node, command).encode();
            let Ok(outcome) = store
                .machine
                .apply(&mut store.view, LogIndex(index), &proposal);
            outcome
        };
        let swap = Command::Put(put("k", "new").with(|put| put.prev_kv = true));
        let first = apply(&mut store, with("a", 0, set(&secret)));
        apply(&mut store, with("b", 0, swap.clone()));
        assert!(store.machine.retains_values());
        let before = store.machine.state_chunks();

        apply(&mut store, Command::ForgetValues).result.unwrap();
        for chunk in store.machine.state_chunks() {
            assert!(!chunk.windows(7).any(|it| it == b"hunter2"));
            let header = &chunk[..CHUNK_HEADER_BYTES];
            assert!(
                before
                    .iter()
                    .all(|old| *old == chunk || !old.starts_with(header))
            );
        }
        store.restart();
        assert!(!store.machine.retains_values());
        assert_eq!(apply(&mut store, with("a", 0, set(&secret))), first);
        let revision = Revision(first.revision.0 + 1);
        let repeated = apply(&mut store, with("b", 0, swap));
        assert_eq!(repeated.result, Err(Refusal::ResultNotKept { revision }));
    }
}
