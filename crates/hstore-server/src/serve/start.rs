//! Starts a node and its listeners. The steps are ordered so that no failure damages the data
//! directory.

use std::path::Path;
use std::sync::Arc;

use hstore_api::{ApiContext, HostProbe, StartSetting, StartSettings};
use hstore_backup::restore::timestamp;
use hstore_client::local::{Registry, RunningNode};
use hstore_core::error::ErrorCode;
use hstore_core::membership::Member;
use hstore_core::revision_gaps::restored_at;
use hstore_node::{Identity, Node, NodeConfig};
use hstore_runtime::data_dir::{self, NodeLocation, StartMode, lock_error, read_identity};
use hstore_runtime::dynamic_settings::repair_config;
use hstore_runtime::telemetry::metrics::MeteredDisk;
use hstore_runtime::telemetry::{logging, otlp};
use hstore_runtime::{StartRecord, ThreadExecutors, abort_on_panic, bootstrap, node_env, peer};
use hstore_storage::os::{DirectoryLock, LockError, OsDisk};
use hstore_term::{CommandError, IoContext as _, command_error, output};
use hstore_tls::Security;
use tokio::time::Instant;

use super::admission::{Admission, Admitted};
use super::decision::{Decision, Refusal, decide};
use super::directory::Directory;
use super::errors::{resource_error, start_error};
use super::formation::monitor::Monitor;
use super::gate::Cause;
use super::gate::split::SplitDetector;
use super::join::JoinHosts;
use super::options::ServeOptions;
use super::plan::preflight::Preflight;
use super::plan::{Planner, StartPlan};
use super::progress::Progress;
use super::run::background::detach_terminal;
use super::run::control::Control;
use super::run::founding;
use super::run::listeners::Listeners;
use super::run::registration::{self, register, registry_entry};
use super::run::server::RunningServer;
use super::supervisor::Supervisor;
use super::{formation_record, initial_settings, member_marker, removal};
use crate::ports::{self, Ports};
use crate::serve::recover;
use crate::settings::{KEYS, Layer, Settings, Timing};

/// Maximum number of generated names to try when concurrently starting nodes pick the same one.
const NAME_ATTEMPTS_MAX: usize = 20;

