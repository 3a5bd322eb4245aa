//! Tests of the log and the state machine, including openraft's storage conformance suite.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use hstore_core::id::{LeaseTime, LogIndex};
use hstore_core::key::KeyRange;
use hstore_storage::disk::memory::MemoryDisk;
use hstore_storage::engine::memory::MemorySource;
use hstore_storage::snapshot::SnapshotReader;
use openraft::entry::RaftEntry;
use openraft::storage::{
    EntryResponder, IOFlushed, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder,
    RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt as _;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, StorageError};

use super::apply::snapshot_builder;
use super::apply::state_machine::StateMachine;
use super::codec;
use super::log::entries::Log;
use super::open::ConsensusBuilder;
use super::snapshot::{Snapshot, SnapshotData};
use super::types::{Entry, LeaderId, Meta, RaftLogId, StoredMembership, TypeConfig, raft_log_id};
use crate::config::NodeConfig;
use crate::env::{Env, Executors, InlineExecutors, WallClock};
use crate::runtime::{Runtime, Shutdown};
use crate::testing::{DialFn, ManualExecutors, delete, encode_command, first_node, log_id, put};

/// Wraps the state machine to fill the suite's index gaps with blank entries. Real logs have no
/// gaps, and the store rejects them.
struct Gapless(StateMachine);

impl Gapless {
    fn missing_before(&self, id: &RaftLogId) -> impl Iterator<Item = Entry> + use<> {
        let applied = self.0.applied.borrow().last;
        let first = applied.map_or(0, |applied| applied.index.0 + 1);
        let leader = id.leader_id;
        (first..id.index).map(move |index| Entry::new_blank(RaftLogId::new(leader, index)))
    }
}

impl RaftStateMachine<TypeConfig> for Gapless {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = snapshot_builder::Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let blanks = self.missing_before(&entry.log_id);
            let items: Vec<_> = blanks
                .map(|blank| Ok((blank, None)))
                .chain([Ok((entry, responder))])
                .collect();
            self.0.apply(futures::stream::iter(items)).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> snapshot_builder::Builder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: SnapshotData) -> io::Result<()> {
        self.0.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.0.get_current_snapshot().await
    }
}

/// Builds all replicas on one disk, because the suite passes snapshots between them by path.
#[derive(Default)]
struct Builder {
    disk: MemoryDisk,
    built: AtomicUsize,
}

impl StoreBuilder<TypeConfig, Log, Gapless, ()> for Builder {
    async fn build(&self) -> Result<((), Log, Gapless), StorageError<TypeConfig>> {
        let (log, machine) = self.open(InlineExecutors);
        Ok(((), log, machine))
    }
}

struct FixedClock;

impl WallClock for FixedClock {
    fn since_epoch(&self) -> Duration {
        Duration::ZERO
    }
}

impl Builder {
    fn open(&self, executors: impl Executors + 'static) -> (Log, Gapless) {
        let dir = format!("/data/{}", self.built.fetch_add(1, Ordering::SeqCst));
        let config = NodeConfig {
            segment_bytes: 64 * 1024,
            log_tail_bytes_max: 4 * 1024,
            ..NodeConfig::new(dir.into(), String::new(), String::new(), String::new())
        };
        let env = Env {
            transport: Arc::new(DialFn(|| unreachable!("storage opens no connections"))),
            disk: Arc::new(self.disk.clone()),
            executors: Arc::new(executors),
            clock: Arc::new(FixedClock),
            engine: Arc::new(MemorySource::new()),
            seed: 1,
            gate: None,
        };
        let builder = ConsensusBuilder {
            config: &config,
            env: &env,
            identity: &first_node(),
            flusher: env.executors.executor("flush"),
            shutdown: Shutdown::default(),
            fence: super::Fence::default(),
            hold: Arc::default(),
            lineage: super::Lineage::default(),
        };
        let mut history = crate::damage::History::default();
        let storage = super::recover(&config, &env, &first_node(), &mut history);
        let (log, machine) = builder.wrap(storage.unwrap()).unwrap();
        (log, Gapless(machine))
    }
}

fn batch_entry(index: u64, proposal: &Bytes) -> Entry {
    let payload = codec::encode_batch(LeaseTime(0), None, vec![proposal]);
    Entry::new(raft_log_id(log_id(index)), EntryPayload::Normal(payload))
}

