//! Assembles a node, starts its tasks and reports when it has recovered.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use hstore_core::id::{LogIndex, Revision};
use hstore_core::options::Options;
use hstore_core::peer_url::host_port;
use hstore_core::version::ClusterVersion;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use super::Node;
use super::backup::BACKUPS_MAX;
use super::concurrency::CLAIMS_MAX;
use super::peer_server::SESSIONS_MAX;
use super::stop::close;
use crate::background::reconciler::Reconciler;
use crate::background::{
    self, auto_compaction, checkpoints, cluster_version, disk, duplicate, events, join_pacing,
    leadership, lease_expiry, least_memory, preferred_leader, probe, quota, recovery, slow_links,
    storage,
};
use crate::config::{NodeConfig, NodeOptions};
use crate::damage::{Cause, History, file};
use crate::env::{Env, Executor, ReadPool};
use crate::error::{NodeError, StartError, StopReason};
use crate::identity::{Identity, Stage};
use crate::lease::{self, Renewer};
use crate::membership::leader::Members;
use crate::peer::{Directory, Monitor, RpcClient};
use crate::propose::{Proposer, QueueLimits};
use crate::raft::{
    ApplyHold, ConsensusBuilder, FastFailover, Fence, Lineage, SnapshotInbox, Storage, recover,
};
use crate::read::linearizable;
use crate::read::response_budget::ResponsePool;
use crate::repair::replacement::{self, Progress};
use crate::repair::{self, ConfigSource, RepairConfig, RepairState};
use crate::rollback_window::RollbackWindow;
use crate::runtime::{Shutdown, Tasks};
use crate::shared::Shared;
use crate::status::{LeaderState, Recovered};
use crate::sync::Mutex;
use crate::trace::RemoteTraces;
use crate::watch::{Hub, WatchLimits, catch_up, run_tail};

/// The maximum number of reads in the read pool. Further reads wait, up to their deadline.
const POOLED_READS_MAX: usize = 64;

impl Node {
    /// Starts a node from a data directory that has an identity. At stage `Founding` it bootstraps
    /// its cluster; at stage `Joining` it waits to be added by a member.
    pub async fn start(config: NodeConfig, env: Env) -> Result<Node, StartError> {
        Node::start_with(config.into(), env).await
    }

    /// Like [`Node::start`], with all options.
    pub async fn start_with(options: NodeOptions, env: Env) -> Result<Node, StartError> {
        let shared = start_boxed(options, env, None).await?;
        Ok(Node { shared })
    }

    /// Starts a node with all of its tasks, for a caller that restarts it after a
    /// [`Halt`](crate::Halt). Self-repair uses `repair_config` of the cluster's current options.
    ///
    /// The server and the simulators start their nodes with this function. A task that a server's
    /// node needs belongs here and not in the server, where no simulation would run it.
    #[doc(hidden)]
    pub async fn start_supervised(
        options: NodeOptions,
        env: Env,
        repair_config: impl Fn(&Options) -> RepairConfig + Send + 'static,
    ) -> Result<Node, StartError> {
        let shared = start_boxed(options, env, Some(Box::new(repair_config))).await?;
        Ok(Node { shared })
    }

    /// Returns whether the applied state is at least as new as anything this node has served.
    pub fn is_recovered(&self) -> bool {
        self.shared.has_recovered(Recovered::Everything)
    }

    /// Returns whether that holds for [`Node::auth`], which may be the case earlier.
    pub fn is_auth_recovered(&self) -> bool {
        self.shared.has_recovered(Recovered::Auth)
    }

    /// Waits until [`Node::is_recovered`]. Fails with the retryable code `no_quorum` at the
    /// deadline, or after a few seconds if there is no leader.
    pub fn recovered(&self, deadline: Instant) -> impl Future<Output = Result<(), NodeError>> {
        self.shared.recovered(deadline)
    }

    /// Waits until [`Node::is_auth_recovered`], and fails like [`Node::recovered`].
    pub async fn auth_recovered(&self, deadline: Instant) -> Result<(), NodeError> {
        self.shared.wait_for(Recovered::Auth, deadline).await
    }
}

