//! Compares the checkers with brute force on thousands of tiny valid and invalid histories.

use bytes::Bytes;
use hstore_check::brute::{self, Strictness};
use hstore_check::generate::{self, Calls, Log, Plan, SplitMix64};
use hstore_check::history::{Call, History, Operation, Outcome};
use hstore_check::search::{self, Limits};
use hstore_check::violation::Kind;
use hstore_check::witness;
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;
use hstore_core::record::Record;

use crate::{seeds, to_text};

/// Generates a valid history and applies fewer than `mutations` random changes to it.
fn tiny_history(seed: u64, unknown_percent: u64, calls: Calls, mutations: u64) -> History {
    let plan = Plan {
        clients: 2 + seed % 2,
        operations: 6,
        keys: if calls == Calls::OneKey { 1 } else { 2 },
        unknown_percent,
        refused_percent: 0,
        calls,
        unique_values: seed.is_multiple_of(2),
        log: Log::None,
    };
    let mut history = generate::good(seed, &plan);
    let mut rng = SplitMix64::new(seed);
    for _ in 0..rng.below(mutations) {
        mutate(&mut history, &mut rng);
    }
    history
}

/// Randomly mutates one operation, which may or may not invalidate the history.
fn mutate(history: &mut History, rng: &mut SplitMix64) {
    let count = history.operations.len() as u64;
    let index = rng.below(count) as usize;
    let other = history.operations[rng.below(count) as usize].clone();
    let operation = &mut history.operations[index];
    match rng.below(5) {
        0 => {
            let returned = operation.returned;
            let invoked = operation.invoked;
            let at = other.invoked;
            operation.invoked = at.min(returned.unwrap_or(at)).max(invoked.min(at));
        }
        1 => operation.outcome = Outcome::Unknown,
        2 if same_call(operation, &other) && operation.returned.is_some() => {
            operation.outcome = other.outcome;
        }
        _ => {
            if let Outcome::Answered { revision, reply } = &mut operation.outcome {
                mutate_response(revision, reply, rng);
            }
        }
    }
}

fn same_call(one: &Operation, other: &Operation) -> bool {
    matches!((&one.call, &other.call), (Call::Put(_), Call::Put(_))) || one.call == other.call
}

fn mutate_response(revision: &mut Revision, reply: &mut Reply, rng: &mut SplitMix64) {
    match (rng.below(3), reply) {
        (0, _) => revision.0 = (revision.0 + [-1, 1][rng.below(2) as usize]).max(1),
        (_, Reply::Range(result)) => {
            if result.records.is_empty() {
                result.count += rng.below(2);
            } else if rng.percent(30) {
                result.records.pop();
                result.count = result.count.saturating_sub(1);
            } else {
                let index = rng.below(result.records.len() as u64) as usize;
                mutate_record(&mut result.records[index], rng);
            }
        }
        (_, Reply::Put { previous }) => match previous {
            Some(record) if rng.percent(70) => mutate_record(record, rng),
            _ => *previous = None,
        },
        (_, Reply::Delete { deleted, previous }) => {
            *deleted = 1 - (*deleted).min(1);
            previous.truncate(*deleted as usize);
        }
        (_, Reply::Txn { succeeded, replies }) => {
            if replies.is_empty() {
                *succeeded = !*succeeded;
            } else {
                let index = rng.below(replies.len() as u64) as usize;
                mutate_response(revision, &mut replies[index], rng);
            }
        }
        _ => {}
    }
}

fn mutate_record(record: &mut Record, rng: &mut SplitMix64) {
    let delta = [-1, 1][rng.below(2) as usize];
    match rng.below(6) {
        0 => record.meta.version += delta,
        1 => record.meta.create_revision.0 += delta,
        2 => record.meta.mod_revision.0 += delta,
        _ => record.value = Bytes::from(format!("v{}", rng.below(7))),
    }
}

#[derive(Debug, Default)]
struct Tally {
    good: u64,
    bad: u64,
    missed: u64,
}

impl Tally {
    fn count(&mut self, is_valid: bool) {
        self.good += u64::from(is_valid);
        self.bad += u64::from(!is_valid);
    }
}

fn compare_witness(seed: u64, unknown_percent: u64, tally: &mut Tally) {
    let history = tiny_history(seed, unknown_percent, Calls::All, 3);
    let is_valid = brute::is_linearizable(&history, Strictness::Full);
    let findings = witness::check(&history);
    let accepted = findings.violations.is_empty();
    let has_unknown = history.operations.iter().any(Operation::is_unknown);
    let agrees = accepted == is_valid || (accepted && has_unknown);
    assert!(agrees, "seed {seed}: {}\n{findings:#?}", to_text(&history));
    tally.count(is_valid);
    tally.missed += u64::from(accepted && !is_valid);
}

#[test]
fn witness_agrees_with_brute_force() {
    let mut tally = Tally::default();
    for seed in 0..seeds(4000) {
        compare_witness(seed, 0, &mut tally);
    }
    assert!(tally.good > 500 && tally.bad > 500, "{tally:?}");
}

#[test]
fn witness_agrees_with_brute_force_on_unknown_outcomes() {
    let mut tally = Tally::default();
    for seed in 0..seeds(3000) {
        compare_witness(seed, 30, &mut tally);
    }
    // Some misses are expected, because uncertain keys are not checked.
    assert!(tally.missed * 10 < tally.bad, "{tally:?}");
}

/// Compares the search with brute force on a single key, where both have the same information.
fn compare_search(seed: u64, unknown_percent: u64, tally: &mut Tally) {
    let history = tiny_history(seed, unknown_percent, Calls::OneKey, 4);
    if witness::check(&history).violations.has(Kind::WrongReply) {
        // The search ignores responses that do not match their request.
        return;
    }
    let is_valid = brute::is_linearizable(&history, Strictness::Values);
    let findings = search::check(&history, &Limits::default());
    assert_eq!(findings.undecided, 0);
    let agrees = findings.violations.is_empty() == is_valid;
    assert!(agrees, "seed {seed}: {}\n{findings:#?}", to_text(&history));
    tally.count(is_valid);
}

#[test]
fn search_agrees_with_brute_force() {
    let mut tally = Tally::default();
    for seed in 0..seeds(6000) {
        compare_search(seed, [0, 30, 60][(seed % 3) as usize], &mut tally);
    }
    assert!(tally.good > 1000 && tally.bad > 500, "{tally:?}");
}

#[test]
fn search_accepts_valid_multi_key_histories() {
    let mut tally = Tally::default();
    for seed in 0..seeds(3000) {
        let history = tiny_history(seed, [0, 30][(seed % 2) as usize], Calls::All, 3);
        let is_valid = brute::is_linearizable(&history, Strictness::Full);
        let findings = search::check(&history, &Limits::default());
        let is_sound = !is_valid || findings.violations.is_empty();
        assert!(is_sound, "seed {seed}: {}", to_text(&history));
        tally.count(is_valid);
    }
    assert!(tally.good > 500 && tally.bad > 200, "{tally:?}");
}
