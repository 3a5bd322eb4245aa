//! Builds the parts of a node on top of its replica, and connects them.

use std::sync::{Arc, OnceLock};

use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::backup::BACKUPS_MAX;
use super::concurrency::CLAIMS_MAX;
use super::peer_server::SESSIONS_MAX;
use crate::background::checkpoints::Checkpoints;
use crate::capacity::Capacity;
use crate::config::NodeConfig;
use crate::env::{Env, ReadPool};
use crate::identity::Identity;
use crate::lease::{self, RenewalRounds, Renewer};
use crate::local_member::LocalMember;
use crate::membership::leader::Members;
use crate::membership::prober::Prober;
use crate::membership::router::LeaderRouter;
use crate::metadata_files::MetadataFiles;
use crate::peer::{Monitor, RpcClient};
use crate::propose::{InternalProposer, Proposer, QueueLimits};
use crate::raft::{Consensus, FastFailover, SnapshotInbox};
use crate::read::barrier::ReadBarrier;
use crate::read::linearizable::{self, ApplyWaiter, ReadRounds};
use crate::read::response_budget::ResponsePool;
use crate::repair;
use crate::runtime::{Shutdown, Tasks};
use crate::shared::Shared;
use crate::shared::archive::ArchiveReports;
use crate::status::{LeaderState, Recovered};
use crate::sync::Mutex;
use crate::trace::RemoteTraces;
use crate::watch::{Hub, WatchLimits};

/// The maximum number of reads in the read pool. Further reads wait, up to their deadline.
const POOLED_READS_MAX: usize = 64;

/// The parts that exist once the replica is open.
pub(super) struct Foundation {
    pub(super) config: Arc<NodeConfig>,
    pub(super) env: Env,
    pub(super) identity: Identity,
    pub(super) shutdown: Shutdown,
    pub(super) tasks: Tasks,
    pub(super) rpc: RpcClient,
    pub(super) consensus: Consensus,
    pub(super) files: MetadataFiles,
    pub(super) process: u64,
}

/// The far ends of the node's queues, each of which needs a task.
pub(super) struct Workers {
    pub(super) proposer: Proposer,
    pub(super) read_rounds: ReadRounds,
    pub(super) read_releases: ApplyWaiter,
    pub(super) renewal_rounds: RenewalRounds,
    pub(super) leader_state: watch::Sender<LeaderState>,
}

/// Returns the node, its workers, and the sender that reports when it has closed.
#[expect(clippy::too_many_lines, reason = "a list of parts, without branches")]
pub(super) fn assemble(foundation: Foundation) -> (Arc<Shared>, Workers, watch::Sender<bool>) {
    let Foundation {
        config,
        env,
        identity,
        shutdown,
        tasks,
        rpc,
        consensus,
        files,
        process,
    } = foundation;
    let store = consensus.store().clone();
    let monitor = Monitor::new(consensus.timing().lease);
    let limits = QueueLimits {
        proposals_max: config.proposals_max,
        bytes_max: config.proposal_bytes_max,
    };
    let (queue, proposer) = Proposer::new(
        limits,
        consensus.clone(),
        rpc.clone(),
        monitor.clone(),
        tasks.clone(),
        &env,
        shutdown.clone(),
    );
    let (reads, read_rounds, read_releases) =
        linearizable::pipeline(config.reads_max, consensus.clone(), rpc.clone());
    let renewer = Arc::new(Renewer::new(consensus.clone(), rpc.clone(), reads.clone()));
    let (renewals, renewal_rounds) = lease::pipeline(config.reads_max, renewer.clone());
    let watches = WatchLimits::new(config.watches_max, config.watch_bytes_max);
    let leader_state = watch::Sender::new(LeaderState::default());
    let closed = watch::Sender::new(false);
    let members = Arc::new(Members::new(&consensus, &rpc, &monitor, &tasks));
    let local = Arc::new(LocalMember {
        config: config.clone(),
        consensus: consensus.clone(),
        incarnation: identity.incarnation,
        own_name: Mutex::new(config.name.as_str().into()),
        leader_state: leader_state.subscribe(),
    });
    let files = Arc::new(files);
    let capacity = Arc::new(Capacity::new(&local, &monitor));
    let snapshot_inbox = SnapshotInbox::new(
        identity.cluster,
        consensus.log.snapshot_files().clone(),
        &config,
    );
    let readers = ReadPool::new(env.executors.clone(), POOLED_READS_MAX);
    let barrier = Arc::new(ReadBarrier {
        consensus: consensus.clone(),
        reads: reads.clone(),
        shutdown: shutdown.clone(),
        leader_state: leader_state.subscribe(),
        recovered: watch::Sender::new(Recovered::Nothing),
        failed_read_indexes: 0.into(),
    });
    let shared = Shared {
        prober: Arc::new(Prober {
            consensus: consensus.clone(),
            local: local.clone(),
            rpc: rpc.clone(),
            monitor: monitor.clone(),
            shutdown: shutdown.clone(),
            process,
        }),
        router: Arc::new(LeaderRouter {
            config: config.clone(),
            consensus: consensus.clone(),
            members: members.clone(),
            rpc: rpc.clone(),
            shutdown: shutdown.clone(),
            tasks: tasks.clone(),
        }),
        proposer: InternalProposer {
            queue: queue.clone(),
            store: store.clone(),
        },
        transfers: members.transfers.clone(),
        started: Instant::now(),
        closed: closed.subscribe(),
        note: Mutex::default(),
        directory: rpc.directory().clone(),
        slow_links: Arc::default(),
        blocking_voters: Arc::default(),
        sessions: Arc::new(Semaphore::new(SESSIONS_MAX)),
        fast_failover: FastFailover::new(consensus.election.clone(), rpc.clone()),
        is_behind: watch::Sender::new(false),
        responses: ResponsePool::new(config.response_limits),
        hub: Arc::new(Hub::new(store, watches)),
        remote_traces: RemoteTraces::new(config.is_tracing),
        claims: Arc::new(Semaphore::new(CLAIMS_MAX)),
        hashes: Arc::new(Semaphore::new(1)),
        repair: Arc::new(repair::Context {
            checkpoints: Checkpoints {
                consensus: consensus.clone(),
                local: local.clone(),
                monitor: monitor.clone(),
                capacity: capacity.clone(),
            },
            state: Arc::default(),
            consensus: consensus.clone(),
            local: local.clone(),
            env: env.clone(),
            identity: identity.clone(),
            files: files.clone(),
            capacity: capacity.clone(),
            snapshot_inbox: snapshot_inbox.clone(),
            barrier: barrier.clone(),
            readers: readers.clone(),
            members: members.clone(),
            monitor: monitor.clone(),
            rpc: rpc.clone(),
            shutdown: shutdown.clone(),
            tasks: tasks.clone(),
        }),
        backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
        backup_executor: OnceLock::new(),
        archive: ArchiveReports::default(),
        config,
        env,
        identity,
        local,
        shutdown,
        tasks,
        rpc,
        monitor,
        consensus,
        members,
        queue,
        reads,
        renewals,
        renewer,
        files,
        capacity,
        snapshot_inbox,
        readers,
        barrier,
    };
    let workers = Workers {
        proposer,
        read_rounds,
        read_releases,
        renewal_rounds,
        leader_state,
    };
    (Arc::new(shared), workers, closed)
}
