//! Continues the exchange of states on a running node, so that late members find its cluster, and
//! so that it notices when another cluster lists it.
//!
//! Members without data may found a cluster before a restored member starts, and kubeadm's first
//! member founds one whenever its directory is empty. Such a cluster is dissolved if it is unused.
//!
//! Invariant: a cluster is dissolved only if it is still unused after its log has come to refuse
//! writes, so no acknowledged write is lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::AuthRevision;
use hstore_core::peer_url::{host_port, uses_tls, with_scheme};
use hstore_node::{LeaderState, Node, NodeError};
use hstore_runtime::random::random_nonzero;
use hstore_runtime::recovery;
use hstore_term::CommandError;
use hstore_tls::{Port, Security};
use tokio::time::{Instant, sleep};

use super::election;
use super::probes::{ELECTION_INTERVAL, INTERVAL, PROBE_TIMEOUT, Probes};
use super::record::Record;
use super::state::{Candidate, Cluster, Listed, Peer, Source, State};
use crate::serve::run::control::{ShutdownHandle, ShutdownMode};
use crate::serve::run::gate::{Cause, Gate};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Monitor {
    node: Node,
    data: PathBuf,
    name: String,
    record: Record,
    /// The clusters from which this one was recovered. Their members still list this node.
    predecessors: Vec<u64>,
    /// Whether the process has etcd's command line, which it needs to join another cluster.
    may_leave: bool,
    /// When the members that list this node have had the time to find it.
    settled_at: Instant,
    gate: Arc<Gate>,
    control: ShutdownHandle,
}

impl Monitor {
    /// Publishes the node's cluster. Returns `None` if it has never had etcd's command line.
    pub(crate) fn new(
        node: &Node,
        data: &Path,
        name: &str,
        has_etcd_flags: bool,
        gate: &Arc<Gate>,
        control: ShutdownHandle,
    ) -> Result<Option<Monitor>, CommandError> {
        let Some(record) = Record::read(data)?.or(has_etcd_flags.then(Record::default)) else {
            return Ok(None);
        };
        gate.set(Cause::ListedElsewhere, record.is_listed_elsewhere);
        let predecessors = recovery::predecessors(data)?.into_iter();
        let monitor = Monitor {
            node: node.clone(),
            data: data.to_owned(),
            name: name.to_owned(),
            record,
            predecessors: predecessors.map(|(cluster, _node)| cluster.0).collect(),
            may_leave: has_etcd_flags,
            settled_at: Instant::now() + 2 * PROBE_TIMEOUT,
            gate: Arc::clone(gate),
            control,
        };
        monitor.publish();
        Ok(Some(monitor))
    }