pub(super) async fn start(
    options: &ServeOptions,
    registry: &Registry,
    control: Control,
    supervisor: &Supervisor,
) -> Result<RunningServer, CommandError> {
    let started_at = Instant::now();
    if options.background {
        detach_terminal()?;
    }
    if let Some(start) = &options.etcd {
        Box::pin(apply_force(options, registry, start.forces_new_cluster)).await?;
    }
    let (plan, preflight, lock) = Box::pin(plan_and_lock(options, registry, OsDisk::new())).await?;
    let settings = &plan.settings;
    let location = &plan.location;
    let data = location.data.clone();
    bootstrap::check_finished(&data)?;
    configure_process(options, &plan)?;
    let mut ports = bind(&plan, &preflight, registry)?;
    let directory = prepare_directory(&data, options)?;
    let decision = decide(plan.facts(&directory, options.etcd.as_ref()));
    let decision = decision.map_err(|refusal| refusal.into_error(&data))?;

    let mut record = location.record.clone().unwrap_or_default();
    record.name.clone_from(&location.name);
    record.client_address = ports.client.bound.to_string();
    record.peer_address = ports.peer.bound.to_string();
    record.detached = options.background;
    plan.layer.save(&mut record);
    initial_settings::note(&mut record, &plan, &directory, options.recorded)?;
    let name_is_generated = options.sources.settings()?.name.is_none();
    let mut admission = Admission {
        options,
        settings,
        preflight: &preflight,
        ports: &mut ports,
        security: &plan.security,
        data: &data,
        name_is_generated,
        control: &control,
        supervisor,
    };
    let Admitted {
        identity,
        join,
        mut certificates,
        is_new,
    } = Box::pin(admission.run(decision, &mut record)).await?;
    if let Some(etcd) = &options.etcd {
        member_marker::write(&data)?;
        etcd.record_wal_dir(&data)?;
    }
    let initial_voters = admission.initial_voters()?;

    let settings = plan.settings;
    let security = plan.security;
    let mut member = Member {
        name: record.name.clone(),
        started_as: None,
        peer_address: ports.peer.advertised.clone(),
        client_address: ports.client.advertised.clone(),
        incarnation: identity.incarnation,
    };
    let threads = ThreadExecutors::start().map_err(resource_error)?;
    let predecessors = hstore_runtime::recovery::predecessors(&data)?.into_iter();
    let predecessors = predecessors.map(|(cluster, _node)| cluster).collect();
    let split = Arc::new(SplitDetector::new(Arc::clone(&control.gate), predecessors));
    let config = NodeConfig::new(
        data.clone(),
        member.name.clone(),
        member.peer_address.clone(),
        member.client_address.clone(),
    );
    let mut config = node_options(config, &settings, memory_bytes(options, &settings));
    config.replaced_clusters.extend(&split.predecessors);
    if record.forming {
        config.initial_voters = initial_voters.unwrap_or_default();
    }
    if record.skips_revisions {
        // Clients may have used a directory that was restored after this one.
        config.first_revision = restored_at(timestamp::now());
    }
    let node = start_node(options, &settings, config, &security, &threads)
        .await
        .map_err(|error| undo_rename(error, location, &record))?;
    // The node ignores it once it has voted, so it can stay in the file until the next write.
    record.skips_revisions = false;
    if record.forming {
        control.gate.set(Cause::Forming, true);
        node.pause_leases(true);
    } else {
        founding::resume_leases(&node, &data, &settings);
    }
    Box::pin(initial_settings::apply(&node, &mut record, &data)).await?;
    let monitor = Monitor::new(
        &node,
        &data,
        &record.name,
        options.etcd.as_ref(),
        &split,
        &control.exchange,
        control.shutdown.clone(),
    )?;
    // Starting completes a pending replacement, which changes the node ID.
    let identity = read_identity(&data)?.unwrap_or(identity);
    member.incarnation = identity.incarnation;
    certificates.bind_to(&identity)?;
    let effective = node.effective();
    logging::set_level(effective.log_level.as_deref());
    // A name in the cluster settings overrides the startup name.
    let member = member.with_name_override(Some(&effective.name));
    start_tracing(&settings, &identity, &member.name, &node);
    let context = ApiContext {
        node: node.clone(),
        limits: settings.limits_within(memory_bytes(options, &settings)),
        lifecycle: Arc::new(control),
        data_dir: data.display().to_string(),
        settings: start_settings(&plan.layer, options, &settings),
        allowed_hosts: settings.allowed_hosts.clone(),
        host_probe: HostProbe::new(
            Arc::clone(&options.disk),
            Arc::clone(&threads) as Arc<dyn hstore_node::Executors>,
            data.clone(),
            settings.connections_max,
        ),
    };
    // A new member of a forming cluster refuses clients, and is listed as waiting until then.
    if !record.forming || !is_new && join.is_none() {
        let entry = registry_entry(&member, &identity, &data, &settings, &security);
        let mut known = registration::recorded_peers(registry, &entry);
        known.extend(join.iter().flat_map(JoinHosts::clients).cloned());
        let mut details = registration::details(&node, &entry, &settings, known);
        details.is_joining = join.is_some();
        register(registry, &entry, details);
    }
    let mut listeners = Listeners::start(
        context,
        ports,
        &settings,
        &data,
        &record,
        &certificates,
        &split,
    )?;
    if let Some(monitor) = monitor {
        listeners.spawn(monitor.run(security.clone(), member.peer_address.clone()));
    }
    let archiver = tokio::spawn(hstore_backup::archive(node.clone(), data.clone()));
    Ok(RunningServer {
        settings,
        record,
        data,
        identity,
        member,
        name_is_generated,
        is_new,
        initial_voters,
        had_leader: false,
        node,
        join,
        security,
        listeners,
        archiver,
        threads,
        lock,
        started_at,
    })
}

