//! Recovers the log, snapshot and store from a data directory, and starts Raft on them.
//!
//! Invariants:
//! - `purged <= snapshot` and `applied <= last`. Otherwise, startup fails or the store is rebuilt.
//! - A snapshot takes precedence over a conflicting log tail, because it contains only committed
//!   entries.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_core::id::{LogIndex, Term};
use hstore_storage::disk::Disk;
use hstore_storage::snapshot::{self, SnapshotHeader};
use hstore_storage::store::{LogRange, OpenOutcome, Store, StoreOptions, StoreSetup};
use hstore_storage::wal::{Recovered, Wal, WalError, WalOptions};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::codec;
use super::config::{Timing, raft_config};
use super::consensus::Consensus;
use super::followers::Followers;
use super::lease_clock::LeaseClock;
use super::log::Log;
use super::log_writer::{LogWriter, wal_code};
use super::network::Network;
use super::reply_budget::ReplyBudget;
use super::snapshot::{SnapshotFiles, SnapshotInbox, snapshot_code};
use super::state_machine::{AppliedState, OpenRaft, StateMachine};
use crate::config::NodeConfig;
use crate::env::{Env, Executor};
use crate::error::StartError;
use crate::identity::{Identity, Stage};
use crate::peer::RpcClient;
use crate::runtime::{Shutdown, split_mix};
use crate::trace::Timeline;

const SNAPSHOT_DIR: &str = "snapshots";

/// The inputs for opening a replica.
pub(crate) struct ConsensusBuilder<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) env: &'a Env,
    pub(crate) identity: &'a Identity,
    pub(crate) flusher: Executor,
    pub(crate) shutdown: Shutdown,
    /// Whether an earlier run found that this node lost log entries.
    pub(crate) is_fenced: bool,
}

/// The storage recovered from a data directory.
struct Storage {
    wal: Wal,
    recovered: Recovered,
    store: Store,
    newest: Option<(PathBuf, SnapshotHeader)>,
}

