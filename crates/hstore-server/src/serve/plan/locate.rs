//! Finds the cluster that `join` joins: through HOST, the token, seeds, local nodes or the local
//! network.

use std::time::Duration;

use futures::future::join_all;
use hstore_client::local::Registry;
use hstore_client::v1::TlsMode;
use hstore_core::error::ErrorCode;
use hstore_term::text::split_list;
use hstore_term::units::format_duration;
use hstore_term::{CommandError, Exit, command_error};
use hstore_tls::Port;
use tokio::time::{Instant, sleep};

use super::lan;
use crate::reach::discover::{self, ClusterView};
use crate::route::is_loopback;
use crate::serve::join;
use crate::serve::join::enroll::{self, NodeCredentials};
use crate::serve::progress::Progress;
use crate::settings::Settings;

const BROWSE_TIME: Duration = Duration::from_secs(2);

const WAIT_INTERVAL: Duration = Duration::from_millis(500);

/// A longer wait counts as indefinite.
const REPORTED_WAIT_MAX: Duration = Duration::from_hours(365 * 24);

pub(super) struct Locator<'a> {
    pub(super) settings: &'a Settings,
    /// The HOST argument.
    pub(super) host: Option<&'a str>,
    pub(super) credentials: NodeCredentials<'a>,
    pub(super) registry: &'a Registry,
}