/// Restores the previous name after the node has refused a new one.
fn undo_rename(error: CommandError, location: &NodeLocation, record: &StartRecord) -> CommandError {
    match &location.record {
        Some(previous)
            if previous.name != record.name && error.code == ErrorCode::InvalidConfig =>
        {
            let conflict = CommandError::new(ErrorCode::Conflict, error.message());
            previous.write(&location.data).err().unwrap_or(conflict)
        }
        _ => error,
    }
}

/// Returns the plan of a member with etcd's command line that has no cluster yet.
fn formation_plan(options: &ServeOptions) -> Result<Option<StartPlan>, CommandError> {
    if options.etcd.is_none() {
        return Ok(None);
    }
    let plan = StartPlan::for_etcd(&options.sources)?;
    let data = &plan.location.data;
    let forms = match decide(plan.facts(&Directory::read(data)?, options.etcd.as_ref())) {
        Err(refusal @ (Refusal::Mixed | Refusal::StrayMarker | Refusal::SeedsWithEtcdFlags)) => {
            return Err(refusal.into_error(data));
        }
        decision => matches!(decision, Ok(Decision::Form(_))),
    };
    Ok(forms.then_some(plan))
}

/// Handles `--force-new-cluster` for a member that has a cluster.
async fn apply_force(
    options: &ServeOptions,
    registry: &Registry,
    is_forced: bool,
) -> Result<(), CommandError> {
    if formation_plan(options)?.is_some() {
        return Ok(());
    }
    if is_forced {
        // A recovery cannot be undone, so the start that follows it must not fail.
        let (plan, preflight, _lock) =
            Box::pin(plan_and_lock(options, registry, OsDisk::new())).await?;
        bind(&plan, &preflight, registry)?;
    }
    let data = StartPlan::for_etcd(&options.sources)?.location.data;
    recover::force_new_cluster(&data, is_forced).await
}

fn bind(
    plan: &StartPlan,
    preflight: &Preflight,
    registry: &Registry,
) -> Result<Ports, CommandError> {
    let previous = plan.location.record.as_ref().and_then(|record| {
        Some((
            record.client_address.parse().ok()?,
            record.peer_address.parse().ok()?,
        ))
    });
    let local_nodes = other_local_nodes(registry, &plan.location.data);
    ports::bind(&plan.settings, &preflight.hosts, previous, &local_nodes)
}

/// Returns the other local nodes, running or stopped.
fn other_local_nodes(registry: &Registry, data: &Path) -> Vec<RunningNode> {
    let mut others = crate::reach::registry::registered_nodes(registry);
    others.retain(|node| !data_dir::same_dir(&node.data, data));
    others
}

