//! Damage that a node finds at startup, and the limits of self-replacement.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hstore_node::{Consistency, Node, RepairConfig, StartError};
use hstore_storage::disk::{Disk as _, OpenMode, read_file};
use hstore_storage::wal::{Wal, WalOptions};
use tokio::time::{Instant, sleep};

use super::repair::{filled, hash, put, summary};
use super::segments::{SEGMENTS, is_readable};
use super::{DATA, Host, deadline, until};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    Clean,
    Kill,
    PowerLoss,
}

const STOPS: [Stop; 3] = [Stop::Clean, Stop::Kill, Stop::PowerLoss];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Flip,
    Truncate,
    Remove,
    Zero,
    Unreadable,
}

const HARMS: [Harm; 5] = [
    Harm::Flip,
    Harm::Truncate,
    Harm::Remove,
    Harm::Zero,
    Harm::Unreadable,
];

impl Host {
    async fn stop(&mut self, node: &Node, stop: Stop) {
        if stop != Stop::Clean {
            node.abort();
        }
        node.stop(deadline()).await;
        if stop == Stop::PowerLoss {
            self.disk = Arc::new(self.disk.crash(1));
            self.engine.crash_machine();
        }
    }

    /// Returns the file `name`, or the newest file in that directory.
    fn newest(&self, name: &str) -> PathBuf {
        self.files(name).pop().unwrap_or(Path::new(DATA).join(name))
    }

    fn harm(&self, name: &str, harm: Harm) {
        let path = self.newest(name);
        let file = self.disk.open(&path, OpenMode::Write).unwrap();
        let offset = (file.len().unwrap() / 2).min(20_000);
        match harm {
            Harm::Flip => assert!(self.disk.flip(&path, offset, 1)),
            Harm::Zero => {
                let start = offset / 512 * 512;
                let len = (file.len().unwrap() - start).min(512);
                file.write_at(start, &vec![0; len as usize]).unwrap();
            }
            Harm::Unreadable => assert!(self.disk.make_unreadable(&path, offset)),
            Harm::Truncate => file.set_len(offset).unwrap(),
            Harm::Remove => self.disk.remove_file(&path).unwrap(),
        }
    }

    async fn refusal(&self) -> String {
        match self.try_start(&self.name, |_config| {}).await {
            Err(StartError::Corrupt(cause)) => cause,
            other => panic!("{other:?}"),
        }
    }