/// An `async fn` is compiled in each crate that polls it, and this one instantiates all of the
/// node's tasks and openraft. Erasing its type compiles them once, in this crate.
#[inline(never)]
fn start_boxed(
    config: NodeOptions,
    env: Env,
    repair_config: Option<ConfigSource>,
) -> Pin<Box<dyn Future<Output = Result<Arc<Shared>, StartError>> + Send>> {
    Box::pin(start(config, env, repair_config))
}

async fn start(
    config: NodeOptions,
    env: Env,
    repair_config: Option<ConfigSource>,
) -> Result<Arc<Shared>, StartError> {
    validate_config(&config)?;
    let identity_executor = env.lanes.lane("identity");
    let (identity, replacement, history, mut storage) =
        open_directory(&config, &env, &identity_executor).await?;
    let shutdown = Shutdown::new(history.may_restart(env.clock.since_epoch()));
    let (fence, repairs) = (Fence::default(), std::mem::take(&mut storage.repairs));
    if let Some(loss) = storage.loss.take() {
        fence.raise(Cause::Damage(loss));
    } else if matches!(replacement, Progress::Fenced(_)) {
        fence.raise(Cause::Remembered);
    }
    let tasks = Tasks::new(shutdown.clone(), env.seed, env.gate.clone());
    let directory = Directory::new(identity.clone(), env.transport.clone(), shutdown.clone());
    for cluster in &config.replaced_clusters {
        directory.fence_cluster(*cluster);
    }
    let rpc = RpcClient::new(directory.clone(), tasks.clone());
    let flusher = env.lanes.lane("flush");
    let process = tasks.random("process");
    let lineage = Lineage::new(&history.lineage, process);
    let builder = ConsensusBuilder {
        config: &config,
        env: &env,
        identity: &identity,
        flusher: flusher.clone(),
        shutdown: shutdown.clone(),
        fence,
        lineage: lineage.clone(),
        hold: Arc::new(ApplyHold::before(history.failed_entry.map(LogIndex))),
    };
    let consensus = Box::pin(tasks.seeded("consensus", builder.open(storage, rpc.clone()))).await?;
    let limits = QueueLimits {
        proposals_max: config.proposals_max,
        bytes_max: config.proposal_bytes_max,
    };
    let (queue, proposer) = Proposer::new(
        limits,
        consensus.clone(),
        rpc.clone(),
        tasks.clone(),
        &env,
        shutdown.clone(),
    );
    let (reads, rounds, releases) =
        linearizable::pipeline(config.reads_max, consensus.clone(), rpc.clone());
    let renewer = Arc::new(Renewer::new(consensus.clone(), rpc.clone(), reads.clone()));
    let (renewals, renewal_rounds) = lease::pipeline(config.reads_max, renewer.clone());
    let watches = WatchLimits::new(config.watches_max, config.watch_bytes_max);
    let hub = Arc::new(Hub::new(consensus.store().clone(), watches));
    let (state_tx, leader_state) = watch::channel(LeaderState::default());
    let (closed_tx, closed) = watch::channel(false);
    let remote_traces = RemoteTraces::new(config.follows_requests);
    let monitor = Monitor::new(consensus.timing().lease);
    let trusts_log = replacement == Progress::NotNeeded && !consensus.is_fenced();
    let is_new_cluster = identity.stage == Stage::Founding && consensus.positions().last.is_none();
    let is_current = trusts_log && (is_new_cluster || consensus.store().was_closed_cleanly());
    let recovered = watch::Sender::new(if is_current {
        Recovered::Everything
    } else {
        Recovered::Nothing
    });
    let shared = Arc::new(Shared {
        members: Members::new(&consensus, &rpc, &monitor, &tasks),
        snapshot_inbox: SnapshotInbox::new(
            identity.cluster,
            consensus.snapshot_files().clone(),
            &config,
        ),
        monitor,
        process,
        recovered,
        is_behind: watch::Sender::new(false),
        slow_links: Mutex::default(),
        fast_failover: FastFailover::new(consensus.clone(), rpc.clone()),
        started: Instant::now(),
        stopping: AtomicBool::new(false),
        is_index_full: AtomicBool::new(false),
        has_strict_quota: AtomicBool::new(false),
        failed_read_indexes: 0.into(),
        sessions: Arc::new(Semaphore::new(SESSIONS_MAX)),
        readers: ReadPool::new(env.lanes.clone(), POOLED_READS_MAX),
        responses: ResponsePool::new(config.answer_bytes_max),
        backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
        backup_executor: OnceLock::new(),
        claims: Arc::new(Semaphore::new(CLAIMS_MAX)),
        own_name: Mutex::new(config.name.as_str().into()),
        config,
        env,
        identity: identity.clone(),
        shutdown,
        tasks: tasks.clone(),
        directory,
        rpc,
        consensus,
        queue,
        reads,
        renewals,
        renewer,
        hub,
        remote_traces,
        leader_state,
        closed,
        identity_executor,
        hashes: Arc::new(Semaphore::new(1)),
        reclaimed: watch::Sender::new(Revision(0)),
        wake_compaction: Notify::new(),
        note: Mutex::default(),
        archive: crate::shared::archive::ArchiveReports::default(),
        repair: RepairState::default(),
        history: Arc::new(Mutex::new(history)),
    });
    shared.repair.progress.lock().status.damage = repairs;
    let is_damaged = !shared.store().damaged_segments().is_empty();
    shared
        .shutdown
        .has_damaged_values
        .store(is_damaged, Ordering::Relaxed);
    tasks.spawn_cleanup(close(shared.clone(), flusher.clone(), closed_tx));
    if identity.stage == Stage::Founding && !shared.consensus.is_fenced() {
        let bootstrap = shared.consensus.bootstrap(shared.member());
        if let Err(error) = tasks.seeded("bootstrap", bootstrap).await {
            shared.shutdown.trigger(StopReason::Internal(error.clone()));
            return Err(StartError::Internal(error));
        }
    }
    shared
        .directory
        .set_membership(&shared.consensus.membership());
    shared.directory.set_topology(shared.store().topology());
    check_new_name(&shared)?;
    let recorded = shared.recorded_address(identity.node);
    if recorded.as_deref().map(host_port) != Some(shared.config.peer_address.as_str()) {
        // Check before this process can campaign or serve requests as that member.
        shared.halt_if_duplicate().await;
        if shared.shutdown.reason().is_some() {
            return Ok(shared);
        }
    }
    if let Some(source) = repair_config {
        repair::follow_settings(&shared, source);
        repair::start(&shared).await;
    }
    let state = || shared.clone();
    let compactor = shared.env.lanes.lane("compact");
    tasks.spawn_critical("state changes", shared.consensus.clone().publish_changes());
    tasks.spawn_critical("proposer", proposer.run());
    tasks.spawn_critical("read rounds", rounds.run());
    tasks.spawn_critical("read releases", releases.run());
    let (hub, history) = (shared.hub.clone(), shared.history_source());
    let interval = shared.config.watch_progress_interval;
    let applied = shared.consensus.applied();
    let tail = run_tail(hub.clone(), history.clone(), applied, interval);
    tasks.spawn_critical("watch tail", tail);
    tasks.spawn_critical("watch catch-up", catch_up(hub, history));
    let reconciler = Reconciler::new(state(), identity);
    tasks.spawn_critical("reconciler", reconciler.run());
    tasks.spawn_critical("events", events::publish(state(), state_tx));
    let consensus = shared.consensus.clone();
    let elections = consensus.run_elections(shared.rpc.clone(), tasks.clone());
    tasks.spawn_critical("elections", elections);
    tasks.spawn_critical("heartbeats", leadership::send_heartbeats(state()));
    tasks.spawn_critical("connectivity", leadership::check_connectivity(state()));
    tasks.spawn_critical("probes", probe::run(state()));
    tasks.spawn_critical("duplicate check", duplicate::run(state()));
    tasks.spawn_critical(
        "replacement",
        replacement::run(state(), replacement, shared.consensus.is_fenced()),
    );
    tasks.spawn("cluster version", cluster_version::raise(state()));
    if !is_current {
        tasks.spawn("recovery", recovery::run(state(), trusts_log));
    }
    tasks.spawn_critical("fast failover", shared.fast_failover.clone().run());
    tasks.spawn_critical("lease expiry", lease_expiry::run(state()));
    tasks.spawn_critical("least memory", least_memory::run(state()));
    tasks.spawn_critical("flusher", storage::flush(state(), flusher.clone()));
    tasks.spawn_critical(
        "auto compaction",
        auto_compaction::run(state(), compactor.clone()),
    );
    tasks.spawn_critical("compaction", storage::compact(state(), compactor.clone()));
    tasks.spawn_critical("index budget", background::index_budget::run(state()));
    tasks.spawn_critical("quota", quota::run(state(), flusher));
    tasks.spawn_critical("log maintenance", checkpoints::run(state()));
    tasks.spawn_critical("join pacing", join_pacing::run(state()));
    tasks.spawn_critical("renewal rounds", renewal_rounds.run());
    tasks.spawn_critical(
        "disk health",
        disk::run(shared.consensus.clone(), shared.members.transfers.clone()),
    );
    tasks.spawn_critical("silence", shared.fast_failover.clone().watch_heartbeats());
    tasks.spawn_critical(
        "segment repair",
        repair::repair_segments(state(), compactor),
    );
    tasks.spawn_critical("preferred leader", preferred_leader::run(state()));
    tasks.spawn_critical("catch-up", background::catch_up::run(state()));
    tasks.spawn_critical("slow links", slow_links::run(state()));
    tasks.spawn_critical("lineage", repair::save_lineage(state(), lineage));
    tasks.spawn_critical("topology", background::topology::publish(state()));
    Ok(shared)
}

