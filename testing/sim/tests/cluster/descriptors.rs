//! A node that gets no file descriptor names that cause, and the cluster keeps making progress.

use hstore_node::Halt;

use crate::support::*;

const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

#[test]
fn exhausted_descriptors_are_not_a_failed_disk() {
    for (errno, opens_snapshot) in [(EMFILE, false), (ENFILE, true)] {
        run(36, async |world| {
            if opens_snapshot {
                snapshot_early(&world);
            }
            let nodes = world.cluster(3).await;
            let victim = (world.wait_leader().await + 1) % 3;
            world.disk(victim).fail_opens(errno);
            // The larger amount needs a new log segment.
            let count = if opens_snapshot { 16 } else { 80 };
            fill(&nodes[(victim + 1) % 3], count, 8 * 1024).await;
            let reason = wait_stopped(&nodes[victim]).await;
            assert_ne!(reason.code(), ErrorCode::DiskFailed);
            assert!(
                matches!(nodes[victim].halted(), Some(Halt::OutOfDescriptors(_))),
                "{reason}"
            );
            world.crash(victim).await;
            let restarted = world.start(victim).await;
            world.settle().await;
            write(&restarted, "k", "v").await.unwrap();
        });
    }
}
