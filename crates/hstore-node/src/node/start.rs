//! Opens a node's directory, starts the node and reports when it has recovered.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hstore_core::id::LogIndex;
use hstore_core::peer_url::host_port;
use hstore_core::version::ClusterVersion;
use tokio::time::Instant;

use super::Node;
use super::assemble::{Foundation, assemble};
use super::stop::close;
use super::tasks::{Startup, spawn_all};
use crate::config::NodeConfig;
use crate::damage::{Cause, History, file};
use crate::env::{Env, Executor};
use crate::error::{NodeError, StartError, StopReason};
use crate::identity::{Identity, Stage};
use crate::metadata_files::MetadataFiles;
use crate::peer::{Directory, RpcClient};
use crate::raft::{ApplyHold, ConsensusBuilder, Fence, Lineage, Storage, recover};
use crate::repair::replacement::{self, Progress};
use crate::repair::{self, RepairConfigSource};
use crate::rollback_window::RollbackWindow;
use crate::runtime::{Shutdown, Tasks};
use crate::shared::Shared;
use crate::status::Recovered;
use crate::sync::Mutex;

impl Node {
    /// Starts a node from a data directory that has an identity. At stage `Founding` it bootstraps
    /// its cluster; at stage `Joining` it waits to be added by a member.
    ///
    /// With `self_repair`, the node repairs itself, and the caller must restart it after a
    /// [`Halt`](crate::Halt).
    ///
    /// A task that a server's node needs belongs here and not in the server, where no simulation
    /// would run it.
    pub async fn start(
        config: NodeConfig,
        env: Env,
        self_repair: Option<RepairConfigSource>,
    ) -> Result<Node, StartError> {
        let shared = start_boxed(config, env, self_repair).await?;
        Ok(Node { shared })
    }

    /// Returns whether the applied state is at least as new as anything this node has served.
    pub fn is_recovered(&self) -> bool {
        self.shared
            .reads
            .barrier
            .has_recovered(Recovered::Everything)
    }

    /// Returns whether that holds for [`Node::auth`], which may be the case earlier.
    pub fn is_auth_recovered(&self) -> bool {
        self.shared.reads.barrier.has_recovered(Recovered::Auth)
    }

    /// Waits until [`Node::is_recovered`]. Fails with the retryable code `no_quorum` at the
    /// deadline, or after a few seconds if there is no leader.
    pub fn recovered(&self, deadline: Instant) -> impl Future<Output = Result<(), NodeError>> {
        self.shared.reads.barrier.recovered(deadline)
    }

    /// Waits until [`Node::is_auth_recovered`], and fails like [`Node::recovered`].
    pub async fn auth_recovered(&self, deadline: Instant) -> Result<(), NodeError> {
        self.shared
            .reads
            .barrier
            .wait_for(Recovered::Auth, deadline)
            .await
    }
}

/// An `async fn` is compiled in each crate that polls it, and this one instantiates all of the
/// node's tasks and openraft. Erasing its type compiles them once, in this crate.
#[inline(never)]
fn start_boxed(
    config: NodeConfig,
    env: Env,
    repair_config: Option<RepairConfigSource>,
) -> Pin<Box<dyn Future<Output = Result<Arc<Shared>, StartError>> + Send>> {
    Box::pin(start(config, env, repair_config))
}

async fn start(
    config: NodeConfig,
    env: Env,
    repair_config: Option<RepairConfigSource>,
) -> Result<Arc<Shared>, StartError> {
    validate_config(&config)?;
    let identity_executor = env.executors.executor("identity");
    let (identity, replacement, history, mut storage) =
        open_directory(&config, &env, &identity_executor).await?;
    let shutdown = Shutdown::new(history.may_restart(env.clock.since_epoch()));
    let fence = Fence::default();
    let repairs = std::mem::take(&mut storage.repairs);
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
    let rpc = RpcClient::new(directory, tasks.clone());
    let flusher = env.executors.executor("flush");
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
    let trusts_log = replacement == Progress::NotNeeded && !consensus.replica.is_fenced();
    let is_new_cluster =
        identity.stage == Stage::Founding && consensus.replica.positions().last.is_none();
    let is_current = trusts_log && (is_new_cluster || consensus.store().was_closed_cleanly());
    let files = MetadataFiles {
        node: identity.node,
        env: env.clone(),
        dir: config.data_dir.clone(),
        executor: identity_executor,
        shutdown: shutdown.clone(),
        history: Arc::new(Mutex::new(history)),
    };
    let foundation = Foundation {
        config: Arc::new(config),
        env,
        identity,
        shutdown,
        tasks,
        rpc,
        consensus,
        files,
        process,
    };
    let (shared, workers, closed) = assemble(foundation);
    if is_current {
        shared.reads.barrier.mark_recovered(Recovered::Everything);
    }
    shared.repair.state.progress.lock().status.damage = repairs;
    let is_damaged = !shared.store().damaged_segments().is_empty();
    shared
        .shutdown
        .has_damaged_values
        .store(is_damaged, Ordering::Relaxed);
    shared
        .tasks
        .spawn_cleanup(close(shared.clone(), flusher.clone(), closed));
    find_place_in_cluster(&shared).await?;
    if shared.shutdown.reason().is_none() {
        let startup = Startup {
            workers,
            flusher,
            lineage,
            replacement,
            trusts_log,
            repair_config,
        };
        spawn_all(&shared, startup).await;
    }
    Ok(shared)
}

/// Founds the cluster if this node is to, and checks that no other process has this member's place.
async fn find_place_in_cluster(shared: &Shared) -> Result<(), StartError> {
    let consensus = &shared.consensus;
    if shared.identity.stage == Stage::Founding && !consensus.replica.is_fenced() {
        let bootstrap = consensus.reconfiguration.bootstrap(shared.local.member());
        if let Err(error) = shared.tasks.seeded("bootstrap", bootstrap).await {
            shared.shutdown.trigger(StopReason::Internal(error.clone()));
            return Err(StartError::Internal(error));
        }
    }
    shared
        .peers
        .rpc
        .directory()
        .set_membership(&consensus.replica.membership());
    shared
        .peers
        .rpc
        .directory()
        .set_topology(shared.store().topology());
    check_new_name(shared)?;
    let recorded = consensus.replica.recorded_address(consensus.node());
    if recorded.as_deref().map(host_port) != Some(shared.config.peer_address.as_str()) {
        // Check before this process can campaign or serve requests as that member.
        shared.peers.prober.halt_if_duplicate().await;
    }
    Ok(())
}

/// Refuses to take the name of another member, which suggests that the directories were mixed up.
fn check_new_name(shared: &Shared) -> Result<(), StartError> {
    let name = &shared.config.name;
    let mut members = shared.consensus.replica.membership().members;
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
    config: &NodeConfig,
    env: &Env,
    executor: &Executor,
) -> Result<(Identity, Progress, History, Storage), StartError> {
    let config = config.clone();
    let env = env.clone();
    let open = move || {
        let disk = &*env.disk;
        let dir = &config.data_dir;
        let mut identity = Identity::read(disk, dir)?.ok_or(StartError::NoIdentity)?;
        if identity.stage == Stage::Unassigned {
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
    is_founding && storage.cluster_version() < ClusterVersion::PREVIOUS
}