/// Refuses to take the name of another member, which suggests that the directories were mixed up.
fn check_new_name(shared: &Shared) -> Result<(), StartError> {
    let (name, mut members) = (&shared.config.name, shared.consensus.membership().members);
    if let Some(own) = members.remove(&shared.identity.node)
        && own.startup_name() != name
        && members
            .values()
            .any(|other| other.name == *name || other.startup_name() == name)
    {
        shared.shutdown.trigger(StopReason::Requested);
        return Err(StartError::Config(format!(
            "the directory belongs to member {}, and another member is named {name}; correct the \
             name or the directory",
            own.startup_name()
        )));
    }
    Ok(())
}

fn validate_config(config: &NodeConfig) -> Result<(), StartError> {
    let reject = |message: &str| Err(StartError::Config(message.to_owned()));
    if config.name.is_empty() {
        return reject("the node name must not be empty");
    }
    if config.heartbeat.is_zero() || config.election_min < 2 * config.heartbeat {
        return reject("the election timeout must be at least twice the heartbeat interval");
    }
    if config.election_max <= config.election_min {
        return reject("the maximum election timeout must be greater than the minimum");
    }
    if config.proposals_max == 0 || config.reads_max == 0 {
        return reject("the limits on pending proposals and reads must be at least 1");
    }
    if config.watch_progress_interval.is_zero() {
        return reject("the watch progress interval must be greater than 0");
    }
    Ok(())
}

