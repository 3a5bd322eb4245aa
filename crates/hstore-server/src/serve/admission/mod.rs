//! Gives a starting node its identity and certificates: it resumes, founds a cluster, or obtains an
//! ID from one.
//!
//! Invariants:
//! - The CA is durable before the identity that depends on it, so a crash in between never leaves a
//!   secure cluster's node without one.
//! - The start record says that a join is pending before the cluster learns of this node.

mod agreement;
pub(super) mod enroll;
pub(super) mod founding;
pub(super) mod identity;
pub(super) mod join;

use std::path::Path;
use std::sync::Arc;

use hstore_client::v1::ProbeResponse;
use hstore_node::{Identity, Stage};
use hstore_runtime::data_dir::read_identity;
use hstore_runtime::{StartRecord, recovery};
use hstore_term::CommandError;
use hstore_tls::{NodeNames, Security, TlsMode, Trust, member_name};

use self::agreement::{Outcome, Waiter};
use self::identity::{bootstrap_identity, draw_identity, join_identity};
use self::join::JoinHosts;
use super::options::ServeOptions;
use super::plan::{StartPlan, describe_cluster};
use super::security;
use super::security::certificates::Certificates;
use crate::discover::ClusterView;
use crate::ports::{ListenHosts, Ports};
use crate::route;
use crate::settings::{Endpoint, Settings};

/// The decisions that are made, and can fail, before the data directory is created.
pub(super) struct Preflight {
    pub(super) hosts: ListenHosts,
    route_to: Option<String>,
    /// Whether the node creates a CA if it founds a cluster.
    creates_ca: bool,
}

impl Preflight {
    pub(super) fn check(plan: &StartPlan) -> Result<Preflight, CommandError> {
        let (settings, security) = (&plan.settings, &plan.security);
        // A damaged identity is reported once the directory is locked.
        let identity = read_identity(&plan.location.data).ok().flatten();
        let stage = identity.map_or(Stage::Drawn, |identity| identity.stage);
        let is_waiting = stage == Stage::Drawn && settings.bootstrap_expect.is_some();
        let recorded = plan.location.record.as_ref();
        let neighbors: Vec<&String> = match &plan.join {
            Some(view) => Vec::from_iter(view.responding_member().map(|other| &other.peer_address)),
            None if is_waiting => settings.seeds.iter().collect(),
            None => Vec::new(),
        };
        // A node stays on loopback if it can reach its cluster there and could not do so otherwise.
        let may_listen = settings.insecure || security.uses_tls(hstore_tls::Port::Peer);
        let neighbor = neighbors
            .into_iter()
            .find(|host| !route::is_loopback(host) && (may_listen || !route::is_local(host)));
        let route_to = neighbor.or(recorded.and_then(|record| record.route_to.as_ref()));
        let hosts = ListenHosts::resolve(settings, route_to.map(String::as_str))?;
        // Nodes that start together have nothing but the secret by which to trust each other.
        let needs_secret = is_waiting && settings.bootstrap_expect > Some(1);
        // A restored or imported node is the only member of a cluster that has never run.
        let is_restored = recorded.is_some_and(|record| record.client_address.is_empty());
        let creates_ca = plan.join.is_none()
            && (is_restored || matches!(stage, Stage::Drawn | Stage::Founding))
            && (!needs_secret || security.secret().is_some())
            && security::wants_ca(settings, &hosts, security);
        security::check(settings, &hosts, security, creates_ca)?;
        Ok(Preflight {
            hosts,
            route_to: route_to.cloned(),
            creates_ca,
        })
    }
}

pub(super) struct Admission<'a> {
    pub(super) options: &'a ServeOptions,
    pub(super) settings: &'a Settings,
    pub(super) ports: &'a Ports,
    pub(super) security: &'a Security,
    pub(super) data: &'a Path,
    pub(super) name_is_generated: bool,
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
    /// Writes `record`, and the identity if the node has no cluster yet. `view` is the cluster to
    /// join, if it is known.
    pub(super) async fn run(
        &self,
        preflight: Preflight,
        mut identity: Option<Identity>,
        mut view: Option<ClusterView>,
        record: &mut StartRecord,
    ) -> Result<Admitted, CommandError> {
        let (settings, ports, data) = (self.settings, self.ports, self.data);
        let is_new = identity
            .as_ref()
            .is_none_or(|own| own.stage == Stage::Drawn);
        record.route_to = preflight.route_to;
        // Dropping --bootstrap-expect releases a cluster that can never reach its size.
        record.forming &= settings.bootstrap_expect.is_some();
        if let Some(expect) = settings
            .bootstrap_expect
            .filter(|_| is_new && view.is_none())
        {
            record.write(data)?;
            let drawn = identity.map_or_else(|| draw_identity(data), Ok)?;
            let outcome = self.wait(expect, &drawn, &record.name).await?;
            if outcome.view.is_some() {
                // The preflight assumed a CA like the one that this node would have created.
                security::check(settings, &preflight.hosts, self.security, false)?;
            }
            if self.name_is_generated {
                record.name = outcome.name;
            }
            record.forming = outcome.is_forming;
            (view, identity) = (outcome.view, Some(drawn));
        }
        let mut certificates = self.certificates()?;
        if preflight.creates_ca && view.is_none() && self.security.trust().is_none() {
            let trust = Trust::new(TlsMode::Required).map_err(security::trust_error)?;
            certificates.install(0, Arc::new(trust))?;
        } else if is_new {
            certificates.refresh()?;
        }
        let own = [&ports.client.advertised, &ports.peer.advertised];
        let mut join = view.as_ref().map(|view| {
            let hosts = JoinHosts::new(view, self.security).without(&own);
            record.joining = Some(hosts.all().to_vec());
            record.joining_peers = view.is_peer;
            hosts
        });
        record.write(data)?;
        let may_found = identity.is_none() || settings.bootstrap_expect.is_some();
        let identity = match (view.as_ref().zip(join.as_mut()), identity) {
            (Some((view, hosts)), identity) => {
                self.report_join(view, &record.name);
                join_identity(identity, &record.name, own[1], view, hosts, data).await?
            }
            (None, Some(identity)) if !(is_new && may_found) => identity,
            (None, _) => bootstrap_identity(settings, data)?,
        };
        if join.is_none() && identity.stage == Stage::Joining {
            join = JoinHosts::recorded(record, self.security);
        }
        certificates.bind_to(&identity)?;
        Ok(Admitted {
            identity,
            join,
            certificates,
            is_new,
        })
    }

    async fn wait(&self, expect: u32, own: &Identity, name: &str) -> Result<Outcome, CommandError> {
        let waiter = Waiter {
            settings: self.settings,
            ports: self.ports,
            security: self.security,
            progress: self.options.progress,
        };
        let own = ProbeResponse {
            incarnation: own.incarnation.0,
            cluster_name: self.settings.cluster.clone().unwrap_or_default(),
            name: name.to_owned(),
            peer_address: self.ports.peer.advertised.clone(),
            client_address: self.ports.client.advertised.clone(),
            bootstrap_expect: expect,
            ..ProbeResponse::default()
        };
        waiter.wait(own).await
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
            data: self.data.to_owned(),
        })
    }

    fn report_join(&self, view: &ClusterView, name: &str) {
        let cluster = describe_cluster(view);
        let mut message = format!("joining cluster {cluster} as {name}");
        if view.member_names().iter().any(|other| other == name) {
            message += "; a member of that name is replaced if it is down";
        }
        self.options.progress.report(&message);
    }
}