    /// Runs until the node leaves its cluster.
    pub(crate) async fn run(mut self, security: Security, own_address: String) {
        // A restored founder has no addresses in its first membership.
        let mut state = self.node.leader_state();
        if self.must_reserve() {
            let has_addresses = |state: &LeaderState| {
                state
                    .membership
                    .members
                    .values()
                    .any(|it| !it.client_address.is_empty())
            };
            drop(state.wait_for(has_addresses).await);
        }
        let own_url = with_scheme(&own_address, security.uses_tls(Port::Peer));
        let mut probes = Probes::new(Arc::clone(&self.control.exchange), security, &own_address);
        while self.record.moving_to.is_none() {
            let own = self.publish();
            let peers = probes.peers(&self.members(&own_url));
            let result = if self.must_reserve() {
                self.reserve(&own_url).await
            } else {
                self.check(&own, &peers).await
            };
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot complete the formation of the cluster; retrying");
            }
            sleep(if own.is_ready || result.is_err() {
                INTERVAL
            } else {
                ELECTION_INTERVAL
            })
            .await;
        }
        self.control.request(ShutdownMode::Restart);
    }

    fn publish(&self) -> State {
        let status = self.node.status();
        let membership = self.node.leader_state().borrow().membership.clone();
        let state = State {
            own: Candidate {
                name: self.name.clone(),
                id: self.record.id,
            },
            source: self.record.source,
            is_ready: !self.must_reserve() && membership.members.contains_key(&status.node),
            cluster: Some(Cluster {
                id: status.cluster.0,
                name: status.cluster_name,
                voters: membership
                    .members
                    .keys()
                    .filter(|id| membership.is_voter(**id))
                    .count(),
                awaited_voters: if self.gate.has(Cause::Forming) {
                    self.record.majority
                } else {
                    0
                },
                etcd_index: self.record.etcd_index,
                is_unused: self.looks_unused(),
            }),
            dissolved: self.record.dissolved,
            ..State::default()
        };
        self.control.exchange.publish(&state);
        state
    }

    /// Returns the other members, including the initial ones that have not started.
    fn members(&self, own_url: &str) -> Vec<Listed> {
        let roster = self.node.roster();
        let url = |address: &str| {
            with_scheme(
                address,
                uses_tls(address).or(uses_tls(own_url)) == Some(true),
            )
        };
        let others = roster
            .membership
            .members
            .values()
            .filter(|it| it.startup_name() != self.name);
        let started = others.map(|member| Listed {
            name: member.startup_name().to_owned(),
            address: url(&member.peer_address),
            is_learner: false,
        });
        let is_unstarted = |listed: &&Listed| {
            roster
                .reserved
                .values()
                .any(|it| url(&it.peer_address) == listed.address)
        };
        started
            .chain(self.record.listed.iter().filter(is_unstarted).cloned())
            .collect()
    }

    fn must_reserve(&self) -> bool {
        self.record.is_elected() && !self.record.has_reserved && self.predecessors.is_empty()
    }

    /// Lists the other initial members as unstarted, so that each joins with its role.
    async fn reserve(&mut self, own_url: &str) -> Result<(), CommandError> {
        let (node, listed) = (&self.node, &self.record.listed);
        // A URL lasts whatever the flags say, which may predate a `member update` in etcd.
        let is_takeover = matches!(self.record.source, Source::Etcd { .. });
        let keeps_urls = listed
            .iter()
            .any(|it| is_takeover || uses_tls(&it.address) != uses_tls(own_url));
        for Listed {
            address,
            is_learner,
            ..
        } in listed
        {
            let address = if keeps_urls {
                address
            } else {
                host_port(address)
            };
            match Box::pin(node.reserve_member(
                &Principal::Node,
                address.to_owned(),
                *is_learner,
                deadline(),
            ))
            .await
            {
                // An earlier attempt may have reserved it.
                Err(error) if error.code() != ErrorCode::PeerAddressTaken => {
                    return Err(failed(&error));
                }
                _ => {}
            }
        }
        if keeps_urls {
            let updated = node.update_member(
                &Principal::Node,
                node.status().node,
                own_url.to_owned(),
                deadline(),
            );
            Box::pin(updated).await.map_err(|error| failed(&error))?;
        }
        let record = Record {
            has_reserved: true,
            ..self.record.clone()
        };
        record.write(&self.data).map(|()| self.record = record)
    }

    /// Leaves an unused cluster, or refuses clients, if members with other data list this node.
    async fn check(&mut self, own: &State, peers: &[Peer]) -> Result<(), CommandError> {
        let cluster = own.cluster.clone().unwrap_or_default();
        let mut others = election::running(own, peers);
        others.retain(|(peer, other)| {
            peer.lists_this_node && other.id != cluster.id && !self.predecessors.contains(&other.id)
        });
        let larger = others
            .iter()
            .find(|(_, other)| other.voters > cluster.voters && !other.is_unused);
        self.set_listed_elsewhere(larger.copied())?;
        let waits_with_data = |peer: &Peer| {
            peer.lists_this_node
                && peer.state.cluster.is_none()
                && peer.state.source != Source::Empty
        };
        let is_wanted = peers.iter().any(waits_with_data)
            || others
                .iter()
                .any(|(_, other)| !other.is_unused || other.voters > cluster.voters);
        let is_dissolved = peers
            .iter()
            .any(|peer| peer.state.dissolved == Some(cluster.id));
        if self.may_leave
            && cluster.is_unused
            && (is_dissolved
                || is_wanted && self.dissolve().await.map_err(|error| failed(&error))?)
        {
            tracing::warn!("leaving this empty cluster to join the members that have data");
            let mut record = Record {
                id: random_nonzero(),
                dissolved: Some(cluster.id),
                ..Record::default()
            };
            record.leave(&self.data)?;
            self.record = record;
        }
        Ok(())
    }

    /// Refuses clients while there is a `larger` cluster, also across a restart.
    fn set_listed_elsewhere(
        &mut self,
        larger: Option<(&Peer, &Cluster)>,
    ) -> Result<(), CommandError> {
        let is_starting = Instant::now() < self.settled_at;
        if larger.is_none() && is_starting {
            return Ok(());
        }
        self.settled_at = Instant::now();
        if (self.gate.set(Cause::ListedElsewhere, larger.is_some()) || is_starting)
            && let Some((peer, other)) = larger
        {
            tracing::error!(
                member = peer.address,
                cluster = other.name,
                "refusing clients, because a larger cluster lists this node as its member. To join \
                 it, empty this node's directory; otherwise stop it, or remove this node from it"
            );
        }
        if self.record.is_listed_elsewhere != larger.is_some() {
            let record = Record {
                is_listed_elsewhere: larger.is_some(),
                ..self.record.clone()
            };
            record.write(&self.data)?;
            self.record = record;
        }
        Ok(())
    }

    /// Makes the cluster refuse all writes, unless it has been used. Returns whether it does.
    async fn dissolve(&self) -> Result<bool, NodeError> {
        let is_unused = async || {
            self.node.caught_up(deadline()).await?;
            Ok::<_, NodeError>(self.node.lease_count(deadline()).await? == 0 && self.looks_unused())
        };
        let change = async |change| {
            Box::pin(self.node.change_alarm(&Principal::Node, change, deadline())).await
        };
        if !is_unused().await? {
            return Ok(false);
        }
        let (kind, node) = (AlarmKind::Corrupt, self.node.status().node);
        change(AlarmChange::Raise(Alarm {
            kind,
            node,
            automatic: false,
        }))
        .await?;
        if is_unused().await? {
            return Ok(true);
        }
        change(AlarmChange::Clear { kind, node })
            .await
            .map(|_cleared| false)
    }

    /// Judges by the applied state, which may lag.
    fn looks_unused(&self) -> bool {
        self.record.source == Source::Empty
            && self.node.status().store.revision.0 <= 1
            && self.node.auth().revision() == AuthRevision::FIRST
    }
}

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

fn failed(error: &NodeError) -> CommandError {
    CommandError::new(error.code(), error.to_string())
}
