//! Carries out the startup decision: gives the node its identity and certificates.
//!
//! Invariants:
//! - The CA is durable before the identity that depends on it, so a crash in between never leaves a
//!   secure cluster's node without one.
//! - The start record says that a join is pending before the cluster learns of this node.

mod agreement;
mod identity;

use std::path::Path;
use std::sync::Arc;

use hstore_client::v1::ProbeResponse;
use hstore_node::Identity;
use hstore_runtime::data_dir::{read_identity, write_identity};
use hstore_runtime::{StartRecord, recovery};
use hstore_term::CommandError;
use hstore_tls::{NodeNames, Security, TlsMode, Trust, member_name};

use self::agreement::Waiter;
use self::identity::{bootstrap_identity, unassigned_identity};
use super::decision::{Decision, Join};
use super::directory::Directory;
use super::formation::{self, Formation, StartingNode};
use super::join::{self, JoinHosts};
use super::options::ServeOptions;
use super::plan::preflight::Preflight;
use super::run::control::Control;
use super::security;
use super::security::certificates::Certificates;
use super::supervisor::Supervisor;
use crate::ports::Ports;
use crate::reach::discover::ClusterView;
use crate::settings::{Endpoint, Settings};

pub(super) struct Admission<'a> {
    pub(super) options: &'a ServeOptions,
    pub(super) settings: &'a Settings,
    pub(super) preflight: &'a Preflight,
    pub(super) ports: &'a mut Ports,
    pub(super) security: &'a Security,
    pub(super) data: &'a Path,
    pub(super) name_is_generated: bool,
    pub(super) control: &'a Control,
    pub(super) supervisor: &'a Supervisor,
}

pub(super) struct Admitted {
    pub(super) identity: Identity,
    /// The hosts to join through, if the node is not a member yet.
    pub(super) join: Option<JoinHosts>,
    pub(super) certificates: Certificates,
    /// Whether the node had no cluster before.
    pub(super) is_new: bool,
}