#[tokio::test]
async fn keep_from_tolerates_concurrent_purge() {
    let executors = ManualExecutors::default();
    let (mut log, machine) = Builder::default().open(executors.clone());
    let entries = (0..200).map(|index| batch_entry(index, &vec![7; 1000].into()));
    log.blocking_append(entries).await.expect("append entries");

    let reader = log.clone();
    let query = reader.keep_from(150, 150, 20_000);
    let mut query = std::pin::pin!(query);
    let poll = futures::poll!(query.as_mut());
    assert!(poll.is_pending(), "the read must wait for its executor");
    log.purge(raft_log_id(log_id(140)))
        .await
        .expect("purge log");
    executors.run_all();
    let first = query.await.expect("query succeeds");
    assert_eq!(first, 141, "all remaining entries fit");
    assert_eq!(machine.0.shutdown.reason(), None);
}

#[tokio::test]
async fn only_unbounded_commands_are_applied_on_executor() {
    let executors = ManualExecutors::default();
    let (_log, mut machine) = Builder::default().open(executors.clone());
    let commands = [(1, put("k", ""), false), (2, delete(KeyRange::all()), true)];
    for (index, command, is_broad) in commands {
        let entry = batch_entry(index, &encode_command(command));
        let mut applying = machine
            .apply(futures::stream::iter([Ok((entry, None))]))
            .boxed();
        assert_eq!(futures::poll!(applying.as_mut()).is_pending(), is_broad);
        if is_broad {
            executors.run_all();
            applying.await.expect("apply entry");
        }
    }
    let applied = machine.0.applied.borrow().index();
    assert_eq!(applied, LogIndex(2));
}

#[tokio::test]
async fn deferred_entry_is_unacknowledged_until_a_store_flush_syncs_it() {
    let (mut log, mut machine) = Builder::default().open(InlineExecutors);
    let entry = || batch_entry(0, &encode_command(put("k", "v")));
    log.writer().defer_sync(log_id(0)..=log_id(0));
    let (done, mut synced) = TypeConfig::oneshot();
    let appending = log.append([entry()], IOFlushed::signal(done));
    appending.await.expect("append entry");
    let entries = futures::stream::iter([Ok((entry(), None))]);
    machine.apply(entries).await.expect("apply entry");
    let early = futures::poll!(&mut synced);
    assert!(early.is_pending(), "acknowledged before the sync");
    machine.0.store.flush().expect("flush store");
    let is_synced = matches!(synced.now_or_never(), Some(Ok(Ok(()))));
    assert!(is_synced, "the store is ahead of the log");
}

#[tokio::test]
async fn log_keeps_entries_that_are_applied_and_not_in_a_snapshot() {
    let (log, mut machine) = Builder::default().open(InlineExecutors);
    let mut log = log.checked_against(
        machine.0.applied.subscribe(),
        machine.0.snapshots.clone(),
        machine.0.node,
    );
    let entry = || batch_entry(0, &encode_command(put("k", "v")));
    log.blocking_append([entry()]).await.expect("append entry");
    let entries = futures::stream::iter([Ok((entry(), None))]);
    machine.apply(entries).await.expect("apply entry");
    let truncated = log.truncate_after(None).await.unwrap_err();
    assert!(truncated.to_string().contains("applied"), "{truncated}");
    let purged = log.purge(entry().log_id).await.unwrap_err();
    assert!(purged.to_string().contains("snapshot"), "{purged}");
}

/// Applies entries up to `index` and builds a snapshot.
async fn snapshot_at(machine: &mut Gapless, index: u64) -> PathBuf {
    let entry = Entry::new_blank(RaftLogId::new(LeaderId::new(1, 1), index));
    let entries = futures::stream::iter([Ok((entry, None))]);
    machine.apply(entries).await.expect("apply entries");
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.expect("build snapshot");
    let SnapshotData::File(path) = built.snapshot else {
        panic!("expected a snapshot file");
    };
    path
}

#[tokio::test]
async fn snapshot_is_retained_while_being_sent() {
    let replicas = Builder::default();
    let (_log, mut machine) = replicas.open(InlineExecutors);
    let exists = |path: &PathBuf| SnapshotReader::open(&replicas.disk, path).is_ok();

    let path = snapshot_at(&mut machine, 1).await;
    let snapshots = machine.get_snapshot_builder().await.snapshots;
    let reader = snapshots
        .open(path.clone(), bytes::Bytes::new())
        .await
        .expect("open snapshot");
    for index in 2..6 {
        snapshot_at(&mut machine, index).await;
    }
    assert!(exists(&path), "snapshot was deleted during the transfer");
    drop(reader);
    snapshot_at(&mut machine, 6).await;
    assert!(!exists(&path), "unused snapshot was not deleted");
}

#[tokio::test]
async fn openraft_storage_suite_passes() {
    let suite = Box::pin(Suite::test_all(Builder::default()));
    Runtime::scope(7, suite).await.unwrap();
}
