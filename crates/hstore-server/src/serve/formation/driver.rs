//! Takes the steps of the election, and serves the ports meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hstore_api::{FutureRefusals, Lifecycle, WaitingApi};
use hstore_core::error::ErrorCode;
use hstore_core::peer_url::host_port;
use hstore_proto::hstore::v1::ProbeResponse;
use hstore_runtime::StartRecord;
use hstore_term::{CommandError, command_error};
use hstore_tls::Security;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::election::{self, Step};
use super::etcd_data::removed_member;
use super::etcd_peers::{EtcdPeers, Hash};
use super::member::Member;
use super::probes::{self, Exchange, Probes};
use super::recent_writes::Confirmation;
use super::report::{self, Obstacle};
use super::state::{Peer, Source, State};
use crate::ports::{Ports, Purpose};
use crate::reach::discover::ClusterView;
use crate::serve::directory::Directory;
use crate::serve::join::enroll::describe_peer;
use crate::serve::options::{EtcdStart, ServeOptions};
use crate::serve::recover;
use crate::serve::supervisor::{Supervisor, log_peer_connection};
use crate::serve::waiting::WaitingListeners;
use crate::serve::waiting::rounds::Rounds;
use crate::settings::Settings;

/// How long a member listens for members that list it before it helps to found a cluster. They need
/// not be in its own list, and may run etcd, which dials its peers ten times a second.
const LISTEN_TIME: Duration = probes::INTERVAL.saturating_add(Duration::from_millis(250));

/// How long a member looks for a running cluster before it verifies etcd's data.
const FIRST_ROUND_MAX: Duration = Duration::from_millis(200);

/// An obstacle that lasts for a shorter time is not reported, because members restart.
const OBSTACLE_TIME: Duration = Duration::from_secs(3);

/// The recent writes of the voters that run etcd, or else their hashes.
type Evidence = (Option<Confirmation>, BTreeMap<u64, Hash>);

/// The parts of a starting process that a formation uses.
pub(in crate::serve) struct StartingNode<'a> {
    pub(in crate::serve) options: &'a ServeOptions,
    pub(in crate::serve) settings: &'a Settings,
    pub(in crate::serve) ports: &'a mut Ports,
    pub(in crate::serve) security: &'a Security,
    pub(in crate::serve) data: &'a Path,
    pub(in crate::serve) supervisor: &'a Supervisor,
    pub(in crate::serve) exchange: &'a Arc<Exchange>,
    /// Passes the probes that the listeners receive to `exchange`.
    pub(in crate::serve) lifecycle: Arc<dyn Lifecycle>,
}

/// A start with etcd's command line, in a locked directory that has no cluster yet.
pub(in crate::serve) struct Formation<'a> {
    node: &'a StartingNode<'a>,
    start: &'a EtcdStart,
    member: Member,
    probes: Probes,
    etcd_peers: EtcdPeers,
    api: WaitingApi,
    listeners: WaitingListeners,
    serves_clients: bool,
    refusals: FutureRefusals,
    /// The addresses at which hstore has responded more recently than etcd.
    replaced: BTreeSet<String>,
    /// Whether this member was found to differ from a majority of etcd's voters.
    has_diverged: bool,
    /// The current obstacle, and when it appeared.
    obstacle: (Obstacle, Instant),
}