async fn open_directory(
    config: &NodeOptions,
    env: &Env,
    executor: &Executor,
) -> Result<(Identity, Progress, History, Storage), StartError> {
    let (config, env) = (config.clone(), env.clone());
    let open = move || {
        let (disk, dir) = (&*env.disk, &config.data_dir);
        let mut identity = Identity::read(disk, dir)?.ok_or(StartError::NoIdentity)?;
        if identity.stage == Stage::Drawn {
            return Err(StartError::NoCluster);
        }
        let progress = replacement::prepare(&env, dir, &mut identity)?;
        let mut history = file::load(disk, &dir.join(History::FILE));
        if progress == Progress::TakingOver {
            repair::make_room_to_start(disk, &config, &history);
        }
        let storage = recover(&config, &env, &identity, &mut history)?;
        history.rollback_window = if founds_new_cluster(&identity, &storage) {
            Some(RollbackWindow::NEW_CLUSTER)
        } else {
            history
                .rollback_window
                .filter(|it| it.is_for_this_release())
        };
        Ok((identity, progress, history, storage))
    };
    let opened = executor.run(open).await;
    opened.map_err(|closed| StartError::Internal(closed.to_string()))?
}

/// Returns whether this start founds a cluster that needs no rollback window.
fn founds_new_cluster(identity: &Identity, storage: &Storage) -> bool {
    // A restored or converted directory already has a member's identity, but no vote.
    let is_founding = identity.stage == Stage::Founding
        || identity.stage == Stage::Member && storage.has_never_voted();
    // A restore or a recovery must not end the window of its data.
    is_founding && storage.cluster_version() < ClusterVersion::IMMEDIATE_MAX
}
