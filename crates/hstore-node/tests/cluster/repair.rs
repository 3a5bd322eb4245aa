//! Tests of self-repair: the scrub, its safeguards, spare learners and disk use.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Compact, Proposal, Put};
use hstore_core::id::{Incarnation, NodeId, Revision};
use hstore_core::membership::Member;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use hstore_node::{Halt, Identity, Node, RepairConfig, ScrubStatus};
use hstore_storage::disk::{Disk as _, OpenMode};
use hstore_storage::engine::{EngineSource as _, WriteBatch};
use tokio::time::{Instant, sleep};

use super::{CLUSTER, DATA, Host, cluster, deadline, until};

pub(super) const SEGMENT_BYTES: u64 = 1 << 18;

pub(super) async fn propose(node: &Node, command: Command) {
    let proposal = Proposal::new(Principal::Node, command);
    let (_header, outcome) = node.submit(proposal, deadline()).await.unwrap();
    outcome.result.unwrap();
}

/// Writes an incompressible value.
pub(super) async fn put(node: &Node, key: u64, bytes: usize) {
    propose(node, Command::Put(noise(node, key, bytes))).await;
}

pub(super) fn noise(node: &Node, key: u64, bytes: usize) -> Put {
    let mut state = node.status().store.revision.0 as u32;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    });
    Put {
        key: key.to_string().into(),
        value: noise.take(bytes).collect(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

pub(super) async fn compact(node: &Node) {
    let revision = node.status().store.revision;
    propose(node, Command::Compact(Compact { revision })).await;
}

/// Gives the engines a block, after any snapshot that is due has moved theirs to a segment.
async fn fill_engines(leader: &Node) {
    sleep(Duration::from_secs(1)).await;
    put(leader, 15, 10_000).await;
    sleep(Duration::from_secs(6)).await;
}

/// Returns a cluster of `voters` nodes, each with a snapshot, a log after it and flushed blocks.
pub(super) async fn filled(voters: usize) -> (Vec<Host>, Vec<Node>) {
    let (mut hosts, mut nodes) = cluster().await;
    for node in nodes.split_off(voters) {
        let removing = nodes[0].remove_member(node.status().node, deadline());
        removing.await.unwrap();
        node.stop(deadline()).await;
    }
    hosts.truncate(voters);
    for key in 0..15 {
        put(&nodes[0], key, 10_000).await;
    }
    until(|| nodes.iter().all(|node| node.status().purged.is_some())).await;
    put(&nodes[0], 15, 10_000).await;
    join_all(nodes.iter().map(Node::start_self_repair)).await;
    sleep(Duration::from_secs(6)).await;
    (hosts, nodes)
}

impl Host {
    pub(super) fn files(&self, dir: &str) -> Vec<PathBuf> {
        let dir = Path::new(DATA).join(dir);
        let mut names = self.disk.list(&dir).unwrap_or_default();
        names.retain(|name| name.starts_with(char::is_numeric) && !name.contains("newest"));
        let is_empty_spare = |path: &PathBuf| {
            let is_empty = || self.disk.open(path, OpenMode::Read)?.is_empty();
            path.extension().is_some_and(|it| it == "spare") && is_empty().unwrap()
        };
        let paths = names.iter().map(|name| dir.join(name));
        paths.filter(|path| !is_empty_spare(path)).collect()
    }

    pub(super) fn bytes(&self, dir: &str) -> u64 {
        let open = |path: &PathBuf| self.disk.open(path, OpenMode::Read).unwrap();
        self.files(dir)
            .iter()
            .map(|it| open(it).len().unwrap())
            .sum()
    }

    /// Flips a bit in the newest file of a directory.
    fn damage(&self, dir: &str) {
        assert!(self.disk.flip(&self.files(dir).pop().unwrap(), 200, 1));
    }

    /// Changes a value in the engine. With a matching checksum, only hashes reveal that.
    fn change_block(&self, mask: u8, fixes_checksum: bool) {
        let mut first = None;
        let number = self.engine.current().unwrap().unwrap();
        let engine = self.engine.open(number, &mut |key, value| {
            if key[0] == 1 && first.is_none() {
                first = Some((Bytes::copy_from_slice(key), value.to_vec()));
            }
            ControlFlow::Continue(())
        });
        let (key, mut block) = first.unwrap();
        // The block ends with its stamps, which the hashes do not cover.
        let middle = block.len() / 2;
        block[middle] ^= mask;
        if fixes_checksum {
            let checksum = crc32c::crc32c(&[&block[..10], &block[14..]].concat());
            block[10..14].copy_from_slice(&checksum.to_le_bytes());
        }
        let mut batch = WriteBatch::default();
        batch.put(key, block.into());
        engine.unwrap().write(batch).unwrap();
    }

    pub(super) async fn restart(&self, node: &mut Node) {
        node.stop(deadline()).await;
        *node = self.start(&self.name).await;
        node.start_self_repair().await;
    }

    /// Waits for the scrub and restarts the node when it asks for that, as the server does.
    async fn supervise(&self, node: &mut Node) -> (Vec<Halt>, ScrubStatus) {
        let mut halts = Vec::new();
        loop {
            until(|| node.halted().is_some() || !node.scrub_status().is_running).await;
            let Some(halt) = node.halted() else {
                return (halts, node.scrub_status());
            };
            halts.push(halt);
            self.restart(node).await;
        }
    }

    pub(super) async fn scrub(&self, node: &mut Node) -> (Vec<Halt>, ScrubStatus) {
        node.start_scrub().unwrap();
        self.supervise(node).await
    }
}

/// Returns each finding's component, with `!` if it is not repaired.
pub(super) fn summary(status: &ScrubStatus) -> String {
    let findings = status.damage.iter().map(|damage| {
        let mark = if damage.is_repaired { "" } else { "!" };
        format!("{}{mark}", damage.component)
    });
    findings.collect::<Vec<_>>().join(" ")
}

pub(super) async fn hash(node: &Node) -> u32 {
    node.caught_up(deadline()).await.unwrap();
    let (_header, hash) = node.hash(Revision(0), deadline()).await.unwrap();
    hash.unwrap().hash
}

pub(super) fn voters(node: &Node) -> Vec<NodeId> {
    let membership = node.status().leader_state.membership;
    membership.voters.iter().flatten().copied().collect()
}

pub(super) fn configure(nodes: &[Node], edit: impl FnOnce(&mut RepairConfig)) {
    let mut config = RepairConfig::default();
    edit(&mut config);
    for node in nodes {
        node.configure_self_repair(config);
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_repairs_each_kind_of_file_and_survives_a_power_loss() {
    let (mut hosts, mut nodes) = filled(1).await;
    let host = &mut hosts[0];
    let node = &mut nodes[0];
    let term = node.status().leader_state.term;
    host.damage("wal");
    host.damage("snapshots");
    assert!(host.disk.flip(&Path::new(DATA).join("identity"), 5, 1));
    let (halts, status) = host.scrub(node).await;
    assert_eq!(
        (summary(&status).as_str(), halts),
        ("identity wal snapshot", vec![])
    );
    assert_eq!(host.files("damaged").len(), 3);

    host.disk.remove_file(&host.files("snapshots")[0]).unwrap();
    assert_eq!(summary(&host.scrub(node).await.1), "snapshot");

    fill_engines(node).await;
    let expected = hash(node).await;
    host.change_block(1, false);
    let (halts, status) = host.scrub(node).await;
    assert_eq!(
        (summary(&status).as_str(), halts),
        ("store", vec![Halt::Rebuilding])
    );
    assert_eq!(status.repairs, 5);

    node.abort();
    host.disk = Arc::new(host.disk.crash(1));
    host.engine.crash_machine();
    host.restart(node).await;
    assert_eq!(hash(node).await, expected);
    assert!(node.status().leader_state.term > term);
    assert_eq!(summary(&host.scrub(node).await.1), "");
}

#[tokio::test(start_paused = true)]
async fn leader_with_wrong_data_or_no_intact_copy_gets_that_of_its_peers() {
    for (is_silent, expected) in [(true, "hash"), (false, "snapshot store")] {
        let (hosts, mut nodes) = filled(3).await;
        let old = nodes[0].status().node;
        hosts[0].change_block(1, is_silent);
        if !is_silent {
            hosts[0].damage("snapshots");
        }
        // The intact replicas are not affected, including the one that compares with it first.
        for (host, node) in hosts.iter().zip(&mut nodes).skip(1) {
            assert_eq!(summary(&host.scrub(node).await.1), "");
        }
        let (halts, status) = hosts[0].scrub(&mut nodes[0]).await;
        let new = nodes[0].status().node;
        assert_eq!(
            (summary(&status).as_str(), halts),
            (expected, vec![Halt::Replaced(new)])
        );
        assert_eq!(hash(&nodes[0]).await, hash(&nodes[1]).await);
        assert_eq!(voters(&nodes[1])[2..], [new]);
        assert!(!hosts[0].files(&format!("replaced-{old}/wal")).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn repaired_learner_still_needs_a_promotion() {
    let (hosts, nodes) = filled(1).await;
    let leader = &nodes[0];
    let incarnation = Incarnation(4);
    let reserving = leader.reserve_member(&Principal::Node, "d".to_owned(), true, deadline());
    let old = reserving.await.unwrap();
    leader
        .allocate(&Principal::Node, incarnation, "d", deadline())
        .await
        .unwrap();
    let identity = Identity::unassigned(incarnation).join(CLUSTER, "test".to_owned(), old);
    let host = Host::new(&hosts[0].network, "d", &identity);
    let join = async |node: &Node| {
        let status = node.status();
        let mut steps = leader.add_member(status.node, status.member, deadline());
        while steps.recv().await.transpose().unwrap().is_some() {}
    };
    let mut node = host.start("d").await;
    join(&node).await;
    host.restart(&mut node).await;
    fill_engines(leader).await;
    host.change_block(1, false);
    host.damage("snapshots");
    host.scrub(&mut node).await;
    until(|| !leader.roster().membership.members.contains_key(&old)).await;
    join(&node).await;
    assert_eq!(voters(leader).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn node_keeps_its_data_without_an_intact_majority() {
    type Damage = fn(&[Host], &[Node]);
    let store_and_wal: Damage = |hosts, _| {
        for host in hosts.iter().take(2) {
            host.change_block(1, false);
            host.damage("wal");
        }
    };
    let cases: [(usize, Damage, &str); 5] = [
        (1, store_and_wal, "wal! store!"),
        (3, store_and_wal, "wal! store!"),
        (2, |hosts, _| hosts[0].change_block(1, true), "hash!"),
        (
            3,
            |hosts, _| (0..2).for_each(|n| hosts[n].change_block(1 << n, true)),
            "hash!",
        ),
        (
            3,
            |hosts, nodes| {
                hosts[0].change_block(1, true);
                nodes[2].abort();
            },
            "hash!",
        ),
    ];
    for (case, (voters, damage, expected)) in cases.into_iter().enumerate() {
        let (hosts, mut nodes) = filled(voters).await;
        damage(&hosts, &nodes);
        let files = [hosts[0].files("wal"), hosts[0].files("snapshots")];
        for _ in 0..2 {
            let (halts, status) = hosts[0].scrub(&mut nodes[0]).await;
            assert_eq!(
                (summary(&status).as_str(), halts),
                (expected, vec![]),
                "case {case}"
            );
        }
        assert_eq!([hosts[0].files("wal"), hosts[0].files("snapshots")], files);
        assert!(
            hosts[0].files("damaged").len() <= 1,
            "known damage is copied once"
        );
        put(&nodes[0], 0, 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rebuild_waits_until_the_cluster_can_spare_the_node() {
    let (hosts, mut nodes) = filled(3).await;
    nodes[2].stop(deadline()).await;
    hosts[1].change_block(1, false);
    let (halts, status) = hosts[1].scrub(&mut nodes[1]).await;
    assert_eq!((summary(&status).as_str(), halts), ("store!", vec![]));

    hosts[2].restart(&mut nodes[2]).await;
    sleep(Duration::from_secs(30)).await;
    until(|| nodes[1].halted() == Some(Halt::Rebuilding)).await;
}

#[tokio::test(start_paused = true)]
async fn rebuild_waits_for_a_voter_that_is_entering_standby() {
    let (hosts, mut nodes) = filled(3).await;
    hosts[1].change_block(1, false);
    nodes[1].start_scrub().unwrap();
    let standby = nodes[2].prepare_stop(false).await.unwrap();
    let (halts, status) = hosts[1].supervise(&mut nodes[1]).await;
    assert_eq!((summary(&status).as_str(), halts), ("store!", vec![]));

    drop(standby);
    nodes[1].start_scrub().unwrap();
    until(|| nodes[1].halted() == Some(Halt::Rebuilding)).await;
    nodes[2].prepare_stop(false).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn damaged_voters_restart_one_at_a_time() {
    let (hosts, mut nodes) = filled(3).await;
    for (host, node) in hosts.iter().zip(&nodes) {
        host.change_block(1, false);
        node.start_scrub().unwrap();
    }
    for _ in 0..3 {
        // A node that was refused consent tries again only after a minute.
        let stops = futures::future::select_all(nodes.iter().map(|node| Box::pin(node.failed())));
        assert!(
            tokio::time::timeout(Duration::from_mins(3), stops)
                .await
                .is_ok()
        );
        sleep(Duration::from_secs(10)).await;
        let halted: Vec<usize> = (0..3).filter(|n| nodes[*n].halted().is_some()).collect();
        assert_eq!(halted.len(), 1);
        hosts[halted[0]].restart(&mut nodes[halted[0]]).await;
    }
    until(|| {
        nodes
            .iter()
            .all(|it| summary(&it.scrub_status()) == "store")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn damage_that_outlasts_a_rebuild_does_not_cause_a_restart_loop() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
    host.change_block(1, false);
    node.start_scrub().unwrap();
    node.failed().await;
    node.stop(deadline()).await;
    *node = host.start("a").await;
    fill_engines(node).await;
    host.change_block(1, false);
    node.start_self_repair().await;
    let (halts, status) = host.supervise(node).await;
    assert_eq!((summary(&status).as_str(), halts), ("store!", vec![]));
    sleep(Duration::from_secs(70)).await;
    assert!(node.scrub_status().verified_bytes > 0 && node.halted().is_none());
    assert_eq!(host.scrub(node).await.0, [Halt::Rebuilding]);
}

#[tokio::test(start_paused = true)]
async fn mismatch_stays_reported_while_hashes_cannot_be_compared() {
    let (hosts, mut nodes) = filled(2).await;
    hosts[0].change_block(1, true);
    assert_eq!(summary(&hosts[0].scrub(&mut nodes[0]).await.1), "hash!");
    nodes[1].abort();
    let (_halts, status) = hosts[0].scrub(&mut nodes[0]).await;
    assert_eq!(
        (summary(&status).as_str(), status.skipped.len()),
        ("hash!", 1)
    );
}

#[tokio::test(start_paused = true)]
async fn hashing_gives_way_to_a_compaction_near_the_quota() {
    let (hosts, mut nodes) = filled(2).await;
    put(&nodes[0], 16, 700_000).await;
    hosts[0].network.executors.pause("compact");
    let revision = nodes[0].status().store.revision;
    propose(&nodes[0], Command::Compact(Compact { revision })).await;
    for (quota, skipped) in [(2 << 20, 0), (1 << 20, 1)] {
        let value = SettingValue::QuotaBytes(Some(quota));
        let expected = None;
        let changes = vec![SettingChange::set(None, value)];
        propose(
            &nodes[0],
            Command::ChangeSettings(ChangeSettings { expected, changes }),
        )
        .await;
        assert_eq!(hosts[0].scrub(&mut nodes[0]).await.1.skipped.len(), skipped);
    }
}

#[tokio::test(start_paused = true)]
async fn rebuild_needs_space_for_the_log_even_if_little_data_is_live() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
    for key in 0..16 {
        put(node, key, 1).await;
    }
    let revision = node.status().store.revision;
    propose(node, Command::Compact(Compact { revision })).await;
    node.reclaimed(revision, deadline()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    put(node, 0, 1).await;
    sleep(Duration::from_secs(6)).await;
    host.disk.set_capacity(Some(1 << 30));
    let used = (1 << 30) - host.disk.free_bytes(Path::new(DATA)).unwrap();
    host.disk.set_capacity(Some(used + SEGMENT_BYTES + 50_000));
    host.change_block(1, false);
    let (halts, status) = host.scrub(node).await;
    assert_eq!((summary(&status).as_str(), halts), ("store!", vec![]));
}

#[tokio::test(start_paused = true)]
async fn damaged_snapshot_that_startup_skipped_is_removed_instead_of_the_valid_one() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
    let valid = host.files("snapshots").pop().unwrap();
    let skipped = valid.with_file_name(format!(
        "{:020}-{:020}.snap",
        node.status().last.unwrap().0,
        1
    ));
    host.disk.open(&skipped, OpenMode::Create).unwrap();
    host.restart(node).await;
    assert_eq!(summary(&host.scrub(node).await.1), "snapshot");
    assert_eq!(host.files("snapshots"), [valid]);
}

#[tokio::test(start_paused = true)]
async fn repair_does_not_fill_the_disk() {
    let (hosts, mut nodes) = filled(1).await;
    hosts[0].damage("wal");
    hosts[0].disk.set_capacity(Some(2 * SEGMENT_BYTES));
    assert_eq!(summary(&hosts[0].scrub(&mut nodes[0]).await.1), "wal!");
    compact(&nodes[0]).await;
}

#[tokio::test(start_paused = true)]
async fn scheduled_scrubs_are_throttled_and_find_nothing_under_load() {
    let (_hosts, nodes) = filled(3).await;
    configure(&nodes, |config| {
        config.scrub_interval = Some(Duration::from_secs(5));
        config.scrub_bytes_per_second = 100_000;
    });
    let mut started_at = None;
    let mut scrubs = 0;
    // Snapshots, purges, recycling and compactions all happen during each scrub.
    for key in (0..10).cycle().take(200) {
        put(&nodes[0], key, 10_000).await;
        if key == 0 {
            let revision = nodes[0].status().store.revision;
            propose(&nodes[0], Command::Compact(Compact { revision })).await;
        }
        sleep(Duration::from_millis(200)).await;
        for node in &nodes {
            assert_eq!(summary(&node.scrub_status()), "");
        }
        let status = nodes[0].scrub_status();
        if status.is_running {
            let elapsed = started_at.get_or_insert_with(Instant::now).elapsed();
            let allowed = 100 * elapsed.as_millis() as u64 + 2 * SEGMENT_BYTES;
            assert!(status.verified_bytes <= allowed);
        } else if let Some(started_at) = started_at.take() {
            assert!(started_at.elapsed().as_millis() as u64 + 400 >= status.verified_bytes / 100);
            scrubs += 1;
        }
    }
    assert!(scrubs >= 2, "{scrubs}");
}

#[tokio::test(start_paused = true)]
async fn disk_use_falls_after_a_compaction_once_writes_pause() {
    let (hosts, nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &nodes[0];
    let is_small = || {
        let store = node.status().store;
        host.bytes("wal") == SEGMENT_BYTES && store.engine_bytes <= 2 * store.live_bytes
    };
    // Few records are dead, but they are large. The oldest block stays partly live.
    for key in [100, 101, 100].into_iter().chain(200..600) {
        put(node, key, 1).await;
    }
    for round in 0..60 {
        put(node, 0, 30_000).await;
        if round % 10 == 9 {
            let revision = node.status().store.revision;
            propose(node, Command::Compact(Compact { revision })).await;
        }
        sleep(Duration::from_millis(300)).await;
        assert!(round < 15 || !is_small(), "space was reclaimed under load");
    }
    let expected = hash(node).await;
    until(is_small).await;
    let snapshot = node.status().snapshot;
    assert_eq!(hash(node).await, expected);

    put(node, 1, 1).await;
    let revision = node.status().store.revision;
    propose(node, Command::Compact(Compact { revision })).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(
        node.status().snapshot,
        snapshot,
        "nothing is rewritten within the limit"
    );
}

/// Returns three voters and a learner.
async fn with_spare() -> (Vec<Host>, Vec<Node>) {
    let (mut hosts, mut nodes) = filled(3).await;
    let incarnation = Incarnation(4);
    let reserving = nodes[0].reserve_member(&Principal::Node, "d".to_owned(), true, deadline());
    let id = reserving.await.unwrap();
    let allocating = nodes[0].allocate(&Principal::Node, incarnation, "d", deadline());
    assert_eq!(allocating.await.unwrap().node, id);
    let identity = Identity::unassigned(incarnation).join(CLUSTER, "test".to_owned(), id);
    hosts.push(Host::new(&hosts[0].network, "d", &identity));
    nodes.push(hosts[3].start("d").await);
    let member: Member = nodes[3].status().member;
    let mut progress = nodes[0].add_member(id, member, deadline());
    while progress.recv().await.transpose().unwrap().is_some() {}
    let changes = vec![SettingChange::set(
        Some(id),
        SettingValue::Type(NodeType::Learner),
    )];
    let command = ChangeSettings {
        expected: None,
        changes,
    };
    let changing = nodes[0].change_settings(&Principal::Node, command, deadline());
    changing.await.unwrap();
    (hosts, nodes)
}

const DEAD_AFTER: Duration = Duration::from_secs(20);

#[tokio::test(start_paused = true)]
async fn learner_replaces_a_dead_voter_only_if_configured_and_ready() {
    let (hosts, mut nodes) = with_spare().await;
    let [a, b, c, d] = [0, 1, 2, 3].map(|n| nodes[n].status().node);
    nodes[2].abort();
    sleep(2 * DEAD_AFTER).await;
    assert_eq!(voters(&nodes[0]), [a, b, c], "off by default");

    nodes[3].stop(deadline()).await;
    configure(&nodes, |config| {
        config.replace_voter_after = Some(DEAD_AFTER);
    });
    sleep(2 * DEAD_AFTER).await;
    assert_eq!(voters(&nodes[0]), [a, b, c], "the learner is down too");

    hosts[3].restart(&mut nodes[3]).await;
    until(|| voters(&nodes[0]) == [a, b, d]).await;
    sleep(DEAD_AFTER).await;
    assert_eq!(nodes[0].status().leader_state.membership.members.len(), 3);
    nodes[1].abort();
    put(&nodes[0], 0, 1).await;
}

#[tokio::test(start_paused = true)]
async fn time_without_a_quorum_and_short_outages_do_not_count() {
    let (hosts, mut nodes) = with_spare().await;
    let before = voters(&nodes[0]);
    let spare = nodes[3].status().node;
    let enable = |config: &mut RepairConfig| config.replace_voter_after = Some(DEAD_AFTER);
    configure(&nodes, enable);
    for _ in 0..2 {
        nodes[2].stop(deadline()).await;
        sleep(DEAD_AFTER * 3 / 4).await;
        hosts[2].restart(&mut nodes[2]).await;
        sleep(Duration::from_secs(3)).await;
    }
    join_all(nodes[1..3].iter().map(|node| node.stop(deadline()))).await;
    sleep(2 * DEAD_AFTER).await;
    hosts[1].restart(&mut nodes[1]).await;
    configure(&nodes, enable);
    sleep(DEAD_AFTER * 3 / 4).await;
    assert_eq!(voters(&nodes[0]), before);
    until(|| voters(&nodes[0]) == [before[0], before[1], spare]).await;
}