/// Plans the start and locks the data directory. If a concurrently starting process took the
/// generated name, tries the next one.
async fn plan_and_lock(
    options: &ServeOptions,
    registry: &Registry,
    disk: OsDisk,
) -> Result<(StartPlan, Preflight, DirectoryLock), CommandError> {
    let cwd = data_dir::current_dir()?;
    let mut avoid = Vec::new();
    loop {
        let planner = Planner {
            mode: &options.mode,
            join: &options.join,
            sources: &options.sources,
            recorded: options.recorded,
            has_etcd_flags: options.etcd.is_some(),
            cwd: &cwd,
            registry,
            avoid: &avoid,
            may_prompt: !options.background && options.progress == Progress::Terminal,
            progress: options.progress,
        };
        let (plan, forms) = match formation_plan(options)? {
            Some(plan) => (plan, true),
            None => (planner.plan().await?, false),
        };
        let is_unchanged = || {
            if forms {
                formation_plan(options).is_ok_and(|plan| plan.is_some())
            } else {
                StartRecord::read(&plan.location.data).ok().flatten() == plan.location.record
            }
        };
        let preflight = Preflight::check(&plan)?;
        let is_explicit = plan.settings.name.is_some() || plan.settings.data.is_some();
        match disk.lock(&plan.location.data) {
            // Another process may have used the directory between planning and locking.
            Ok(lock) if is_unchanged() => {
                if options.progress == Progress::Terminal && matches!(options.mode, StartMode::Join { .. }) {
                    note_stopped_members(&cwd, registry, &plan.location.name);
                }
                return Ok((plan, preflight, lock));
            }
            Ok(_changed) if avoid.len() < NAME_ATTEMPTS_MAX => {}
            Err(LockError::DataInUse { .. })
                // If `start` chose a stopped node that turns out to be running, do not skip it: the
                // next attempt would bootstrap a new cluster.
                if !is_explicit
                    && (plan.location.record.is_none() || options.mode != StartMode::Start)
                    && avoid.len() < NAME_ATTEMPTS_MAX =>
            {
                avoid.push(plan.location.name);
            }
            Ok(_changed) => {
                return Err(command_error!(DataInUse, "the data directory {} keeps being modified",
                        plan.location.data.display()));
            }
            Err(error) => return Err(lock_error(&error, registry)),
        }
    }
}

/// Completes a reset, repairs the locked directory and classifies it.
fn prepare_directory(data: &Path, options: &ServeOptions) -> Result<Directory, CommandError> {
    let has_etcd_flags = options.etcd.is_some();
    if has_etcd_flags && member_marker::needs_reset(data) {
        member_marker::reset(data)?;
    }
    repair_mirrored_files(data)?;
    let directory = Directory::read(data)?;
    if let Directory::Member(own) | Directory::Restored(own) = &directory {
        if has_etcd_flags {
            member_marker::write(data)?;
        }
        removal::check(data, own)?;
    }
    Ok(directory)
}

fn repair_mirrored_files(data: &Path) -> Result<(), CommandError> {
    for file in [
        StartRecord::MIRRORED,
        hstore_runtime::recovery::PREDECESSORS,
        formation_record::FILE,
        super::security::certificates::TRUST_FILE,
    ] {
        let failed = |error| CommandError::from_io(data.join(file.name).display(), &error);
        file.repair(data).map_err(failed)?;
    }
    Ok(())
}

fn note_stopped_members(cwd: &Path, registry: &Registry, name: &str) {
    let mut stopped = data_dir::stopped_members(cwd, registry);
    stopped.retain(|other| other != name);
    if !stopped.is_empty() {
        output::eprint_line(format_args!(
            "note: {} is stopped; hstore-server restart {} brings it back",
            stopped.join(", "),
            stopped.join(" ")
        ));
    }
}

fn start_tracing(settings: &Settings, identity: &Identity, name: &str, node: &Node) {
    let Some(collector) = settings.otlp_endpoint.as_deref().and_then(otlp::endpoint) else {
        return;
    };
    let (tracer, spans) = otlp::Tracer::new(settings.trace_ratio);
    let exporter = otlp::Exporter::new(&collector, name, &identity.cluster_name, identity.node.0);
    // `otlp::flush` stops this task.
    tokio::spawn(exporter.run(spans));
    tracer.install();
    if let Some(remote_traces) = node.take_remote_traces() {
        tokio::spawn(otlp::export_remote_traces(remote_traces));
    }
}