impl Formation<'_> {
    /// Waits without a time limit. Returns the cluster to join, or `None` once this member has
    /// written the first node of a new one.
    pub(in crate::serve) async fn run(
        node: &mut StartingNode<'_>,
        directory: &Directory,
        record: &mut StartRecord,
    ) -> Result<Option<ClusterView>, CommandError> {
        let start = node
            .options
            .etcd
            .as_ref()
            .expect("only etcd's command line forms a cluster");
        recover::record_forced(node.data, start.forces_new_cluster)?;
        let mut member =
            block_in_place(|| Member::open(node.data, directory, &record.name, start))?;
        if let Some(address) = member.etcd_address() {
            node.ports.peer.advertised = address;
        }
        let exchange = node.exchange;
        let address = &node.ports.peer.advertised;
        member.state.joining_address = start.is_joining.then(|| host_port(address).to_owned());
        exchange.publish(&member.state);
        let identity = watch::Sender::new(ProbeResponse {
            incarnation: member.state.own.id,
            name: record.name.clone(),
            peer_address: address.clone(),
            client_address: node.ports.client.advertised.clone(),
            ..ProbeResponse::default()
        });
        let api = WaitingApi::new(node.security.clone(), identity.subscribe())
            .with_lifecycle(Arc::clone(&node.lifecycle));
        let etcd = member.etcd.as_ref().filter(|_| member.state.is_takeover());
        let mut this = Formation {
            node,
            start,
            probes: Probes::new(Arc::clone(exchange), node.security.clone(), address),
            etcd_peers: etcd
                .map(|it| EtcdPeers::new(&it.summary, node.security))
                .unwrap_or_default(),
            // A client that cannot be served yet uses another member while its connection is pending.
            listeners: WaitingListeners::start(
                &api,
                node.ports,
                node.settings,
                node.data,
                |purpose| !matches!(purpose, Purpose::Client { .. } | Purpose::MixedClient),
            )?,
            member,
            api,
            serves_clients: false,
            refusals: FutureRefusals::default(),
            replaced: BTreeSet::new(),
            has_diverged: false,
            obstacle: (Obstacle::default(), Instant::now()),
        };
        let found = this.elect().await?;
        block_in_place(|| match &found {
            Some((peer, _view)) => this.member.prepare_join(&peer.state, this.has_diverged),
            None => this.member.found(
                node.settings.cluster.clone().or(start.token.clone()),
                node.ports,
            ),
        })?;
        this.listeners.release().await;
        // Clients would not retry the errors of a learner, which a joining node is at first.
        record.forming = found.is_some() || this.member.record.majority > 1;
        Ok(found.map(|(_peer, view)| view))
    }

    /// Returns the cluster to join, or `None` once this member is elected.
    async fn elect(&mut self) -> Result<Option<(Peer, ClusterView)>, CommandError> {
        let mut rounds = Rounds::new(self.node.options.progress);
        let exchange = self.node.exchange;
        let is_takeover = self.member.state.is_takeover();
        let is_forced = self.start.forces_new_cluster && self.member.state.source != Source::Empty;
        if is_forced && !self.member.state.is_elected() {
            block_in_place(|| self.member.verify(self.start))?;
            self.member.vote(self.member.state.own.clone())?;
        }
        let must_listen = !self.start.members.is_empty() && !is_takeover;
        let mut voted_at = Instant::now();
        loop {
            let peers = self.peers();
            self.member.observe(&peers);
            exchange.publish(&self.member.state);
            let has_looked = (self.probes.has_tried_all() || rounds.elapsed() > FIRST_ROUND_MAX)
                && (!must_listen || rounds.elapsed() > LISTEN_TIME);
            let etcd = exchange.running_etcd().filter(|_| !is_takeover);
            let mut reason = None;
            match election::next_step(&self.member.state, &peers) {
                Step::Found => {
                    self.report(&peers, None);
                    return Ok(None);
                }
                Step::Refuse => return Err(removed_member()),
                Step::Join(members) => {
                    for peer in members {
                        match self.describe(peer, &self.member.state).await {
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
                _ if !self.member.state.is_ready => self.verify(&peers).await?,
                Step::Fence => block_in_place(|| self.member.fence())?,
                Step::Vote(_) if etcd.is_some() => reason = etcd.as_deref().map(beside_etcd),
                Step::Wait(_) if etcd.is_some() && peers.is_empty() => {
                    reason = etcd.as_deref().map(beside_etcd);
                }
                Step::Vote(candidate) => {
                    block_in_place(|| self.member.vote(candidate))?;
                    voted_at = Instant::now();
                }
                Step::Wait(_) if self.founder_has_aborted(voted_at) => {
                    block_in_place(|| self.member.withdraw())?;
                }
                Step::Withdraw => block_in_place(|| self.member.withdraw())?,
                Step::Wait(cause) => reason = Some(explain(cause, &self.probes, is_takeover)),
            }
            if reason.is_some() {
                self.report(&peers, reason.clone());
                let own = &self.member.state;
                if rounds.is_slow() || is_takeover && own.is_ready && !own.etcd.is_fenced() {
                    self.serve_clients().await?;
                }
            }
            let reason = reason.filter(|_| {
                !is_takeover || self.obstacle.1.elapsed() > grace(&self.member.state, &peers)
            });
            if reason.is_some() && self.member.state.reaches_majority {
                self.compare(&BTreeMap::new()).await;
            }
            rounds.next(reason, probes::ELECTION_INTERVAL).await;
        }
    }

    /// Returns whether the candidate of this member's vote runs etcd again, and so cannot be elected.
    fn founder_has_aborted(&self, voted_at: Instant) -> bool {
        let record = &self.member.record;
        let founder = record
            .listed
            .iter()
            .find(|it| Some(&*it.name) == record.supported_founder());
        founder.is_some_and(|it| self.etcd_peers.up_at(&it.address) > Some(voted_at))
    }

    /// Verifies etcd's files, and compares them with the voters that still run etcd.
    async fn verify(&mut self, peers: &[Peer]) -> Result<(), CommandError> {
        self.report(peers, None);
        let evidence = self.request_evidence(peers);
        block_in_place(|| self.member.verify(self.start))?;
        // On a slow link, the other members may have responded only meanwhile.
        let peers = self.peers();
        if let Some(evidence) = evidence.or_else(|| self.request_evidence(&peers)) {
            let (confirmation, hashes) = evidence.await.unwrap_or_default();
            let Member { etcd, state, .. } = &mut self.member;
            let checksums = etcd.as_ref().and_then(|it| it.checksums.as_ref());
            if !confirmation
                .zip(checksums)
                .is_some_and(|(it, own)| it.confirms(own, &mut state.etcd))
            {
                self.compare(&hashes).await;
            }
        }
        Ok(())
    }

    fn peers(&mut self) -> Vec<Peer> {
        let mut peers = self.probes.peers(&self.member.record.listed);
        peers.retain(|peer| !self.member.state.ignores(peer));
        peers
    }

    /// A hash blocks etcd's writes, so nothing is requested until etcd has lost its quorum.
    fn request_evidence(&self, peers: &[Peer]) -> Option<AbortOnDropHandle<Evidence>> {
        let own = &self.member.state;
        let states = peers.iter().map(|it| &it.state).chain([own]);
        let replaced = states.filter(|it| own.etcd.voters.contains(&it.etcd.member));
        let is_stopped = own.listed_voters.saturating_sub(replaced.count()) < own.majority();
        let etcd = self.member.etcd.as_ref().filter(|_| is_stopped)?;
        let confirmation = Confirmation::collect(own, peers, etcd, self.node.security);
        let hashes = self.etcd_peers.current_hashes();
        Some(AbortOnDropHandle::new(tokio::spawn(async {
            match futures::future::OptionFuture::from(confirmation)
                .await
                .flatten()
            {
                None => (None, hashes.await),
                confirmation => (confirmation, BTreeMap::new()),
            }
        })))
    }

    async fn compare(&mut self, known: &BTreeMap<u64, Hash>) {
        let Member { etcd, state, .. } = &mut self.member;
        if let Some(own) = etcd.as_ref().and_then(|it| it.checksums.as_ref())
            && !state.etcd.is_fenced()
        {
            self.etcd_peers.compare(own, known, &mut state.etcd).await;
        }
    }

    fn report(&mut self, peers: &[Peer], reason: Option<String>) {
        let own = &self.member.state;
        let listed = &self.member.record.listed;
        if !own.is_takeover() {
            return;
        }
        self.has_diverged |= own.etcd.data.diverged.contains(&own.etcd.member);
        let connection = self.connection_failure(peers).filter(|_| own.is_ready);
        let obstacle = Obstacle { reason, connection };
        if !obstacle.is_like(&self.obstacle.0) {
            self.obstacle = (obstacle, Instant::now());
        }
        let has_lasted = self.obstacle.1.elapsed() >= OBSTACLE_TIME;
        let obstacle = if has_lasted {
            self.obstacle.0.clone()
        } else {
            Obstacle::default()
        };
        let runs_etcd = |url: &str| self.etcd_peers.up_at(url).is_some();
        self.replaced.retain(|url| !runs_etcd(url));
        self.replaced
            .extend(peers.iter().map(|it| it.address.clone()));
        let mut takeover = report::waiting(own, peers, listed, &self.replaced, runs_etcd, obstacle);
        report::add_refusals(&mut takeover, self.refusals.problem());
        self.node.exchange.report(Some(takeover));
    }

    /// Describes a link to another voter that does not work in both directions.
    fn connection_failure(&self, peers: &[Peer]) -> Option<String> {
        let voters = || self.member.record.listed.iter().filter(|it| !it.is_learner);
        let is_dialed_by_etcd = self.node.exchange.running_etcd().is_some();
        voters().find_map(|other| {
            let name = &other.name;
            let address = &other.address;
            let is_dialed = match peers.iter().find(|peer| peer.address == *address) {
                Some(peer) => {
                    peer.lists_this_node
                        || peer.state.has_compared(&self.member.state)
                        || peer.state.cluster.is_some()
                }
                None if self.etcd_peers.up_at(address).is_some() => is_dialed_by_etcd,
                None => {
                    return Some(format!(
                        "this member cannot connect to {name}: {}",
                        self.probes.error(address)?
                    ));
                }
            };
            let own = &self.node.ports.peer.advertised;
            (!is_dialed).then(|| format!("{name} cannot connect to this member's peer URL, {own}"))
        })
    }

    /// Describes the cluster that `peer` reported, if this member may join it.
    async fn describe(&self, peer: &Peer, own: &State) -> Result<ClusterView, CommandError> {
        let view = describe_peer(self.node.security, &peer.address).await?;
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
        // A member is replaced by name, so this node would join beside one that can never return.
        let address = host_port(&self.node.ports.peer.advertised);
        let holder = view
            .members()
            .find(|it| host_port(&it.peer_address) == address);
        if let Some(other) =
            holder.filter(|it| it.name != own.own.name && it.started_as != own.own.name)
        {
            return Err(command_error!(
                PeerAddressTaken,
                "member {} has this node's peer URL. Remove it first, or start with its --name",
                other.name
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

    /// Serves all ports from now on, and forwards to etcd during a takeover.
    async fn serve_clients(&mut self) -> Result<(), CommandError> {
        if std::mem::replace(&mut self.serves_clients, true) {
            return Ok(());
        }
        self.listeners.release().await;
        let node = self.node;
        let mut api = self.api.clone();
        let memory_bytes = node
            .settings
            .memory_bytes
            .or(node.options.sources.memory_bytes);
        if let Some(forwarder) =
            self.member
                .forwarder(node.security, memory_bytes, self.refusals.clone())
        {
            api = api.with_forwarder(forwarder, node.settings.connections_max);
            log_peer_connection();
            tracing::info!("ready to serve client requests, by forwarding them to etcd");
            node.supervisor.forwarding().await;
        }
        self.listeners =
            WaitingListeners::start(&api, node.ports, node.settings, node.data, |_| true)?;
        Ok(())
    }
}

/// Returns how long a takeover waits before it reports that, and asks for hashes. Once etcd has
/// confirmed a member, the others usually only have to learn of it.
fn grace(own: &State, peers: &[Peer]) -> Duration {
    let logs = || peers.iter().map(|it| &it.state.etcd).chain([&own.etcd]);
    let agree = logs()
        .flat_map(|it| it.verdicts.values())
        .all(|is_same| *is_same);
    if agree && logs().any(|it| !it.etcd_revisions.is_empty()) {
        OBSTACLE_TIME
    } else {
        probes::INTERVAL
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
