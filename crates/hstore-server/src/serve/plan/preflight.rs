//! Chooses the hosts to listen on and checks their security, so that a start with unusable settings
//! leaves no data directory behind.

use hstore_node::Stage;
use hstore_term::CommandError;
use hstore_tls::Security;

use super::{StartPlan, with_fresh_start};
use crate::ports::ListenHosts;
use crate::route;
use crate::serve::decision::{Decision, HOW_TO_FOUND, decide};
use crate::serve::directory::Directory;
use crate::serve::{open_files, security};
use crate::settings::Sources;

/// Runs the checks of a start with etcd's command line, and returns the loaded certificates.
pub(crate) fn check_etcd_start(sources: &Sources) -> Result<Security, CommandError> {
    let plan = StartPlan::for_etcd(sources)?;
    Preflight::check(&plan)?;
    Ok(plan.security)
}

/// The decisions that are made, and can fail, before the data directory is created.
pub(crate) struct Preflight {
    pub(crate) hosts: ListenHosts,
    pub(crate) route_to: Option<String>,
    /// Whether the node creates a CA if it founds a cluster.
    pub(crate) creates_ca: bool,
}

impl Preflight {
    pub(crate) fn check(plan: &StartPlan) -> Result<Preflight, CommandError> {
        let settings = &plan.settings;
        let security = &plan.security;
        open_files::check(&plan.location.data)?;
        // The listen addresses may need them already.
        hstore_runtime::peer::restore_addresses(&plan.location.data);
        // Damage is reported once the directory is locked.
        let directory = Directory::read(&plan.location.data).unwrap_or(Directory::Empty(None));
        let decision = decide(plan.facts(&directory, None));
        let is_waiting = matches!(decision, Ok(Decision::Wait { .. }));
        let stage = match &directory {
            Directory::Member(own) | Directory::Restored(own) => own.stage,
            _ => Stage::Unassigned,
        };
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
        // A node that waits for others has nothing but the secret by which to trust them.
        let needs_secret = is_waiting && settings.bootstrap_expect != Some(1);
        let only_joins = is_waiting && settings.bootstrap_expect.is_none() && !settings.join_peers;
        // A restored or imported node is the only member of a cluster that has never run.
        let is_restored = recorded.is_some_and(|record| record.client_address.is_empty());
        let creates_ca = plan.join.is_none()
            && (is_restored || matches!(stage, Stage::Unassigned | Stage::Founding))
            && (!needs_secret || security.secret().is_some())
            && security::wants_ca(settings, &hosts, security);
        let is_implied = recorded.is_some() && settings.data.is_none() && settings.name.is_none();
        security::check(settings, &hosts, security, creates_ca).map_err(|error| {
            let error = plan.layer.explain(error);
            if only_joins {
                let hint = error.hint_text().unwrap_or_default();
                let hint =
                    format!("an empty node with seeds joins their cluster; {HOW_TO_FOUND}\n{hint}");
                error.hint(hint)
            } else if is_implied {
                with_fresh_start(error)
            } else {
                error
            }
        })?;
        Ok(Preflight {
            hosts,
            route_to: route_to.cloned(),
            creates_ca,
        })
    }
}