fn configure_process(options: &ServeOptions, plan: &StartPlan) -> Result<(), CommandError> {
    let settings = &plan.settings;
    let data = &plan.location.data;
    let file = if options.background || options.shell {
        let path = data.join(logging::FILE);
        let file = logging::LogFile::open(data, options.background).io_context(path.display())?;
        Some(file)
    } else {
        None
    };
    let is_log_hidden = file.is_some();
    settings.start_log(file);
    if let Some(kept) = plan.layer.describe_kept().filter(|_| !options.recorded) {
        tracing::info!("{kept}");
        if is_log_hidden {
            options.progress.report(&kept);
        }
    }
    if hstore_runtime::owner::is_foreign(data) {
        tracing::warn!(
            data = %data.display(),
            "running as root in another user's directory; run chown -R before that user starts the node"
        );
    }
    abort_on_panic();
    super::security::start_reloading(settings, &plan.security);
    tokio::spawn(hstore_api::budget_descriptors(settings.connections_max));
    crate::arenas::share_if_small(memory_bytes(options, settings));
    Ok(())
}

fn start_settings(layer: &Layer, options: &ServeOptions, settings: &Settings) -> StartSettings {
    let keys = KEYS.iter().map(|key| key.name);
    let values = layer.iter().map(|(key, entry)| StartSetting {
        key: key.name,
        value: entry.value.clone(),
        origin: entry.origin.to_string(),
    });
    StartSettings::new(
        keys.collect(),
        values.collect(),
        memory_bytes(options, settings),
    )
    .with_descriptions(KEYS.iter().map(|key| (key.name, key.help)).collect())
}

/// Returns the configured memory limit, falling back to the system's.
fn memory_bytes(options: &ServeOptions, settings: &Settings) -> Option<u64> {
    settings.memory_bytes.or(options.sources.memory_bytes)
}

async fn start_node(
    options: &ServeOptions,
    settings: &Settings,
    config: NodeConfig,
    security: &Security,
    threads: &Arc<ThreadExecutors>,
) -> Result<Node, CommandError> {
    let data = &config.data_dir.clone();
    let disk = Arc::new(MeteredDisk(Arc::clone(&options.disk)));
    let dialer = options.peer_dialer.clone();
    let transport = dialer.map_or_else(peer::PeerTransport::default, peer::PeerTransport::through);
    let transport = transport.with_security(security.clone());
    let env = node_env(data, disk, transport.clone(), Arc::clone(threads))?;
    let node = Node::start(config, env, Some(Box::new(repair_config))).await;
    let node = node.map_err(|error| start_error(&error, data))?;
    tokio::spawn(peer::prepare_failover(
        node.clone(),
        transport,
        data.clone(),
    ));
    if settings.timing == Timing::Adaptive {
        tokio::spawn(hstore_runtime::adapt_failover(node.clone()));
    }
    Ok(node)
}

fn node_options(config: NodeConfig, settings: &Settings, memory_bytes: Option<u64>) -> NodeConfig {
    let mut config = config.for_server(memory_bytes);
    config.urls = settings.urls.advertised.clone();
    config.is_replica = settings.is_replica;
    config.serves_as_learner = settings.serves_as_learner;
    config.heartbeat = settings.heartbeat;
    config.set_election_timeout(settings.election);
    config.cache_bytes = settings.cache_bytes;
    config.snapshot_log_bytes_min = settings.snapshot_log_bytes;
    config.quota_bytes = settings.quota_bytes;
    config.keep_history = settings.keep_history;
    config.has_default_retention = settings.has_default_retention;
    config.watch_progress_interval = settings.watch_progress_interval;
    config.is_tracing = settings.otlp_endpoint.is_some();
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::flags;

    /// An option that only the server's defaults set would be missing from every simulation.
    #[test]
    fn default_settings_give_the_options_from_which_the_simulator_starts() {
        let [name, peers, clients] = ["n1", "h:2380", "h:2379"].map(str::to_owned);
        let config = NodeConfig::new("data".into(), name, peers, clients);
        let settings = flags(&[]).settings().unwrap();
        let actual = node_options(config.clone(), &settings, None);
        let expected = config.for_server(None);
        assert_eq!(format!("{actual:#?}"), format!("{expected:#?}"));
    }
}
