//! Continues the exchange of states on a running node, so that late members find its cluster, and
//! so that it notices when another cluster lists it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::auth::Principal;
use hstore_core::error::ErrorCode;
use hstore_core::id::{AuthRevision, ClusterId};
use hstore_core::peer_url::{host_port, uses_tls, with_scheme};
use hstore_node::{LeaderState, Node, NodeError};
use hstore_runtime::random::random_nonzero;
use hstore_term::CommandError;
use hstore_tls::{Port, Security};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::dissolution::{self, Barrier, Step};
use super::probes::{ELECTION_INTERVAL, Exchange, INTERVAL, PROBE_TIMEOUT, Probes};
use super::state::{Candidate, Cluster, EtcdLog, Listed, Peer, Source, State};
use super::{fence, report};
use crate::serve::files;
use crate::serve::formation_record::Record;
use crate::serve::gate::Cause;
use crate::serve::gate::split::{Foreign, SplitDetector};
use crate::serve::options::EtcdStart;
use crate::serve::shutdown_request::{ShutdownHandle, ShutdownMode};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Monitor {
    node: Node,
    data: PathBuf,
    name: String,
    record: Record,
    barrier: Barrier,
    /// Whether the process has etcd's command line, which it needs to join another cluster.
    may_leave: bool,
    /// Whether the directory may have converted segments that the node does not use.
    has_initial_segments: bool,
    /// When the members that list this node have had the time to find it.
    settled_at: Instant,
    split: Arc<SplitDetector>,
    exchange: Arc<Exchange>,
    shutdown: ShutdownHandle,
}

impl Monitor {
    /// Publishes the node's cluster. Returns `None` if it has never had etcd's command line.
    pub(crate) fn new(
        node: &Node,
        data: &Path,
        name: &str,
        etcd: Option<&EtcdStart>,
        split: &Arc<SplitDetector>,
        exchange: &Arc<Exchange>,
        shutdown: ShutdownHandle,
    ) -> Result<Option<Monitor>, CommandError> {
        let stored = Record::read(data)?;
        let is_stored = stored.is_some();
        let Some(mut record) = stored.or(etcd.map(|_| Record::default())) else {
            return Ok(None);
        };
        if let Some(token) = etcd.and_then(|it| it.explicit_token.clone())
            && record.token.replace(token.clone()) != Some(token)
            && is_stored
        {
            record.write(data)?;
        }
        split
            .gate
            .set(Cause::ListedElsewhere, record.is_listed_elsewhere);
        let monitor = Monitor {
            node: node.clone(),
            data: data.to_owned(),
            name: name.to_owned(),
            barrier: if record.is_dissolving {
                Barrier::Stored
            } else {
                Barrier::Absent
            },
            record,
            may_leave: etcd.is_some(),
            has_initial_segments: data.join(files::SEGMENTS).exists(),
            settled_at: Instant::now() + 2 * PROBE_TIMEOUT,
            split: Arc::clone(split),
            exchange: Arc::clone(exchange),
            shutdown,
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
        let mut probes = Probes::new(Arc::clone(&self.exchange), security, &own_address);
        while self.record.moving_to.is_none() {
            let own = self.publish();
            let peers = probes.peers(&self.members(&own_url));
            let result = if self.must_reserve() {
                self.reserve(&own_url).await
            } else {
                self.check(&own, peers).await
            };
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot complete the formation of the cluster; retrying");
            }
            sleep(
                if own.is_ready && self.barrier == Barrier::Absent || result.is_err() {
                    INTERVAL
                } else {
                    ELECTION_INTERVAL
                },
            )
            .await;
        }
        self.shutdown.request(ShutdownMode::Restart);
    }

    fn publish(&self) -> State {
        let status = self.node.status();
        let membership = self.node.leader_state().borrow().membership.clone();
        let reserved = self.node.roster().reserved.into_values();
        let reserved = reserved.map(|it| host_port(&it.peer_address).to_owned());
        let is_takeover = matches!(self.record.source, Source::Etcd { .. });
        let state = State {
            own: Candidate {
                name: self.name.clone(),
                id: self.record.id,
            },
            source: self.record.source,
            explicit_token: self.record.token.clone(),
            is_ready: !self.must_reserve() && membership.members.contains_key(&status.node),
            cluster: Some(Cluster {
                id: status.cluster.0,
                name: status.cluster_name,
                voters: membership
                    .members
                    .keys()
                    .filter(|id| membership.is_voter(**id))
                    .count(),
                awaited_voters: if self.split.gate.has(Cause::Forming) {
                    self.record.majority
                } else {
                    0
                },
                etcd_index: self.record.etcd_index,
                is_unused: self.looks_unused(),
                awaited_addresses: Some(reserved.collect()),
            }),
            etcd: EtcdLog {
                data: self.record.etcd.clone(),
                ..EtcdLog::default()
            },
            keeps_differing_data: is_takeover && fence::keeps_differing_data(&self.data),
            dissolved: self.record.dissolved,
            ..State::default()
        };
        self.exchange.publish(&state);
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
        started
            .chain(self.unstarted().into_iter().cloned())
            .collect()
    }

    fn unstarted(&self) -> Vec<&Listed> {
        let reserved = self.node.roster().reserved;
        let is_reserved = |it: &&Listed| {
            reserved
                .values()
                .any(|other| host_port(&other.peer_address) == host_port(&it.address))
        };
        self.record.listed.iter().filter(is_reserved).collect()
    }