impl ConsensusBuilder<'_> {
    /// Opens the data directory and starts Raft.
    pub(crate) async fn open(self, rpc: RpcClient) -> Result<Consensus, StartError> {
        let (log, machine) = self.open_storage().await?;
        let (applied, settings) = (machine.applied.subscribe(), machine.settings.subscribe());
        let trust = machine.trust.subscribe();
        let auth = machine.auth.subscribe();
        let replies = machine.replies.clone();
        let (store, snapshots) = (machine.store.clone(), machine.snapshots.clone());
        let (clock, timeline) = (machine.clock.clone(), machine.timeline.clone());
        let timing = Timing::from_config(self.config);
        let network = Network {
            rpc,
            snapshots: snapshots.clone(),
            // Longer than any election, so a slow sync on a follower does not fail a healthy
            // stream.
            append_timeout: 2 * timing.lease,
            progress: Arc::default(),
            server: Arc::default(),
            followers: Followers::default(),
        };
        let node = self.identity.node;
        let config = Arc::new(raft_config(&self.identity.cluster_name, timing)?);
        let failed = |fatal| self.start_error(&fatal);
        let raft = OpenRaft::new(node.0, config, network.clone(), log.clone(), machine);
        let raft = raft.await.map_err(failed)?;
        // openraft publishes the membership and the vote before it handles its first request.
        raft.is_initialized().await.map_err(failed)?;
        network.progress.get_or_init(|| raft.data_metrics());
        network.server.get_or_init(|| raft.server_metrics());
        let fence = CancellationToken::new();
        if self.is_fenced {
            fence.cancel();
        }
        Ok(Consensus {
            raft,
            node,
            log,
            followers: network.followers,
            inbox: SnapshotInbox::new(self.identity.cluster, snapshots.clone()),
            snapshots,
            store,
            applied,
            settings,
            trust,
            auth,
            replies,
            timeline,
            clock,
            contact: Arc::default(),
            disk: Arc::default(),
            detector: Arc::default(),
            resignations: Arc::default(),
            fence,
            timing,
            active_changes: Arc::default(),
            proposing: Arc::default(),
        })
    }

    /// Recovers the data directory and wraps it in openraft's storage interfaces.
    pub(super) async fn open_storage(&self) -> Result<(Log, StateMachine), StartError> {
        let (executors, shutdown) = (&self.env.lanes, || self.shutdown.clone());
        let log_executor = executors.lane("log");
        let snapshot_executor = executors.lane("snapshot");
        let (config, env, identity) =
            (self.config.clone(), self.env.clone(), self.identity.clone());
        let recovering = log_executor.run(move || recover(&config, env, &identity));
        let storage = recovering
            .await
            .map_err(|closed| StartError::Internal(closed.to_string()))??;
        let (wal, recovered, store) = (storage.wal, storage.recovered, storage.store);
        let timeline = Timeline::new(self.config.follows_requests);
        let (reader, remover) = (wal.reader(), executors.lane("old log"));
        let writer = LogWriter::new(
            wal,
            recovered.vote.clone(),
            log_executor,
            remover,
            shutdown(),
            timeline.clone(),
        );
        // A store that is ahead of the log would have to be rebuilt after a process crash.
        let hook_writer = writer.clone();
        let store = Arc::new(store.with_capture_hook(move || hook_writer.sync_deferred()));
        let log = Log::new(reader, writer, executors.clone(), shutdown(), &recovered)
            .map_err(|error| codec_error(&error))?;
        let (disk, dir) = (
            self.env.disk.clone(),
            self.config.data_dir.join(SNAPSHOT_DIR),
        );
        let (last, membership) = store.applied();
        let (time, next_expiry) = store.lease_clock();
        let machine = StateMachine {
            node: self.identity.node,
            snapshots: SnapshotFiles::new(
                store.clone(),
                storage.newest,
                disk,
                dir,
                snapshot_executor,
                shutdown(),
            ),
            flusher: self.flusher.clone(),
            flush: None,
            opened_at: Some(tokio::time::Instant::now()),
            executor: executors.lane("apply"),
            log: log.writer().clone(),
            start_term: log.term(),
            applied: watch::Sender::new(AppliedState {
                last,
                membership: Arc::new(membership),
                removed: BTreeSet::new(),
                slow_chunks: 0,
            }),
            settings: watch::Sender::new(store.settings()),
            trust: watch::Sender::new(store.trust()),
            auth: watch::Sender::new(store.auth()),
            replies: ReplyBudget::new(self.config.answer_bytes_max),
            clock: LeaseClock::new(time, next_expiry, self.config.lease_clock_runs),
            store,
            shutdown: shutdown(),
            timeline,
        };
        Ok((log, machine))
    }

    /// Converts a fatal openraft error, preferring the node's stop reason if there is one.
    fn start_error(&self, fatal: &impl ToString) -> StartError {
        match self.shutdown.reason() {
            Some(reason) => start_error(reason.code(), &reason),
            None => StartError::Corrupt(fatal.to_string()),
        }
    }
}

fn recover(config: &NodeConfig, env: Env, identity: &Identity) -> Result<Storage, StartError> {
    let snapshots = config.data_dir.join(SNAPSHOT_DIR);
    env.disk
        .create_dir_all(&snapshots)
        .map_err(|error| StartError::Disk(error.to_string()))?;
    let newest = newest_snapshot(&*env.disk, &snapshots)?;
    let options = WalOptions {
        segment_bytes: config.segment_bytes,
        tail_bytes_max: config.log_tail_bytes_max,
        // Independent of the seed sequence that tasks use.
        salt: split_mix(!env.seed) as u32,
    };
    let opened = Wal::open(env.disk.clone(), &config.data_dir.join("wal"), options);
    let (mut wal, mut recovered) = opened.map_err(|error| wal_error(&error))?;
    check(identity, &recovered, newest.as_ref())?;
    if let Some((_path, header)) = &newest {
        truncate_conflict(&mut wal, &mut recovered, header).map_err(|error| wal_error(&error))?;
    }
    let setup = StoreSetup {
        options: StoreOptions {
            cache_bytes: config.cache_bytes,
            recent_bytes_max: config.recent_bytes_max,
            block_bytes: config.block_bytes,
        },
        cluster_id: identity.cluster,
        engines: env.engine,
        disk: env.disk,
        snapshots,
        log: LogRange {
            purged: recovered.purged,
            last: recovered.last,
        },
    };
    let (store, opened) = Store::open(setup).map_err(|error| start_error(error.code(), &error))?;
    match opened {
        OpenOutcome::Empty => tracing::debug!("created a new store"),
        OpenOutcome::Reused => tracing::debug!("opened the existing store"),
        OpenOutcome::Rebuilt { reason } => tracing::info!("rebuilt the store: {reason}"),
    }
    Ok(Storage {
        wal,
        recovered,
        store,
        newest,
    })
}

