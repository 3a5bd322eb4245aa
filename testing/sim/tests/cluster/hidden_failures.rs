//! Failures that the simulator must detect even though the cluster keeps running: panics, a node
//! that rejects every request, and disk errors without an injected fault.

use hstore_sim::content::difference;
use hstore_sim::operator::Operator;
use hstore_sim::workload::{Clients, Mix};
use hstore_sim::world::DiskLatency;
use hstore_storage::disk::Disk;
use hstore_storage::disk::memory::{Fault, Operation};
use tokio::task::JoinHandle;

use crate::support::*;

#[test]
fn job_panic_fails_run_unless_process_exited() {
    run(80, async |world| {
        for has_exited in [true, false] {
            let latency = DiskLatency::new(1);
            let executor = latency.executors().executor("log");
            executor.submit(|| panic!("test panic")).unwrap();
            if has_exited {
                latency.shut_down();
            }
            sleep(Duration::from_millis(10)).await;
            assert_eq!(world.panics().is_empty(), has_exited);
        }
        let report = world.panics().concat();
        let has_location = report.contains("hidden_failures.rs");
        assert!(has_location && report.contains("test panic"), "{report}");
    });
}

#[test]
fn task_panic_fails_run_except_during_teardown() {
    run(81, async |world| {
        world.bootstrap().await;
        world.kill(0).await;
        for in_teardown in [true, false] {
            let task: JoinHandle<()> = tokio::spawn(async { panic!("test panic") });
            assert!(task.await.is_err());
            assert_eq!(world.panics().is_empty(), in_teardown);
            sleep(Duration::from_secs(2)).await;
        }
    });
}

#[test]
fn probe_does_not_count_overload_rejections() {
    run(82, async |world| {
        world.cluster(2).await;
        world.kill(0).await;
        world.kill(1).await;
        world.configure(|config| config.proposals_max = 1);
        let node = world.start(0).await;
        // Without a leader, this write occupies the only proposal slot.
        let pending = tokio::spawn(async move {
            let deadline = Instant::now() + Duration::from_mins(5);
            write_by(&node, "k", "v", deadline).await
        });
        sleep(Duration::from_millis(10)).await;
        let clients = Clients::new(world.clone(), Mix::default(), false);
        assert_eq!(clients.probe(&[0]).await, 0);
        assert!(!pending.is_finished());
    });
}

#[test]
fn disk_error_without_injected_fault_is_reported() {
    run(83, async |world| {
        let node = world.bootstrap().await;
        let operator = Operator::new(world.clone());
        operator.adopt(0);
        tokio::spawn(operator.clone().run());
        // The fault is meant for the log, so the small files of a first start must be written.
        sleep(Duration::from_secs(2)).await;
        world.disk(0).fail(Operation::Sync, 1, Fault::Broken);
        assert!(write(&node, "k", "v").await.is_err());
        let node = until("the node has restarted", || {
            let is_back = world.starts(0) == 2 && world.leader().is_some();
            world.node(0).filter(|_node| is_back)
        })
        .await;
        assert!(operator.failures().is_empty(), "{:?}", operator.failures());
        // Creating the next WAL segment fails without its directory.
        let log = data_dir().join("wal");
        world.disk(0).remove_dir_all(&log).unwrap();
        while write(&node, "k", &"v".repeat(50_000)).await.is_ok() {}
        let failure = until("it is reported", || operator.failures().first().cloned()).await;
        assert!(failure.contains("the disk failed"), "{failure}");
    });
}

#[test]
fn content_check_fails_if_no_node_can_be_read() {
    run(85, async |world| {
        let nodes = world.cluster(2).await;
        let keys = ["k".into()];
        assert_eq!(difference(&nodes, &keys).await, None);
        crash_all(&world, 0..2).await;
        let violation = difference(&nodes, &keys).await.unwrap();
        assert!(violation.contains("cannot read"), "{violation}");
    });
}

#[test]
fn final_lock_checks_fail_if_their_requests_fail() {
    run(84, async |world| {
        let nodes = world.cluster(2).await;
        world.kill(1).await;
        let mix = Mix {
            lockers: 1,
            ..Mix::default()
        };
        let clients = Clients::new(world.clone(), mix, false);
        let violations = clients.final_violations(nodes.first()).await.concat();
        for invariant in ["lock_cleanup", "lock_exclusion", "lock_liveness"] {
            assert!(violations.contains(invariant), "{violations}");
        }
    });
}