impl Locator<'_> {
    /// Finds the cluster, and keeps looking for up to `wait` while there is none.
    pub(super) async fn wait_for_cluster(
        &self,
        wait: Duration,
        progress: Progress,
    ) -> Result<ClusterView, CommandError> {
        let start = Instant::now();
        let mut reported = String::new();
        let limit = if wait < REPORTED_WAIT_MAX {
            format!(" for up to {}", format_duration(wait))
        } else {
            String::new()
        };
        loop {
            match self.find().await {
                Err(error) if is_absent(&error) && start.elapsed() < wait => {
                    if reported != error.message() {
                        error.message().clone_into(&mut reported);
                        progress.report(&format!("waiting for the cluster{limit}: {reported}"));
                    }
                    sleep(WAIT_INTERVAL).await;
                }
                Err(error)
                    if is_absent(&error)
                        && self.may_use_lan()
                        && !self.is_secure()
                        && !self.settings.insecure =>
                {
                    let nodes = crate::discovery::browse(BROWSE_TIME).await;
                    return Err(lan::explain(error, nodes, self.settings.cluster.as_deref()).await);
                }
                result => return result,
            }
        }
    }

    fn is_secure(&self) -> bool {
        self.credentials.token.is_some() || self.credentials.security.uses_tls(Port::Peer)
    }

    /// Returns whether the command names no host, and allows a cluster on another machine.
    fn may_use_lan(&self) -> bool {
        let settings = self.settings;
        let listens_locally = settings
            .listen
            .as_ref()
            .is_some_and(|on| is_loopback(&on.host));
        self.host.is_none() && settings.seeds.is_empty() && !settings.no_mdns && !listens_locally
    }

    async fn find(&self) -> Result<ClusterView, CommandError> {
        let token = self.credentials.token;
        let settings = self.settings;
        let seeds = &self.settings.seeds;
        let is_secure = self.is_secure();
        let host = match self.host {
            // A node with that name may have started since the last attempt.
            Some(host) => Some(discover::replace_names(host, settings.cluster.as_deref()).await?),
            None => None,
        };
        let mut hosts: Vec<String> = match &host {
            Some(host) => split_list(host).map(str::to_owned).collect(),
            None => seeds.clone(),
        };
        hosts.extend(token.iter().flat_map(|token| token.hosts()).cloned());
        // Without credentials or --insecure, a cluster on another machine could not be joined.
        let may_browse = (is_secure || settings.insecure)
            && self.may_use_lan()
            && (hosts.is_empty() || !hosts.iter().all(|host| is_loopback(host)));
        let find_among = async |hosts: &[String]| {
            if is_secure || settings.join_peers {
                return self.find_as_node(hosts).await;
            }
            // A node that chooses a free port on this machine cannot have been announced.
            let may_be_admitted = !hosts.is_empty()
                || settings.peer_listen.is_some()
                || settings.security.root_password_file.is_some();
            match self.find_as_user(host.as_deref(), hosts).await {
                Err(error) if error.code == ErrorCode::UserEmpty && may_be_admitted => {
                    self.find_as_node(hosts).await
                }
                result => result,
            }
        };
        match find_among(&hosts).await {
            Err(error) if may_browse && is_absent(&error) => {
                let hosts = self.browse(is_secure).await;
                if hosts.is_empty() {
                    return Err(error.hint(
                        "no node of the cluster was found on the local network; name one with \
                         join HOST or --seeds, or pass --wait",
                    ));
                }
                find_among(&hosts).await
            }
            result => result,
        }
    }

    /// Returns the addresses of nodes on the local network. With credentials, the nodes of
    /// unrelated clusters are left out, since their rejection would end a wait.
    async fn browse(&self, is_secure: bool) -> Vec<String> {
        let nodes = crate::discovery::browse(BROWSE_TIME).await.into_iter();
        let related = nodes.map(async |node| {
            let host = node.address.to_string();
            if is_secure {
                let (_, response) = self.credentials.probe(&host).await.ok()?.pop()?;
                response.ok()?;
            }
            Some(host)
        });
        join_all(related).await.into_iter().flatten().collect()
    }

    /// Finds the cluster through the peer ports of `hosts`, or else of the local nodes.
    async fn find_as_node(&self, hosts: &[String]) -> Result<ClusterView, CommandError> {
        let mut hosts = hosts.to_vec();
        if hosts.is_empty() {
            let local = self.registry.running().into_iter();
            hosts.extend(local.map(|node| node.peer_address));
        }
        let wanted = self.settings.cluster.as_deref();
        Box::pin(self.credentials.find(&hosts, wanted)).await
    }

    /// Finds the cluster through client ports, with the user's credentials.
    async fn find_as_user(
        &self,
        host: Option<&str>,
        seeds: &[String],
    ) -> Result<ClusterView, CommandError> {
        let wanted = self.settings.cluster.as_deref();
        let found = match host {
            Some(host) => match discover::via_hosts(host).await {
                // A local node binds its port before it registers the credentials for it, but
                // responds only afterward.
                Err(error) if error.code == ErrorCode::TlsFailed => discover::via_hosts(host).await,
                found => found,
            },
            None => discover::select_one(self.registry, seeds, wanted, None).await,
        };
        let view = found.map_err(|error| match error.code {
            ErrorCode::TlsFailed => error.exit(Exit::Permission).hint(
                "a secure cluster is joined with --token; create one on any member with \
                 hstore-server token create",
            ),
            _ => error,
        })?;
        if let (Some(host), Some(wanted)) = (host, wanted)
            && !view.matches(wanted)
        {
            let found = view.summary();
            return Err(command_error!(
                ClusterMismatch,
                "{host} belongs to cluster {found}, not {wanted}"
            ));
        }
        // An administrator of a secure cluster needs no token.
        let member = &view.nodes[0];
        let security = self.credentials.security;
        if !member
            .trust()
            .await
            .is_ok_and(|trust| trust.mode() >= TlsMode::Prefer)
        {
            return Ok(view);
        }
        let enrolled = member.enroll([].as_slice().into()).await;
        enroll::adopt(security, &enrolled?)?;
        enroll::describe_peer(security, &member.probe().await?.peer_address).await
    }
}

/// Returns whether the error means that the cluster is not there or not available yet.
fn is_absent(error: &CommandError) -> bool {
    error.code == ErrorCode::NodeNotFound || join::is_transient(error)
}
