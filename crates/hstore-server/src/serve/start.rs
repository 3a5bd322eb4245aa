//! Starts a node and its listeners, once either path of `entry` has given it an identity.

use std::sync::Arc;

use hstore_api::{ApiContext, HostProbe, StartSetting, StartSettings};
use hstore_backup::restore::timestamp;
use hstore_client::local::Registry;
use hstore_core::error::ErrorCode;
use hstore_core::membership::Member;
use hstore_core::revision_gaps::restored_at;
use hstore_node::{Identity, Node, NodeConfig};
use hstore_runtime::data_dir::{NodeLocation, read_identity};
use hstore_runtime::dynamic_settings::repair_config;
use hstore_runtime::telemetry::metrics::MeteredDisk;
use hstore_runtime::telemetry::{logging, otlp};
use hstore_runtime::{StartRecord, ThreadExecutors, node_env, peer};
use hstore_term::CommandError;
use hstore_tls::Security;
use tokio::time::Instant;

use super::admission::Admitted;
use super::entry::{Entered, Entry};
use super::errors::{resource_error, start_error};
use super::formation::monitor::Monitor;
use super::gate::Cause;
use super::gate::split::SplitDetector;
use super::initial_settings;
use super::join::JoinHosts;
use super::options::ServeOptions;
use super::run::background::detach_terminal;
use super::run::control::Control;
use super::run::founding;
use super::run::listeners::Listeners;
use super::run::registration::{self, register, registry_entry};
use super::run::server::RunningServer;
use super::supervisor::Supervisor;
use crate::settings::{KEYS, Layer, Settings, Timing};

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
    let entry = Entry {
        options,
        registry,
        control: &control,
        supervisor,
    };
    let entered = match &options.etcd {
        None => Box::pin(entry.native()).await?,
        Some(etcd) => Box::pin(entry.etcd(etcd)).await?,
    };
    let Entered {
        plan,
        lock,
        ports,
        mut record,
        admitted,
        name_is_generated,
        initial_voters,
    } = entered;
    let Admitted {
        identity,
        join,
        mut certificates,
        is_new,
    } = admitted;
    let location = &plan.location;
    let data = location.data.clone();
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
    let mut config = node_options(config, &settings, options.memory_bytes(&settings));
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
        limits: settings.limits_within(options.memory_bytes(&settings)),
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
            previous
                .write(&location.data)
                .map_or_else(Into::into, |()| conflict)
        }
        _ => error,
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

fn start_settings(layer: &Layer, options: &ServeOptions, settings: &Settings) -> StartSettings {
    let keys = KEYS.iter().map(|key| (key.name, key.help));
    let values = layer.iter().map(|(key, entry)| StartSetting {
        key: key.name,
        value: entry.value.clone(),
        origin: entry.origin.to_string(),
    });
    StartSettings::new(
        keys.collect(),
        values.collect(),
        options.memory_bytes(settings),
    )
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