/// Reports states that no crash can produce as corruption.
fn check(
    identity: &Identity,
    recovered: &Recovered,
    newest: Option<&(PathBuf, SnapshotHeader)>,
) -> Result<(), StartError> {
    let covered = newest.map(|(_path, header)| header.last.index);
    if let Some(purged) = recovered.purged
        && covered.is_none_or(|covered| covered < purged.index)
    {
        return Err(StartError::Corrupt(format!(
            "the log is purged up to entry {}, but no valid snapshot covers that entry",
            purged.index
        )));
    }
    // A member has voted or followed a leader, so its WAL cannot be empty. The exception is a
    // restored backup, whose snapshot has term 0.
    let restored = newest.is_some_and(|(_path, header)| header.last.term == Term(0));
    let lacks_vote = recovered.last.is_none() && recovered.vote.is_none();
    if lacks_vote && !restored && identity.stage == Stage::Member {
        return Err(StartError::Corrupt(
            "this node is a cluster member but its log is missing; remove it from the \
             cluster and rejoin with an empty data directory"
                .to_owned(),
        ));
    }
    Ok(())
}

fn newest_snapshot(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<(PathBuf, SnapshotHeader)>, StartError> {
    let failed = |error: &snapshot::SnapshotError| start_error(snapshot_code(error), error);
    snapshot::remove_unfinished(disk, dir).map_err(|error| failed(&error))?;
    let newest = snapshot::newest_valid(disk, dir).map_err(|error| failed(&error))?;
    for (path, error) in &newest.damaged {
        tracing::error!(path = %path.display(), "snapshot file is corrupt: {error}");
    }
    Ok(newest.snapshot)
}

/// Truncates a log tail that conflicts with the snapshot. Those entries were never committed: the
/// node stopped between saving the snapshot and truncating them.
fn truncate_conflict(
    wal: &mut Wal,
    recovered: &mut Recovered,
    header: &SnapshotHeader,
) -> Result<(), WalError> {
    let index = header.last.index;
    let (Some(last), purged) = (recovered.last, recovered.purged) else {
        return Ok(());
    };
    if last.index < index || purged.is_some_and(|purged| purged.index >= index) {
        return Ok(());
    }
    let reader = wal.reader();
    let first = purged.map_or(0, |purged| purged.index.0 + 1);
    let start = LogIndex(index.0.saturating_sub(1).max(first));
    let entries = reader.read(start..LogIndex(index.0 + 1), usize::MAX)?;
    if entries.iter().any(|entry| entry.id == header.last) {
        return Ok(());
    }
    let previous = entries
        .iter()
        .map(|entry| entry.id)
        .find(|id| id.index < index)
        .or(purged);
    tracing::warn!(index = %index, "truncating log entries that conflict with the newest snapshot");
    wal.truncate_after(previous)?;
    wal.sync()?;
    recovered.last = previous;
    Ok(())
}

fn wal_error(error: &WalError) -> StartError {
    start_error(wal_code(error), error)
}

fn codec_error(error: &codec::CodecError) -> StartError {
    match error {
        codec::CodecError::Malformed(_) => StartError::Corrupt(error.to_string()),
        codec::CodecError::TooNew { .. } => StartError::TooNew(error.to_string()),
    }
}

fn start_error(code: ErrorCode, message: &(impl ToString + ?Sized)) -> StartError {
    let message = message.to_string();
    match code {
        ErrorCode::DiskFull => StartError::DiskFull(message),
        ErrorCode::DiskFailed => StartError::Disk(message),
        ErrorCode::DataCorrupt | ErrorCode::ClusterMismatch => StartError::Corrupt(message),
        ErrorCode::FormatTooNew => StartError::TooNew(message),
        _ => StartError::Internal(message),
    }
}
