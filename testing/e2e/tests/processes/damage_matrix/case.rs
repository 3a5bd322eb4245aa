//! Runs one case of the matrix.

use std::fs;
use std::time::{Duration, Instant};

use hstore_harness::world::{assert_contains, until, wait_for};
use tonic::Code;

use super::cluster::{Cluster, Shape};
use super::files::{self, Damage};
use super::model::{Model, is_reported, keys_max};

/// How long a single node may fail reads before that counts as a refusal.
const REPAIR_TIME: Duration = Duration::from_secs(5);

/// The files that must get their exact contents back, as must their copies.
const MIRRORED: [&str; 4] = [
    "settings.toml",
    "predecessors",
    "formation",
    "tls/trust.json",
];

pub(super) struct Case {
    pub(super) kind: String,
    pub(super) damage: Damage,
    pub(super) moment: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    Stopped,
    Crashed,
    /// The node is then read, scrubbed, killed and started again.
    Running,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The node serves every key under its old ID.
    Served,
    /// The node serves every key under a new ID.
    Rejoined,
    /// The node refused, and plain `recover` saved every key.
    Recovered,
    /// The node refused, and `recover --discard-damaged` accounted for every difference.
    Salvaged,
    /// The file is absent at that moment, or has no bytes to damage.
    NotApplicable,
    Failed,
}

impl Case {
    /// Returns the outcome, and the longest time for which the node did not serve every key.
    pub(super) fn run(&self, cluster: &mut Cluster) -> (Outcome, Duration) {
        cluster.has_bad_sectors = self.damage == Damage::Unreadable;
        let mut model = cluster.reset();
        cluster.processes[0].await_output("cluster id");
        model.write(&mut cluster.kv(), 100_000);
        let hides_writes = [Damage::ZeroedTail, Damage::RolledBack].contains(&self.damage);
        if hides_writes && self.kind.contains(".wal") && self.moment == Moment::Crashed {
            cluster.await_flush();
        }
        match self.moment {
            Moment::Stopped => cluster.stop(0),
            Moment::Crashed => cluster.processes[0].kill(),
            Moment::Running => {}
        }
        let data = cluster.data();
        let path = files::by_kind(&data).remove(&self.kind).unwrap_or_default();
        let is_mirrored = MIRRORED.iter().any(|name| self.kind.starts_with(name));
        let original = is_mirrored.then(|| fs::read(&path).unwrap());
        let saved = cluster
            .world
            .path("saved-a")
            .join(path.strip_prefix(&data).unwrap_or(&path));
        let Some(damaged_bytes) = self.damage.inflict(&path, &saved) else {
            return (Outcome::NotApplicable, Duration::ZERO);
        };
        let mut time = Duration::ZERO;
        if self.moment == Moment::Running {
            time = supervise(cluster, &model).unwrap_or_default();
            cluster.scrub();
            cluster.processes[0].kill();
        }
        let mut before = files::with_data(&data);
        let started = Instant::now();
        cluster.restart();
        let Some(restart_time) = supervise(cluster, &model) else {
            assert!(files::holds_data(&path), "metadata must be repaired");
            let is_lost_tail = self.damage == Damage::ZeroedTail && self.kind.contains(".wal");
            assert!(
                !is_lost_tail || self.moment == Moment::Running,
                "the store has the lost entries"
            );
            // A running node merges intact segments, and deletes the output of an interrupted merge.
            let is_running = !cluster.processes[0].has_exited();
            before.retain(|(file, _)| !is_running || *file == path);
            cluster.processes[0].kill();
            let after = files::with_data(&data);
            assert!(
                before.iter().all(|it| after.contains(it)),
                "{before:?} became {after:?}"
            );
            let (outcome, lost) = recover(cluster, &model);
            // A merge that is still writing the file turns a lost tail into a hole of many blocks.
            assert!(
                !is_running || lost <= keys_max(damaged_bytes),
                "lost {lost} keys with {damaged_bytes} bytes"
            );
            let has_store = self.moment == Moment::Stopped && self.kind.starts_with("wal");
            assert!(
                outcome == Outcome::Recovered || !has_store,
                "the store had every key"
            );
            return (outcome, started.elapsed());
        };
        wait_for("all members vote", || cluster.has_all_voters());
        model.write(&mut cluster.kv(), 1);
        assert!(
            original.is_none_or(|it| it == fs::read(&path).unwrap()),
            "the file differs"
        );
        let has_rejoined = files::by_kind(&data)
            .keys()
            .any(|it| it.starts_with("replaced-"));
        let outcome = if has_rejoined {
            Outcome::Rejoined
        } else {
            Outcome::Served
        };
        (outcome, time.max(restart_time))
    }
}

/// Restarts the node whenever it exits. Returns the time until it serves every key, or `None` if a
/// single node refuses to start repeatedly, or keeps failing reads.
fn supervise(cluster: &mut Cluster, model: &Model) -> Option<Duration> {
    let started = Instant::now();
    let is_single = cluster.shape == Shape::One;
    let mut exits = 0;
    let mut failing_since = None;
    until("the node serves or refuses", || {
        if cluster.processes[0].has_exited() {
            let output = cluster.processes[0].output();
            assert!(!output.contains("panicked"), "{output}");
            exits += 1;
            if is_single && exits > 2 {
                assert_contains(&output, "data_corrupt");
                assert_contains(&output, "hstore-server recover");
                return Some(None);
            }
            assert!(exits < 10, "the node keeps exiting");
            cluster.restart();
        }
        let mut kv = cluster.kv();
        kv.count().ok()?;
        match kv.scan(b"") {
            Ok(actual) => {
                assert_eq!(model.differences(actual), [], "wrong data");
                Some(Some(started.elapsed()))
            }
            Err(status) if is_single && status.code() == Code::Unavailable => {
                let since = failing_since.get_or_insert_with(Instant::now);
                (since.elapsed() > REPAIR_TIME).then_some(None)
            }
            Err(_retried) => None,
        }
    })
}

/// Returns the outcome, and the number of keys that differ afterwards.
fn recover(cluster: &mut Cluster, model: &Model) -> (Outcome, usize) {
    let command = "recover --data data-a --yes --json";
    let mut output = cluster.world.run(&mut cluster.server(command));
    let mut outcome = Outcome::Recovered;
    if output.code != 0 {
        output
            .failed(1, "data_corrupt")
            .stderr_has("--discard-damaged");
        output = cluster
            .world
            .run(cluster.server(command).arg("--discard-damaged"));
        outcome = Outcome::Salvaged;
    }
    let named = output.stderr.clone();
    let report = output.json();
    cluster.restart();
    let actual = until("the recovered node serves", || cluster.kv().scan(b"").ok());
    let differences = model.differences(actual);
    for &(key, revision) in &differences {
        let is_named = named.contains(&format!("lost key: \"{key}\""));
        assert!(
            outcome == Outcome::Salvaged && (is_named || is_reported(&report["lost"], revision)),
            "{key} of revision {revision} was lost silently: {report}"
        );
    }
    (outcome, differences.len())
}
