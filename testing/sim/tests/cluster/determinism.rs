//! The same seed produces an identical trace in two fresh processes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use hstore_sim::world::{run, write_by};

/// The variable that holds the path of the child's trace file.
const TRACE: &str = "HSTORE_SIM_TRACE";

/// The variable that holds the child's seed.
const SEED: &str = "HSTORE_SIM_SEED";

/// Returns the trace of a run with joins, writes, broken connections and power losses.
fn trace_of(seed: u64) -> String {
    run(seed, async |world| {
        world.cluster(3).await;
        world.net.break_connections(2_000);
        for round in 0..3 {
            for n in 0..20 {
                let running = world.running();
                let node = &running[n % running.len()];
                let deadline = Instant::now() + Duration::from_secs(3);
                let result = write_by(node, &format!("k{round}-{n}"), "v", deadline).await;
                world
                    .trace
                    .record(&format!("write {round} {n}: {result:?}"));
            }
            let leader = world.wait_leader().await;
            world.trace.record(&format!("leader {leader}"));
            world.crash(leader).await;
            sleep(Duration::from_millis(world.random() % 2000)).await;
            world.start(leader).await;
        }
        world.net.break_connections(0);
        world.wait_leader().await;
        world.settle().await;
        for node in world.running() {
            let status = node.status();
            let line = format!("{:?} {:?} {:?}", status.node, status.applied, status.store);
            world.trace.record(&line);
        }
        world.trace.text()
    })
}

#[test]
#[ignore = "runs as a child process of the test below"]
fn child_writes_trace() {
    let (Ok(path), Ok(seed)) = (std::env::var(TRACE), std::env::var(SEED)) else {
        return;
    };
    std::fs::write(path, trace_of(seed.parse().unwrap())).unwrap();
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs --cfg tokio_unstable")]
fn same_seed_produces_same_trace() {
    let dir = tempfile::tempdir().unwrap();
    let run_child = |seed: u64, path: &Path| {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--ignored", "--exact", "determinism::child_writes_trace"])
            .env(TRACE, path)
            .env(SEED, seed.to_string())
            .output()
            .unwrap();
        assert!(child.status.success(), "{child:?}");
        std::fs::read_to_string(path).unwrap()
    };
    for seed in [1, 2] {
        let one = run_child(seed, &dir.path().join("one"));
        let two = run_child(seed, &dir.path().join("two"));
        assert!(one.lines().count() > 60, "the trace is too short");
        for (one, two) in one.lines().zip(two.lines()) {
            assert_eq!(one, two, "seed {seed}");
        }
        assert_eq!(one, two);
    }
    let other = run_child(3, &dir.path().join("three"));
    let one = run_child(1, &dir.path().join("one"));
    assert_ne!(one, other, "different seeds must produce different traces");
}