    /// Restarts the node whenever it asks for that, until it is a voter that serves every key.
    pub(super) async fn heal(&self, node: &mut Node) {
        let limit = Instant::now() + Duration::from_secs(20);
        loop {
            assert!(Instant::now() < limit, "{:?}", node.end_reason()());
            if node.halted().is_some() {
                self.restart(node).await;
            }
            let status = node.status();
            if node.is_recovered() && status.leader_state.membership.is_voter(status.node) {
                let reads = (0..16).map(|key| is_readable(node, key, Consistency::Linearizable));
                if !join_all(reads).await.contains(&false) {
                    return;
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn start_and_heal(&self, node: &mut Node) {
        self.restart(node).await;
        self.heal(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn member_heals_from_any_damaged_file_and_changes_its_id_only_after_a_loss() {
    for name in ["identity", "snapshots", "wal", SEGMENTS] {
        for (harm, stop) in HARMS.into_iter().zip(STOPS.into_iter().rev().cycle()) {
            let (mut hosts, mut nodes) = filled(3).await;
            let old = nodes[0].status().node;
            let expected = hash(&nodes[0]).await;
            // The oldest segment is in the manifest, so the log cannot replace it.
            let oldest = hosts[0].files(SEGMENTS).remove(0);
            hosts[0].stop(&nodes[0], stop).await;
            let file = if name == SEGMENTS {
                oldest.to_str().unwrap()
            } else {
                name
            };
            hosts[0].harm(file, harm);
            hosts[0].start_and_heal(&mut nodes[0]).await;
            assert_eq!(hash(&nodes[0]).await, expected);
            let is_lost =
                [Harm::Truncate, Harm::Remove].contains(&harm) && ["wal", SEGMENTS].contains(&name);
            assert_eq!(nodes[0].status().node != old, is_lost, "{name} {harm:?}");
            let kept = hosts[0].files(&format!("replaced-{old}/snapshots"));
            assert_eq!(!kept.is_empty(), is_lost);
            nodes.iter().for_each(Node::abort);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_survives_damage_to_each_copy_of_its_metadata_in_turn() {
    let (mut hosts, mut nodes) = filled(1).await;
    let host = &mut hosts[0];
    let node = &mut nodes[0];
    let expected = hash(node).await;
    for harm in HARMS {
        for name in [
            "wal/identity",
            "identity",
            "snapshots/newest.copy",
            "snapshots",
            "snapshots/watermark",
            "repair-history",
        ] {
            host.stop(node, Stop::PowerLoss).await;
            host.harm(name, harm);
            host.start_and_heal(node).await;
            assert_eq!(hash(node).await, expected);
        }
    }
    let status = node.scrub_status();
    assert_eq!(
        (summary(&status).as_str(), status.repairs),
        ("snapshot", 10)
    );
}

#[tokio::test(start_paused = true)]
async fn trusted_store_replaces_both_manifests_and_an_uncovered_entry() {
    for stop in STOPS {
        let (mut hosts, mut nodes) = filled(1).await;
        let host = &mut hosts[0];
        let node = &mut nodes[0];
        let expected = hash(node).await;
        host.stop(node, stop).await;
        host.harm("snapshots", Harm::Flip);
        host.harm("snapshots/newest.copy", Harm::Remove);
        assert!(host.disk.flip(&host.newest("wal"), 158_000, 1));
        if stop == Stop::PowerLoss {
            assert!(host.refusal().await.contains("hstore-server recover"));
            continue;
        }
        host.start_and_heal(node).await;
        host.stop(node, Stop::PowerLoss).await;
        host.start_and_heal(node).await;
        assert_eq!(hash(node).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_returns_after_every_member_is_damaged_in_every_kind_of_file() {
    for stop in STOPS {
        let (mut hosts, mut nodes) = filled(3).await;
        let expected = hash(&nodes[0]).await;
        for (key, (host, node)) in (0..).step_by(5).zip(hosts.iter_mut().zip(&nodes)) {
            host.stop(node, stop).await;
            host.harm("snapshots", Harm::Flip);
            super::segments::damage(host, key);
            // This includes record headers, so it could have been a vote.
            let wal = host.disk.open(&host.newest("wal"), OpenMode::Write);
            wal.unwrap().write_at(4096, &vec![0; 20_000]).unwrap();
        }
        join_all(
            hosts
                .iter()
                .zip(&mut nodes)
                .map(|(host, node)| host.start_and_heal(node)),
        )
        .await;
        for node in &nodes {
            assert_eq!((hash(node).await, node.replacements().0), (expected, 0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_that_lost_its_newest_wal_file_keeps_its_data() {
    // An earlier release wrote no marker, so only its closed store proves the loss.
    for (stop, has_marker) in [(Stop::PowerLoss, true), (Stop::Clean, false)] {
        let (mut hosts, nodes) = filled(1).await;
        let host = &mut hosts[0];
        host.stop(&nodes[0], Stop::Clean).await;
        let node = host
            .start_with("a", |it| it.snapshot_log_bytes_min = 1 << 30)
            .await;
        while host.files("wal").len() < 2 {
            put(&node, 0, 30_000).await;
        }
        let expected = hash(&node).await;
        host.stop(&node, stop).await;
        if !has_marker {
            host.harm("snapshots/watermark", Harm::Remove);
            let marker = host.newest("wal").with_extension("newest");
            host.disk.remove_file(&marker).unwrap();
        }
        host.harm("wal", Harm::Remove);
        if stop == Stop::Clean {
            let node = host.start("a").await;
            assert_eq!(hash(&node).await, expected);
            assert_eq!(summary(&node.scrub_status()), "wal");
            continue;
        }
        let segments = host.files(SEGMENTS);
        for _start in 0..2 {
            assert!(host.refusal().await.contains("hstore-server recover"));
        }
        assert_eq!(host.files(SEGMENTS), segments);
    }
}

/// The snapshot covers every lost entry, and the repair of other damage moves the log's end up to it.
#[tokio::test(start_paused = true)]
async fn repair_of_the_log_does_not_hide_its_lost_tail() {
    for (voters, loses_vote) in [(3, true), (1, true), (1, false)] {
        let (mut hosts, mut nodes) = filled(voters).await;
        let copy = hosts[0].disk.copy();
        let old = nodes[0].status().node;
        if loses_vote {
            hosts[0].start_and_heal(&mut nodes[0]).await;
        }
        let host = &mut hosts[0];
        let node = &mut nodes[0];
        let snapshot = host.newest("snapshots");
        put(node, 0, 500_000).await;
        until(|| host.newest("snapshots") != snapshot).await;
        let expected = hash(node).await;
        host.stop(node, Stop::Kill).await;

        let wal = Path::new(DATA).join("wal");
        host.disk.remove_dir_all(&wal).unwrap();
        host.disk.create_dir_all(&wal).unwrap();
        for path in copy.list(&wal).unwrap().iter().map(|name| wal.join(name)) {
            let file = host.disk.open(&path, OpenMode::Create).unwrap();
            let bytes = read_file(&copy, &path, u64::MAX).unwrap();
            file.write_at(0, &bytes).unwrap();
        }
        host.harm("wal", Harm::Flip);
        host.start_and_heal(node).await;
        assert_eq!(hash(node).await, expected);
        if voters == 1 {
            let damage = node.scrub_status().damage;
            let warnings = damage.iter().filter(|it| it.action.contains("may lack"));
            assert_eq!(warnings.count(), 1, "{damage:?}");
        } else {
            assert_ne!(node.status().node, old, "it could vote twice in a term");
        }
        nodes.iter().for_each(Node::abort);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_vote_that_only_the_store_proves_is_remembered_after_a_reboot() {
    let (mut hosts, mut nodes) = filled(3).await;
    let host = &mut hosts[0];
    let node = &mut nodes[0];
    let old = node.status().node;
    let dir = Path::new(DATA).join("wal");
    let open = |disk| Wal::open(disk, &dir, WalOptions::default()).unwrap();
    let vote = open(Arc::new(host.disk.copy())).1.vote.unwrap();
    host.start_and_heal(node).await;
    host.stop(node, Stop::Clean).await;
    let (mut wal, _state) = open(host.disk.clone());
    wal.save_vote(vote).and_then(|()| wal.sync()).unwrap();
    drop(wal);

    *node = host.start("a").await;
    host.stop(node, Stop::PowerLoss).await;
    host.start_and_heal(node).await;
    assert_ne!(node.status().node, old);
}

/// The third node lacks the write, so it must not be elected with the vote of one that lost it.
#[tokio::test(start_paused = true)]
async fn node_without_its_log_neither_votes_nor_changes_files_until_a_majority_runs() {
    let (mut hosts, mut nodes) = filled(3).await;
    hosts[2].stop(&nodes[2], Stop::Clean).await;
    put(&nodes[0], 99, 1).await;
    for n in 0..2 {
        hosts[n].stop(&nodes[n], Stop::Kill).await;
    }
    let wal = Path::new(DATA).join("wal");
    let unmounted = Path::new(DATA).join("elsewhere");
    hosts[1].disk.rename(&wal, &unmounted).unwrap();
    let names = || hosts[1].disk.list(Path::new(DATA)).unwrap();
    let before = names();
    for n in 1..3 {
        hosts[n].restart(&mut nodes[n]).await;
    }
    assert!(nodes[2].caught_up(deadline()).await.is_err());
    assert!(!is_readable(&nodes[1], 0, Consistency::Serializable).await);
    assert_eq!(names(), before);

    hosts[1].disk.rename(&unmounted, &wal).unwrap();
    hosts[1].start_and_heal(&mut nodes[1]).await;
    assert!(is_readable(&nodes[2], 99, Consistency::Linearizable).await);
}

#[tokio::test(start_paused = true)]
async fn self_replacement_is_limited_and_remembered_across_restarts() {
    for (limit, refusal) in [(0, "is off"), (1, "1 a day")] {
        let (mut hosts, mut nodes) = filled(3).await;
        let host = &mut hosts[2];
        let (node, peers) = nodes.split_last_mut().unwrap();
        let set_limit = |limit| {
            let config = RepairConfig {
                replacements_per_day: limit,
                ..RepairConfig::default()
            };
            for peer in &*peers {
                peer.configure_self_repair(config);
            }
        };
        set_limit(limit);
        for _ in 0..limit {
            host.stop(node, Stop::Kill).await;
            host.harm("wal", Harm::Remove);
            host.start_and_heal(node).await;
            host.start_and_heal(node).await;
            let (total, recent) = node.replacements();
            assert_eq!((total, &*recent[0].reason), (1, "log segment 1 is missing"));
        }
        host.stop(node, Stop::Kill).await;
        host.harm("wal", Harm::Remove);
        host.restart(node).await;
        let reason = tokio::time::timeout_at(deadline(), node.failed()).await;
        assert!(reason.unwrap().to_string().contains(refusal));
        // A host has one seed, so it can draw only one new incarnation.
        if limit == 0 {
            set_limit(1);
            host.start_and_heal(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_whose_applied_entries_a_majority_lost_never_serves_them_as_current() {
    // The new leader's log is shorter or longer than the intact node's.
    for later_writes in [1, 30] {
        let (mut hosts, mut nodes) = filled(3).await;
        hosts[2].stop(&nodes[2], Stop::Clean).await;
        let copy = hosts[1].disk.copy();
        let old = nodes[0].status().node;
        for _ in 0..10 {
            put(&nodes[0], 987_654, 1).await;
        }
        hosts[1].stop(&nodes[1], Stop::PowerLoss).await;
        hosts[0].stop(&nodes[0], Stop::Clean).await;
        hosts[1].disk = Arc::new(copy);
        for n in 1..3 {
            nodes[n] = hosts[n]
                .start_with(&hosts[n].name, |it| it.snapshot_log_bytes_min = 1 << 30)
                .await;
        }
        for _ in 0..later_writes {
            put(&nodes[1], 0, 1).await;
        }
        // The leader's appends now back off, so its heartbeats arrive first.
        sleep(Duration::from_secs(5)).await;
        hosts[0].restart(&mut nodes[0]).await;
        assert!(!is_readable(&nodes[0], 987_654, Consistency::Linearizable).await);
        until(|| nodes[0].pending_replacement().is_some()).await;
        hosts[0].heal(&mut nodes[0]).await;
        assert_eq!(hash(&nodes[0]).await, hash(&nodes[1]).await);
        let kept = hosts[0].newest(&format!("replaced-{old}/wal"));
        let kept = read_file(&*hosts[0].disk, &kept, u64::MAX).unwrap();
        assert!(kept.windows(6).any(|it| it == b"987654"));
    }
}
