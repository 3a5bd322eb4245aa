//! Quotas, alarms, automatic compaction and store hashes.

use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::command::Compact;
use hstore_node::KeepHistory;
use hstore_workload::kv;

use crate::support::*;

async fn compact(node: &Node, revision: Revision) {
    execute(node, Command::Compact(Compact { revision })).await;
}

async fn change_alarm(node: &Node, change: AlarmChange) -> Vec<Alarm> {
    let changed = node.change_alarm(&Principal::Node, change, soon());
    changed.await.unwrap()
}

async fn try_write(node: &Node, key: &str, value: &str) -> Result<Reply, Refusal> {
    propose(node, put(key, value, None).command).await
}

/// Returns a random value that compresses poorly.
fn noise(world: &World) -> String {
    let chunks: Vec<String> = (0..64)
        .map(|_| format!("{:016x}", world.random()))
        .collect();
    chunks.concat()
}

fn alarms(node: &Node) -> Vec<Alarm> {
    node.notices().alarms.clone()
}

#[test]
fn quota_blocks_writes_until_space_is_freed() {
    run(70, async |world| {
        world.configure(|config| config.quota_bytes = Some(300_000));
        let nodes = world.cluster(3).await;
        let mut rejected = None;
        for n in 0..400 {
            let value = noise(&world);
            if let Err(refusal) = try_write(&nodes[0], &format!("k{n}"), &value).await {
                rejected = Some(refusal);
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(rejected, Some(Refusal::NoSpace));
        let raised = alarms(&nodes[0]);
        assert!(
            raised
                .iter()
                .all(|alarm| alarm.kind == AlarmKind::NoSpace && alarm.automatic)
        );
        assert!(!raised.is_empty());
        // Reads, deletions and compactions still work.
        assert!(!read_all(&nodes[1]).await.is_empty());
        let all = kv::delete(KeyRange::all(), false);
        propose(&nodes[2], Command::Delete(all)).await.unwrap();
        // The response may have come from the leader before this node applied the deletion.
        nodes[2].caught_up(soon()).await.unwrap();
        let revision = nodes[2].status().store.revision;
        compact(&nodes[2], revision).await;
        within(Duration::from_mins(1), || {
            alarms(&nodes[0]).is_empty().then_some(())
        })
        .await
        .expect("the alarm should clear once space is freed");
        write(&nodes[1], "k", "v").await.unwrap();
        world.settle().await;
    });
}

#[test]
fn manual_alarm_survives_restarts_until_cleared() {
    run(71, async |world| {
        let nodes = world.cluster(3).await;
        let raised = Alarm {
            kind: AlarmKind::NoSpace,
            node: world.id(1),
            automatic: false,
        };
        let result = change_alarm(&nodes[0], AlarmChange::Raise(raised)).await;
        assert_eq!(result, [raised]);
        sleep(Duration::from_secs(10)).await;
        for host in 0..3 {
            world.crash(host).await;
            world.start(host).await;
        }
        world.wait_leader().await;
        let node = world.node(0).unwrap();
        node.caught_up(soon()).await.unwrap();
        assert_eq!(alarms(&node), [raised]);
        assert_eq!(try_write(&node, "k", "v").await, Err(Refusal::NoSpace));
        let kind = raised.kind;
        let id = raised.node;
        let clear = AlarmChange::Clear { kind, node: id };
        assert_eq!(change_alarm(&node, clear).await, [raised]);
        assert_eq!(change_alarm(&node, clear).await, []);
        write(&node, "k", "v").await.unwrap();
        world.settle().await;
    });
}

#[test]
fn automatic_alarm_of_non_member_is_cleared() {
    run(72, async |world| {
        let nodes = world.cluster(1).await;
        let orphaned = Alarm {
            kind: AlarmKind::NoSpace,
            node: NodeId(77),
            automatic: true,
        };
        change_alarm(&nodes[0], AlarmChange::Raise(orphaned)).await;
        wait_for("the alarm is cleared", || alarms(&nodes[0]).is_empty()).await;
    });
}

#[test]
fn auto_compaction_retains_exact_revision_count() {
    run(73, async |world| {
        world.configure(|config| {
            config.keep_history = KeepHistory {
                age: None,
                revisions: Some(20),
            };
        });
        let nodes = world.cluster(3).await;
        for n in 0..100 {
            let revision = write(&nodes[0], "k", &format!("{n}")).await.unwrap();
            for node in world.running() {
                let store = node.status().store;
                assert!(store.compacted.0 <= (revision.0 - 20).max(0), "{store:?}");
            }
            sleep(Duration::from_millis(200)).await;
        }
        let expected = nodes[0].status().store.revision.0 - 20;
        wait_for("older revisions are compacted", || {
            nodes[0].status().store.compacted == Revision(expected)
        })
        .await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes[0].status().store.compacted, Revision(expected));
        world.settle().await;
    });
}

#[test]
fn auto_compaction_by_age_survives_leader_changes() {
    run(74, async |world| {
        const AGE: Duration = Duration::from_secs(20);
        world.configure(|config| {
            config.keep_history = KeepHistory {
                age: Some(AGE),
                revisions: None,
            };
        });
        world.cluster(3).await;
        let mut written: Vec<(Instant, Revision)> = Vec::new();
        let mut compacted = Revision(0);
        for n in 0..120_u64 {
            let leader = world.wait_leader().await;
            if n % 25 == 24 {
                world.crash(leader).await;
                world.start(leader).await;
            }
            let node = world.node(world.wait_leader().await).unwrap();
            let sent_at = Instant::now();
            let Ok(revision) = write(&node, "k", &format!("{n}")).await else {
                continue;
            };
            written.push((sent_at, revision));
            compacted = compacted.max(node.status().store.compacted);
            let too_recent = written.iter().find(|(time, revision)| {
                time.elapsed() + Duration::from_secs(1) < AGE && *revision < compacted
            });
            assert_eq!(too_recent, None, "compacted {compacted}");
            sleep(Duration::from_secs(1)).await;
        }
        // Leader changes delay compaction by at most a few elections.
        let old = written.iter().filter(|(time, _)| time.elapsed() > 3 * AGE);
        let old = old.map(|(_, revision)| *revision).max().unwrap();
        assert!(compacted >= old, "compacted to {compacted}, expected {old}");
        world.settle().await;
    });
}

#[test]
fn members_report_equal_hashes_and_revisions() {
    run(75, async |world| {
        let nodes = world.cluster(3).await;
        for n in 0..50 {
            write(&nodes[n % 3], &format!("k{}", n % 7), &format!("{n}"))
                .await
                .unwrap();
        }
        compact(&nodes[0], Revision(20)).await;
        world.settle().await;
        let mut hashes = Vec::new();
        for node in &nodes {
            let (_header, hash) = node.hash(Revision(40), soon()).await.unwrap();
            let hash = hash.unwrap();
            assert_eq!(
                (hash.revision, hash.compacted),
                (Revision(40), Revision(20))
            );
            hashes.push(hash.hash);
            let (_header, below) = node.hash(Revision(19), soon()).await.unwrap();
            assert!(matches!(below, Err(Refusal::Compacted { .. })), "{below:?}");
            let (_header, above) = node.hash(Revision(1000), soon()).await.unwrap();
            assert!(
                matches!(above, Err(Refusal::FutureRevision { .. })),
                "{above:?}"
            );
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
        write(&nodes[0], "k0", "other").await.unwrap();
        let (_header, later) = nodes[0].hash(Revision(0), soon()).await.unwrap();
        assert_ne!(later.unwrap().hash, hashes[0]);
        assert_reclaims(&world, &nodes[0]).await;
    });
}

/// Asserts that waiting for a compaction returns only after the obsolete records are removed.
async fn assert_reclaims(world: &World, node: &Node) {
    let revision = node.status().store.revision;
    compact(node, revision).await;
    node.reclaimed(revision, soon()).await.unwrap();
    assert_eq!(
        node.status().store.records,
        read_all(node).await.len() as u64
    );
    let never = node.reclaimed(revision.next(), Instant::now() + Duration::from_secs(2));
    assert!(never.await.is_err());
    world.settle().await;
}