impl Admission<'_> {
    /// Writes `record`, and the identity if the node has no cluster yet.
    pub(super) async fn run(
        &mut self,
        decision: Decision<'_>,
        record: &mut StartRecord,
    ) -> Result<Admitted, CommandError> {
        record.route_to.clone_from(&self.preflight.route_to);
        // Dropping --bootstrap-expect releases a cluster that can never reach its size.
        record.forming &= self.initial_voters()?.is_some();
        let mut admitted = match decision {
            Decision::Resume(identity) => self.resume(identity, None, record)?,
            Decision::Found => self.found(record)?,
            Decision::Join(Join::New {
                cluster,
                unassigned,
            }) => self.join(cluster, unassigned, record).await?,
            Decision::Join(Join::Continue { cluster, identity }) => {
                let hosts = self.join_hosts(cluster, record);
                let admitted = self.resume(identity, Some(hosts), record)?;
                self.report_join(cluster, &record.name);
                admitted
            }
            Decision::Join(Join::Recorded(identity)) => {
                let hosts =
                    JoinHosts::recorded(record, identity.cluster, self.security, self.settings);
                self.resume(identity, hosts, record)?
            }
            Decision::Form(directory) => {
                let cluster = Box::pin(self.form(directory, record)).await?;
                match (cluster, read_identity(self.data)?) {
                    (Some(cluster), own) => self.join(&cluster, own.as_ref(), record).await?,
                    (None, own) => {
                        let own = own.expect("a founder has written its identity");
                        Admitted {
                            is_new: true,
                            ..self.resume(&own, None, record)?
                        }
                    }
                }
            }
            Decision::Wait { expect, unassigned } => {
                record.write(self.data)?;
                let own = unassigned_identity(unassigned, self.data)?;
                match self.wait(expect, &own, record).await? {
                    Some(cluster) => self.join(&cluster, Some(&own), record).await?,
                    None => self.found(record)?,
                }
            }
        };
        admitted.certificates.bind_to(&admitted.identity)?;
        Ok(admitted)
    }

    /// Returns the number of voters that a new cluster needs before it first serves clients.
    pub(super) fn initial_voters(&self) -> Result<Option<usize>, CommandError> {
        let has_members = self.options.etcd.is_some() || self.options.recorded;
        let majority = formation::initial_majority(self.data)?.filter(|_| has_members);
        Ok(majority.or(self.settings.bootstrap_expect.map(|count| count as usize)))
    }

    fn resume(
        &self,
        identity: &Identity,
        join: Option<JoinHosts>,
        record: &StartRecord,
    ) -> Result<Admitted, CommandError> {
        let certificates = self.certificates()?;
        // A restored node, and a founder that was interrupted, may have no CA yet.
        if self.needs_ca() {
            create_ca(&certificates)?;
        }
        record.write(self.data)?;
        Ok(Admitted {
            identity: identity.clone(),
            join,
            certificates,
            is_new: false,
        })
    }

    fn found(&self, record: &StartRecord) -> Result<Admitted, CommandError> {
        let certificates = self.certificates()?;
        if self.needs_ca() {
            create_ca(&certificates)?;
        } else {
            certificates.refresh()?;
        }
        record.write(self.data)?;
        Ok(Admitted {
            identity: bootstrap_identity(self.settings, self.data)?,
            join: None,
            certificates,
            is_new: true,
        })
    }

    /// Obtains an ID from `cluster`.
    async fn join(
        &self,
        cluster: &ClusterView,
        unassigned: Option<&Identity>,
        record: &mut StartRecord,
    ) -> Result<Admitted, CommandError> {
        let certificates = self.certificates()?;
        certificates.refresh()?;
        let mut hosts = self.join_hosts(cluster, record);
        record.write(self.data)?;
        self.report_join(cluster, &record.name);
        let own = unassigned_identity(unassigned, self.data)?;
        let address = &self.ports.peer.advertised;
        let identity = join::allocate(own, &record.name, address, cluster, &mut hosts).await?;
        write_identity(&identity, self.data)?;
        Ok(Admitted {
            identity,
            join: Some(hosts),
            certificates,
            is_new: true,
        })
    }

    /// Returns the cluster to join, or `None` if etcd's members elected this one to found it.
    async fn form(
        &mut self,
        directory: &Directory,
        record: &mut StartRecord,
    ) -> Result<Option<ClusterView>, CommandError> {
        let mut node = StartingNode {
            options: self.options,
            settings: self.settings,
            ports: self.ports,
            security: self.security,
            data: self.data,
            supervisor: self.supervisor,
            exchange: &self.control.exchange,
            lifecycle: Arc::new(self.control.clone()),
        };
        Formation::run(&mut node, directory, record).await
    }

    /// Returns the cluster to join, or `None` if the nodes agreed that this one founds it.
    async fn wait(
        &self,
        expect: Option<u32>,
        own: &Identity,
        record: &mut StartRecord,
    ) -> Result<Option<ClusterView>, CommandError> {
        let waiter = Waiter {
            data: self.data,
            settings: self.settings,
            ports: self.ports,
            security: self.security,
            progress: self.options.progress,
        };
        let own = ProbeResponse {
            incarnation: own.incarnation.0,
            cluster_name: self.settings.cluster.clone().unwrap_or_default(),
            name: record.name.clone(),
            peer_address: self.ports.peer.advertised.clone(),
            client_address: self.ports.client.advertised.clone(),
            bootstrap_expect: expect.unwrap_or(0),
            ..ProbeResponse::default()
        };
        let outcome = waiter.wait(own).await?;
        if outcome.view.is_some() {
            // The preflight assumed a CA like the one that this node would have created.
            security::check(self.settings, &self.preflight.hosts, self.security, false)?;
        }
        if self.name_is_generated {
            record.name = outcome.name;
        }
        record.forming = outcome.is_forming;
        record.initial_peers = outcome.peers;
        Ok(outcome.view)
    }

    /// Returns the hosts of `cluster` to join through, and notes them in `record`.
    fn join_hosts(&self, cluster: &ClusterView, record: &mut StartRecord) -> JoinHosts {
        let own = [&self.ports.client.advertised, &self.ports.peer.advertised];
        let hosts = JoinHosts::new(cluster, self.security, self.settings).without(&own);
        record.joining = Some(hosts.all().to_vec());
        record.joining_peers = cluster.is_peer;
        // Only a founder gives the cluster its settings.
        record.initial_settings.clear();
        hosts
    }

    fn needs_ca(&self) -> bool {
        self.preflight.creates_ca && self.security.trust().is_none()
    }

    fn certificates(&self) -> Result<Certificates, CommandError> {
        let ports = [&self.ports.client, &self.ports.peer];
        let advertised = ports
            .iter()
            .filter_map(|port| Endpoint::parse(&port.advertised));
        let bound = ports.iter().map(|port| port.bound.ip());
        let bound = bound.filter(|ip| !ip.is_unspecified());
        let mut hosts = self.settings.allowed_hosts.clone();
        hosts.extend(advertised.map(|endpoint| endpoint.host));
        hosts.extend(bound.map(|ip| ip.to_string()));
        // The members of a replaced cluster accept their removal only from a peer that they know.
        let predecessors = recovery::predecessors(self.data)?.into_iter();
        hosts.extend(predecessors.map(|(cluster, node)| member_name(cluster, node)));
        Ok(Certificates {
            security: self.security.clone(),
            names: NodeNames {
                member: None,
                hosts,
                lifetime: self.settings.security.certificate_lifetime,
            },
            admin_expires_s: Arc::default(),
            data: self.data.to_owned(),
        })
    }

    fn report_join(&self, view: &ClusterView, name: &str) {
        let cluster = view.summary();
        let mut message = format!("joining cluster {cluster} as {name}");
        if view.member_names().iter().any(|other| other == name) {
            message += "; a member of that name is replaced if it is down";
            if self.security.trust().is_some() {
                message += "\nIts disk still holds the CA's key, so erase it or run hstore-server tls rotate-ca";
            }
        }
        self.options.progress.report(&message);
    }
}

fn create_ca(certificates: &Certificates) -> Result<(), CommandError> {
    let trust = Trust::new(TlsMode::Required).map_err(security::trust_error)?;
    certificates.install(0, Arc::new(trust))
}
