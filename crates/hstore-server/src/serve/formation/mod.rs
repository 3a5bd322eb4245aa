//! Forms one cluster from the members of etcd's command line, whether their directories are empty,
//! restored or etcd's own (ADR 0027).
//!
//! - `election` chooses the founder from the states that `probes` exchanges.
//! - `member` carries out its steps in the data directory.
//! - `monitor` continues the exchange once the node runs.
//!
//! Invariants:
//! - No data is changed before the settings and certificates are checked and the ports are bound.
//! - The cluster serves no client until a majority of the listed voters has joined it.

mod election;
mod etcd_data;
mod member;
pub(super) mod monitor;
mod probes;
pub(super) mod record;
mod state;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_api::WaitingApi;
use hstore_core::error::ErrorCode;
use hstore_etcd_snapshot::is_etcd_directory;
use hstore_node::Stage;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_runtime::data_dir::{has_member_files, read_identity};
use hstore_runtime::{StartRecord, recovery};
use hstore_term::{CommandError, command_error};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use self::election::Step;
pub(crate) use self::etcd_data::EtcdData;
use self::member::Member;
pub(crate) use self::probes::Exchange;
use self::probes::Probes;
use self::record::Record;
pub(crate) use self::state::Listed;
use self::state::{Peer, Source, State};
use super::ServeOptions;
use super::admission::enroll::describe_peer;
use super::admission::waiting::WaitingListeners;
use super::plan::StartPlan;
use super::run::control::ShutdownHandle;
use super::run::supervisor::Supervisor;
use crate::discover::ClusterView;
use crate::ports::{Ports, Purpose};

/// How long a member listens for members that list it before it helps to found a cluster. They need
/// not be in its own list, and may run etcd, which dials its peers ten times a second.
const LISTEN_TIME: Duration = probes::INTERVAL.saturating_add(Duration::from_millis(250));

/// How long a member looks for a running cluster before it verifies etcd's data.
const FIRST_ROUND_MAX: Duration = Duration::from_millis(200);

/// Members that start together agree within this time, so nothing is reported before it.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The parts of etcd's command line that apply only until the member has a cluster.
#[derive(Clone, Debug)]
pub(crate) struct EtcdStart {
    /// All of `--initial-cluster`, or none without that flag.
    pub(crate) members: Vec<Listed>,
    /// The name of a new cluster with several members.
    pub(crate) token: Option<String>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub(crate) is_joining: bool,
    pub(crate) forces_new_cluster: bool,
    pub(crate) wal_dir: Option<PathBuf>,
}

/// Returns whether the member in `data` has yet to found or join a cluster.
pub(super) fn is_pending(data: &Path) -> Result<bool, CommandError> {
    let record = Record::read(data)?;
    if record.as_ref().is_some_and(|it| it.moving_to.is_some()) {
        return Ok(true);
    }
    if !has_node(data)? {
        // A node that has lost its identity must be reported as damaged.
        return Ok(!has_member_files(data) || data.join(etcd_data::STAGING).exists());
    }
    if record.is_some() && is_etcd_directory(data) {
        return Err(etcd_data::mixed_directory(data));
    }
    let has_run = StartRecord::read(data)?.is_none_or(|start| !start.client_address.is_empty());
    let is_restored = !has_run && recovery::predecessors(data)?.is_empty();
    Ok(is_restored && !record.is_some_and(|record| record.is_elected()))
}

/// Returns whether the member in `data` has stopped to join another cluster.
pub(crate) fn is_leaving(data: &Path) -> bool {
    Record::read(data).is_ok_and(|record| record.is_some_and(|it| it.moving_to.is_some()))
}

/// Returns the number of voters that the cluster needs before it first serves clients.
pub(super) fn initial_majority(data: &Path) -> Result<Option<usize>, CommandError> {
    Ok(Record::read(data)?.map(|record| record.majority))
}

/// Returns whether `data` holds the state of a member, so that the `--initial` flags may be stale.
pub(crate) fn has_state(data: &Path) -> bool {
    // The start reports an unreadable directory.
    EtcdData::exists_in(data) || has_node(data).unwrap_or(false)
}

