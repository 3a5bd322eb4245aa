//! Damages each kind of file in a data directory, in each way and at each moment.
//!
//! Requirements:
//! - No read ever returns wrong data.
//! - A member of three serves every key again, with no help but a supervisor's restarts.
//! - A single node serves every key, unless a WAL or segment file is damaged. It may then refuse,
//!   but keeps its files, and `recover` accounts for every key that differs.
//!
//! For the ignored tests, `HSTORE_TEST_DAMAGE` selects the cases whose names contain all of its
//! words, and `HSTORE_TEST_DAMAGE_MB` sets the size of the data.

mod case;
mod cluster;
mod files;
mod model;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use hstore_harness::world::{probe, require};

use self::case::{Case, Moment, Outcome};
use self::cluster::{Cluster, Shape};
use self::files::Damage;

const SHAPES: [Shape; 3] = [Shape::One, Shape::Three, Shape::EtcdFlags];

/// Enough for a segment that the snapshot lists, and one that it does not.
const SMALL_MB: usize = 6;

const SAMPLE: [&str; 13] = [
    "One Stopped Unreadable identity",
    "One Stopped Flipped settings.toml",
    "One Stopped Missing tls/trust.json",
    "One Stopped Missing wal/N.wal",
    "One Crashed Missing identity",
    "One Crashed Truncated wal/N.wal",
    "One Crashed ZeroedTail wal/N.wal",
    "One Crashed Truncated snapshots/segments/N.seg",
    "Three Stopped Missing snapshots/segments/N.seg",
    "Three Crashed Missing wal/N.wal",
    "Three Crashed Unreadable wal/N.wal",
    "Three Stopped RolledBack wal/N.wal",
    "Three Running Flipped snapshots/segments/N.seg",
];

#[test]
fn sample() {
    require!(probe("curl --version"));
    let count = run(&SHAPES[..2], SMALL_MB, &|name| SAMPLE.contains(&name));
    assert_eq!(count, SAMPLE.len());
}

#[test]
#[ignore = "takes minutes; `cargo xtask soak` runs it"]
fn every_file() {
    run_selected(&SHAPES, SMALL_MB, |_name| true);
}

/// Only this much data needs several WAL files.
#[test]
#[ignore = "takes minutes; `cargo xtask soak` runs it"]
fn large_files() {
    run_selected(&SHAPES[..2], 100, |name| {
        name.contains("Crashed") && (name.contains(".wal") || name.contains(".seg"))
    });
}

fn run_selected(shapes: &[Shape], megabytes: usize, is_included: fn(&str) -> bool) {
    let words = std::env::var("HSTORE_TEST_DAMAGE").unwrap_or_default();
    let megabytes =
        std::env::var("HSTORE_TEST_DAMAGE_MB").map_or(megabytes, |it| it.parse().unwrap());
    let count = run(shapes, megabytes, &|name| {
        is_included(name) && words.split_whitespace().all(|word| name.contains(word))
    });
    assert!(count > 0, "no case matches {words:?}");
}

/// Runs the selected cases, prints their outcomes, and returns their number.
fn run(shapes: &[Shape], megabytes: usize, is_selected: &(dyn Fn(&str) -> bool + Sync)) -> usize {
    let results = hstore_harness::parallel::map(shapes.len(), shapes, |shape| {
        let mut cluster = Cluster::create(*shape, megabytes);
        let mut totals = BTreeMap::<Outcome, (usize, Duration)>::new();
        for case in cases(&cluster) {
            let name = format!(
                "{shape:?} {:?} {:?} {}",
                case.moment, case.damage, case.kind
            );
            if is_selected(&name) {
                let result = catch_unwind(AssertUnwindSafe(|| case.run(&mut cluster)));
                let (outcome, time) = result.unwrap_or_else(|_panic| {
                    eprintln!("{}", cluster.log_tail());
                    (Outcome::Failed, Duration::ZERO)
                });
                eprintln!("{name}: {outcome:?} in {time:.1?}");
                let total = totals.entry(outcome).or_default();
                *total = (total.0 + 1, total.1.max(time));
            }
        }
        totals
    });
    let mut count = 0;
    for (shape, totals) in shapes.iter().zip(&results) {
        for (outcome, (cases, time)) in totals {
            eprintln!("{megabytes} MB, {shape:?}, {outcome:?}: {cases} cases, at most {time:.1?}");
            count += if *outcome == Outcome::NotApplicable {
                0
            } else {
                *cases
            };
        }
    }
    let has_failed = results.iter().any(|it| it.contains_key(&Outcome::Failed));
    assert!(!has_failed, "see the failed cases above");
    count
}

fn cases(cluster: &Cluster) -> Vec<Case> {
    let mut cases = Vec::new();
    for kind in files::by_kind(&cluster.data()).into_keys() {
        // The command line matters only for the files that decide how a node starts.
        if cluster.shape == Shape::EtcdFlags && kind.contains('/') && !kind.contains(".wal") {
            continue;
        }
        let mut damages = vec![
            Damage::Flipped,
            Damage::Truncated,
            Damage::Missing,
            Damage::ZeroedSector,
        ];
        damages.extend((cluster.shape != Shape::EtcdFlags).then_some(Damage::Unreadable));
        if ["wal/", "snapshots/", "store/"]
            .iter()
            .any(|dir| kind.starts_with(dir))
        {
            damages.extend([Damage::ZeroedTail, Damage::RolledBack]);
        }
        for moment in [Moment::Stopped, Moment::Crashed, Moment::Running] {
            for &damage in &damages {
                let kind = kind.clone();
                cases.push(Case {
                    kind,
                    damage,
                    moment,
                });
            }
        }
    }
    cases
}