    fn must_reserve(&self) -> bool {
        self.record.is_elected() && !self.record.has_reserved && self.split.predecessors.is_empty()
    }

    /// Lists the other initial members as unstarted, so that each joins with its role.
    async fn reserve(&mut self, own_url: &str) -> Result<(), CommandError> {
        let node = &self.node;
        let listed = &self.record.listed;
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
        let roster = node.roster();
        for (id, address) in roster.peer_addresses() {
            let mut lists = self.record.peer_urls.iter();
            if let Some(urls) =
                lists.find(|urls| urls.iter().any(|url| host_port(url) == host_port(address)))
            {
                let assigned =
                    node.assign_peer_urls(&Principal::Node, id, urls.clone(), deadline());
                assigned.await.map_err(|error| failed(&error))?;
            }
        }
        self.update(|record| record.has_reserved = true)
    }

    /// Changes the record, unless it cannot be stored.
    fn update(&mut self, change: impl FnOnce(&mut Record)) -> Result<(), CommandError> {
        let mut record = self.record.clone();
        change(&mut record);
        if record != self.record {
            record.write(&self.data)?;
            self.record = record;
        }
        Ok(())
    }

    /// Leaves an unused cluster, or refuses clients, if members with other data list this node.
    async fn check(&mut self, own: &State, mut peers: Vec<Peer>) -> Result<(), CommandError> {
        let mut cluster = own.cluster.clone().unwrap_or_default();
        // A node that is in its own membership has installed its first snapshot.
        if own.is_ready && std::mem::take(&mut self.has_initial_segments) {
            block_in_place(|| files::remove(&self.data, files::SEGMENTS))?;
        }
        let exchange = &self.exchange;
        if own.is_takeover() && own.is_ready {
            exchange.report(report::running(own, &cluster, &peers, &self.unstarted()));
        } else if own.is_takeover()
            && cluster.awaited_voters > 0
            && Instant::now() >= self.settled_at
        {
            exchange.report(Some(report::receiving(
                &self.record.listed,
                exchange.takeover(),
            )));
        }
        // The members of a cluster from which this one was recovered still list this node.
        let is_predecessor = |it: &Cluster| self.node.topology().has_replaced(ClusterId(it.id));
        peers.retain(|peer| !own.ignores(peer));
        peers.retain(|peer| !peer.state.cluster.as_ref().is_some_and(is_predecessor));
        self.check_split(own, &cluster, &peers)?;
        cluster.is_unused &= self.may_leave;
        let step = |cluster: &Cluster| dissolution::next_step(own, cluster, &peers, self.barrier);
        if step(&cluster) != Step::Stay && !dissolution::is_dissolved(&cluster, &peers) {
            cluster.is_unused &= self.is_unused().await.map_err(|error| failed(&error))?;
        }
        self.dissolve(step(&cluster), cluster.id).await
    }

    /// Refuses clients while a larger cluster lists this node, also across a restart.
    fn check_split(
        &mut self,
        own: &State,
        cluster: &Cluster,
        peers: &[Peer],
    ) -> Result<(), CommandError> {
        let rivals = dissolution::rivals(own, cluster, peers).into_iter();
        let larger = rivals.filter(|(_, other)| other.voters > cluster.voters && !other.is_unused);
        let larger: Vec<_> = larger
            .map(|(peer, other)| Foreign::member(&peer.address, &other.name, ClusterId(other.id)))
            .collect();
        if larger.is_empty() && Instant::now() < self.settled_at {
            return Ok(());
        }
        self.settled_at = Instant::now();
        let refuses_clients = self
            .split
            .report(&self.node, Cause::ListedElsewhere, &larger, true);
        self.update(|record| record.is_listed_elsewhere = refuses_clients)
    }

    /// Takes one step. The barrier is a `CORRUPT` alarm of this node.
    async fn dissolve(&mut self, step: Step, cluster: u64) -> Result<(), CommandError> {
        let kind = AlarmKind::Corrupt;
        let node = self.node.status().node;
        let (change, barrier) = match step {
            Step::Stay => return Ok(()),
            Step::Store => (None, Barrier::Stored),
            Step::Raise => (
                Some(AlarmChange::Raise(Alarm {
                    kind,
                    node,
                    automatic: false,
                })),
                Barrier::Raised,
            ),
            Step::Cancel => (Some(AlarmChange::Clear { kind, node }), Barrier::Absent),
            Step::Leave => {
                tracing::warn!("leaving this empty cluster to join the members that have data");
                let mut record = Record {
                    id: random_nonzero(),
                    dissolved: Some(cluster),
                    ..Record::default()
                };
                return record.leave(&self.data).map(|()| self.record = record);
            }
        };
        if let Some(change) = change {
            // After a failure, the barrier may or may not exist.
            self.barrier = Barrier::Stored;
            let changed = Box::pin(self.node.change_alarm(&Principal::Node, change, deadline()));
            changed.await.map_err(|error| failed(&error))?;
        }
        self.update(|record| record.is_dissolving = barrier != Barrier::Absent)?;
        self.barrier = barrier;
        Ok(())
    }

    async fn is_unused(&self) -> Result<bool, NodeError> {
        self.node.caught_up(deadline()).await?;
        Ok(self.node.lease_count(deadline()).await? == 0 && self.looks_unused())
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