fn has_node(data: &Path) -> Result<bool, CommandError> {
    Ok(read_identity(data)?.is_some_and(|identity| identity.stage != Stage::Drawn))
}

/// A start with etcd's command line in a locked directory that [`is_pending`].
pub(super) struct Formation<'a> {
    pub(super) options: &'a ServeOptions,
    pub(super) start: &'a EtcdStart,
    pub(super) plan: &'a mut StartPlan,
    pub(super) ports: &'a mut Ports,
    pub(super) control: &'a ShutdownHandle,
    pub(super) supervisor: &'a Supervisor,
}

impl Formation<'_> {
    /// Waits without a time limit, and updates the plan to start the founder or to join it.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let location = &self.plan.location;
        let mut member =
            block_in_place(|| Member::open(&location.data, &location.name, self.start))?;
        if let Some(address) = member.etcd_address() {
            self.ports.peer.advertised = address;
        }
        let (exchange, security) = (&self.control.exchange, self.plan.security.clone());
        exchange.publish(&member.state);
        let address = self.ports.peer.advertised.clone();
        let identity = watch::Sender::new(ProbeResponse {
            incarnation: member.state.own.id,
            name: location.name.clone(),
            peer_address: address.clone(),
            client_address: self.ports.client.advertised.clone(),
            ..ProbeResponse::default()
        });
        let api = WaitingApi::new(security.clone(), identity.subscribe())
            .with_lifecycle(Arc::new(self.control.clone()));
        let mut probes = Probes::new(Arc::clone(exchange), security, &address);
        // A client that cannot be served yet uses another member while its connection is pending.
        let mut listeners = self.serve(&api, |purpose| {
            !matches!(purpose, Purpose::Client { .. } | Purpose::MixedClient)
        })?;
        let found = self
            .elect(&mut member, &mut probes, &api, &mut listeners)
            .await?;
        let record = block_in_place(|| match &found {
            Some((peer, _view)) => member.prepare_join(&peer.state),
            None => member.found(
                self.plan
                    .settings
                    .cluster
                    .clone()
                    .or(self.start.token.clone()),
            ),
        })?;
        listeners.release().await;
        self.plan.location.record = Some(record);
        self.plan.join = found.map(|(_peer, view)| view);
        Ok(())
    }

    /// Returns the cluster to join, or `None` once this member is elected.
    async fn elect(
        &self,
        member: &mut Member,
        probes: &mut Probes,
        api: &WaitingApi,
        listeners: &mut WaitingListeners,
    ) -> Result<Option<(Peer, ClusterView)>, CommandError> {
        let (started_at, mut reported, mut serves_clients) = (Instant::now(), String::new(), false);
        let is_takeover = matches!(member.state.source, Source::Etcd { .. });
        let is_forced = self.start.forces_new_cluster && member.state.source != Source::Empty;
        if is_forced && !member.state.is_elected() {
            block_in_place(|| member.verify(self.start))?;
            member.vote(member.state.own.clone())?;
        }
        let must_listen = !self.start.members.is_empty() && !is_takeover;
        loop {
            let peers = probes.peers(&member.record.listed);
            member.state.reaches_majority = election::reaches_majority(&member.state, &peers);
            self.control.exchange.publish(&member.state);
            let elapsed = started_at.elapsed();
            let has_looked = (probes.has_tried_all() || elapsed > FIRST_ROUND_MAX)
                && (!must_listen || elapsed > LISTEN_TIME);
            let etcd = self
                .control
                .exchange
                .running_etcd()
                .filter(|_| !is_takeover);
            let mut reason = None;
            match election::next_step(&member.state, &peers) {
                Step::Found => return Ok(None),
                Step::Join(members) => {
                    for peer in members {
                        match self.describe(peer, &member.state).await {
                            Ok(view) => return Ok(Some((peer.clone(), view))),
                            Err(error) => reason = Some(format!("cannot join yet: {error}")),
                        }
                    }
                    // Each attempt opens new connections, but a takeover pauses writes.
                    if !is_takeover {
                        sleep(probes::INTERVAL).await;
                    }
                }
                _ if !has_looked => {}
                _ if !member.state.is_ready => block_in_place(|| member.verify(self.start))?,
                Step::Fence => block_in_place(|| member.fence())?,
                Step::Vote(_) if etcd.is_some() => reason = etcd.as_deref().map(beside_etcd),
                Step::Wait(_) if etcd.is_some() && peers.is_empty() => {
                    reason = etcd.as_deref().map(beside_etcd);
                }
                Step::Vote(candidate) => block_in_place(|| member.vote(candidate))?,
                Step::Withdraw => block_in_place(|| member.withdraw())?,
                Step::Wait(cause) => reason = Some(explain(cause, probes, is_takeover)),
            }
            let is_slow = elapsed >= QUIET_TIME;
            let forwards = is_takeover && member.state.is_ready && member.state.etcd.last.is_none();
            if reason.is_some()
                && (is_slow || forwards)
                && !std::mem::replace(&mut serves_clients, true)
            {
                listeners.release().await;
                *listeners = self.serve_clients(member, api.clone()).await?;
            }
            if let Some(reason) = reason.filter(|reason| is_slow && *reason != reported) {
                tracing::warn!(reason, "waiting for the cluster");
                self.options.progress.waiting(&reason);
                reported = reason;
            }
            sleep(probes::ELECTION_INTERVAL).await;
        }
    }

    /// Describes the cluster that `peer` reported, if this member may join it.
    async fn describe(&self, peer: &Peer, own: &State) -> Result<ClusterView, CommandError> {
        let view = describe_peer(&self.plan.security, &peer.address).await?;
        // Unlike a late member of the same restore, this one is meant to undo the writes since then.
        if matches!(own.source, Source::Snapshot { .. })
            && view.members().any(|member| member.name == own.own.name)
        {
            return Err(command_error!(
                ClusterMismatch,
                "this member was restored, but its former cluster still runs at {}. To go back to \
                 the snapshot, stop that cluster's members and restore or empty their directories. \
                 To rejoin it, empty this member's",
                peer.address
            ));
        }
        let is_same = peer
            .state
            .cluster
            .as_ref()
            .is_some_and(|it| it.id == view.description.cluster_id);
        let changed = || {
            CommandError::new(
                ErrorCode::ClusterMismatch,
                format!("{} has left its cluster", peer.address),
            )
        };
        is_same.then_some(view).ok_or_else(changed)
    }

    /// Serves all ports, and forwards to etcd during a takeover.
    async fn serve_clients(
        &self,
        member: &Member,
        mut api: WaitingApi,
    ) -> Result<WaitingListeners, CommandError> {
        let settings = &self.plan.settings;
        let memory_bytes = settings.memory_bytes.or(self.options.sources.memory_bytes);
        if let Some(forwarder) = member.forwarder(&self.plan.security, memory_bytes) {
            api = api.with_forwarder(forwarder, settings.connections_max);
            tracing::info!("ready to serve client requests, by forwarding them to etcd");
            self.supervisor.forwarding().await;
        }
        self.serve(&api, |_| true)
    }

    fn serve(
        &self,
        api: &WaitingApi,
        is_wanted: fn(&Purpose) -> bool,
    ) -> Result<WaitingListeners, CommandError> {
        WaitingListeners::start(api, self.ports, &self.plan.settings, is_wanted)
    }
}

fn beside_etcd(peer_urls: &str) -> String {
    format!(
        "etcd at {peer_urls} lists this node as its member, but this directory does not have its \
         log. To take over, use etcd's --data-dir; to start a new cluster, stop that etcd"
    )
}

/// Adds the first failure of a probe that the operator may have to fix.
fn explain(reason: String, probes: &Probes, is_takeover: bool) -> String {
    let is_rejection =
        |error: &CommandError| matches!(error.code, ErrorCode::AuthFailed | ErrorCode::TlsFailed);
    // Probes of a member that still runs etcd are expected to fail.
    match probes
        .errors()
        .find(is_rejection)
        .or(probes.errors().find(|_| !is_takeover))
    {
        Some(error) => format!("{reason}; {error}"),
        None => reason,
    }
}
