//! Starts Raft on recovered storage.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::{RwLock, watch};

use super::applied::AppliedState;
use super::apply::Apply;
use super::apply::hold::ApplyHold;
use super::apply::lease_clock::LeaseClock;
use super::apply::local_outcomes::LocalOutcomes;
use super::apply::reply_budget::ReplyBudget;
use super::apply::state_machine::{OpenRaft, StateMachine};
use super::codec;
use super::config::raft_config;
use super::consensus::Consensus;
use super::election::Election;
use super::fence::Fence;
use super::follower::Follower;
use super::lineage::Lineage;
use super::log::LocalLog;
use super::log::disk_health::DiskHealth;
use super::log::entries::Log;
use super::log::writer::LogWriter;
use super::reconfiguration::Reconfiguration;
use super::recovery::{Storage, start_error};
use super::replica::Replica;
use super::replication::Replication;
use super::replication::followers::Followers;
use super::replication::network::Network;
use super::snapshot::SnapshotFiles;
use crate::cluster_time::ClusterClock;
use crate::config::NodeConfig;
use crate::env::{Env, Executor};
use crate::error::StartError;
use crate::identity::Identity;
use crate::peer::RpcClient;
use crate::runtime::Shutdown;
use crate::timing::Timing;
use crate::trace::Timeline;

/// The inputs for opening a replica.
pub(crate) struct ConsensusBuilder<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) env: &'a Env,
    pub(crate) identity: &'a Identity,
    pub(crate) flusher: Executor,
    pub(crate) shutdown: Shutdown,
    pub(crate) fence: Fence,
    pub(crate) lineage: Lineage,
    pub(crate) hold: Arc<ApplyHold>,
}

impl ConsensusBuilder<'_> {
    /// Starts Raft.
    pub(crate) async fn open(
        self,
        storage: Storage,
        rpc: RpcClient,
    ) -> Result<Consensus, StartError> {
        let (entries, machine) = self.wrap(storage)?;
        let snapshots = machine.snapshots.clone();
        let applied = machine.applied.subscribe();
        let log = Arc::new(LocalLog {
            entries: entries.checked_against(applied.clone(), snapshots.clone(), machine.node),
            snapshots: snapshots.clone(),
            disk: DiskHealth::default(),
        });
        let apply = Arc::new(Apply::new(&machine, log.clone()));
        let timing = Arc::new(Timing::new(self.config));
        let network = Network {
            rpc,
            snapshots,
            timing: timing.clone(),
            progress: Arc::default(),
            server: Arc::default(),
            followers: Followers::default(),
            lineage: self.lineage.clone(),
            announcements: Arc::default(),
        };
        let node = self.identity.node;
        let cluster_clock = Arc::new(ClusterClock::new(node, self.env.clock.clone()));
        cluster_clock.set_voters(&applied.borrow().membership);
        let config = Arc::new(raft_config(&self.identity.cluster_name, &timing)?);
        let raft = OpenRaft::new(
            node.0,
            config,
            network.clone(),
            log.entries.clone(),
            machine,
        );
        let raft = raft.await.map_err(|error| self.start_error(&error))?;
        // openraft publishes the membership and the vote before it handles its first request.
        raft.is_initialized()
            .await
            .map_err(|error| self.start_error(&error))?;
        network.progress.get_or_init(|| raft.data_metrics());
        network.server.get_or_init(|| raft.server_metrics());
        network
            .announcements
            .synced
            .get_or_init(|| raft.watch_log_progress());
        let replica = Arc::new(Replica {
            raft,
            node,
            rpc: network.rpc,
            timing: timing.clone(),
            log: log.clone(),
            apply: apply.clone(),
            fence: self.fence,
            changes: watch::Sender::new(()),
        });
        let election = Arc::new(Election::new(&replica));
        let replication = Replication {
            replica: replica.clone(),
            log: log.clone(),
            apply: apply.clone(),
            election: election.clone(),
            followers: network.followers,
            announcements: network.announcements,
            cluster_clock,
            proposing: RwLock::default(),
        };
        Ok(Consensus {
            replication: Arc::new(replication),
            follower: Arc::new(Follower::new(&election)),
            reconfiguration: Arc::new(Reconfiguration::new(&replica)),
            log,
            apply,
            replica,
            election,
        })
    }

    /// Wraps the storage in openraft's interfaces.
    pub(super) fn wrap(&self, storage: Storage) -> Result<(Log, StateMachine), StartError> {
        let executors = &self.env.executors;
        let shutdown = || self.shutdown.clone();
        let log_executor = executors.executor("log");
        let snapshot_executor = executors.executor("snapshot");
        let wal = storage.wal;
        let recovered = storage.recovered;
        let store = storage.store;
        let timeline = Timeline::new(self.config.is_tracing);
        let reader = wal.reader();
        let remover = executors.executor("old log");
        let writer = LogWriter::new(
            wal,
            recovered.vote.clone(),
            log_executor,
            remover,
            shutdown(),
            timeline.clone(),
        );
        // The watermark can cover only synced entries.
        let hook_writer = writer.clone();
        let synced_writer = writer.clone();
        let store = store.with_capture_hook(move || hook_writer.sync_deferred());
        let store = Arc::new(store.with_watermark(move || synced_writer.synced()));
        let log = Log::new(
            reader,
            writer,
            executors.clone(),
            shutdown(),
            &recovered,
            self.lineage.clone(),
        )
        .map_err(|error| codec_error(&error))?;
        let disk = storage.setup.disk;
        let dir = storage.setup.snapshots;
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
            hold: self.hold.clone(),
            fence: self.fence.clone(),
            executor: executors.executor("apply"),
            log: log.clone(),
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
            replies: ReplyBudget::new(self.config.response_limits),
            outcomes: LocalOutcomes::default(),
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

fn codec_error(error: &codec::CodecError) -> StartError {
    match error {
        codec::CodecError::Malformed(_) => StartError::Corrupt(error.to_string()),
        codec::CodecError::TooNew { .. } => StartError::TooNew(error.to_string()),
    }
}
