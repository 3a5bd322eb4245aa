//! Serves a started node's ports, and runs the tasks that keep it reachable.

use std::path::Path;
use std::sync::Arc;

use crate::discovery::Advertisement;
use hstore_api::{Api, ApiConfig, ApiContext, ThreadedListener};
use hstore_runtime::{ConnectionThreads, StartRecord};
use hstore_term::CommandError;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::seeds;
use super::standby::StandbyConfig;
use crate::ports::{ListenAddress, Ports, Purpose};
use crate::serve::errors::resource_error;
use crate::serve::gate::Gate;
use crate::serve::gate::split::SplitDetector;
use crate::serve::open_files::connection_threads;
use crate::serve::security::api_config;
use crate::serve::security::certificates::Certificates;
use crate::serve::security::required_auth::RequiredAuth;
use crate::settings::Settings;

/// The listeners and background tasks of a server.
pub(crate) struct Listeners {
    /// Stops the client listeners and the background tasks.
    pub(crate) clients: CancellationToken,
    /// Set until the startup has tried to enable authentication, if the node requires that.
    pub(crate) required_auth: Option<RequiredAuth>,
    /// Stops the peer and metrics listeners.
    pub(crate) peers: CancellationToken,
    pub(crate) tasks: JoinSet<()>,
    pub(crate) gate: Arc<Gate>,
    pub(super) standby: StandbyConfig,
}

impl Listeners {
    pub(crate) fn start(
        context: ApiContext,
        ports: Ports,
        settings: &Settings,
        data: &Path,
        record: &StartRecord,
        certificates: &Certificates,
        split: &Arc<SplitDetector>,
    ) -> Result<Listeners, CommandError> {
        let node = context.node.clone();
        let security = certificates.security.clone();
        let gate = Arc::clone(&split.gate);
        let seeds = (!settings.seeds.is_empty())
            .then(|| seeds::monitor(node.clone(), security.clone(), settings, Arc::clone(split)));
        let survivors =
            super::survivors::monitor(node.clone(), security.clone(), data, Arc::clone(split));
        let options = ApiConfig {
            security: security.clone(),
            forming: Arc::clone(&gate.is_closed),
            initial_peers: record.initial_peers.as_slice().into(),
            foreign_seeds: Arc::clone(&split.published),
            ..api_config(settings, data)
        };
        let mut this = Listeners {
            clients: CancellationToken::new(),
            peers: CancellationToken::new(),
            tasks: JoinSet::new(),
            gate,
            required_auth: None,
            standby: StandbyConfig::new(&context, &options, certificates),
        };
        let api = Api::new(context, options, settings.connections_max);
        let threads = ConnectionThreads::start(connection_threads()).map_err(resource_error)?;
        for (purpose, socket) in ports.sockets(settings).map_err(resource_error)? {
            this.standby
                .add_port(purpose, ListenAddress::of(&socket).map_err(resource_error)?);
            let listener = TcpListener::from_std(socket).map_err(resource_error)?;
            let port = purpose.port();
            let tasks = &mut this.tasks;
            let peers = this.peers.clone();
            match purpose {
                Purpose::Client { .. } | Purpose::MixedClient => {
                    let api = api.accepting_with(purpose.security(&security));
                    let threads = threads.clone();
                    let listener = ThreadedListener { listener, threads };
                    tasks.spawn(api.serve_tcp_clients(listener, port, this.clients.clone()))
                }
                Purpose::Peer => tasks.spawn(api.serve_tcp_peers(listener, peers)),
                Purpose::Metrics { .. } => tasks.spawn(api.serve_metrics(listener, port, peers)),
            };
        }
        let client = ports.client.bound;
        // A port closes only with its last handle.
        drop(ports);
        this.spawn(api.run_background());
        this.spawn(hstore_api::monitor_clock(node.clone(), security.clone()));
        this.required_auth = RequiredAuth::new(&node, &api, settings, &security);
        if let Some(auth) = this.required_auth.clone() {
            this.spawn(auth.maintain());
        }
        if settings.security.supplied.is_none() {
            this.spawn(certificates.clone().maintain(node.subscribe_trust()));
        }
        if !settings.no_mdns && !client.ip().is_loopback() {
            let status = node.status();
            let id = node.cluster_id().to_string();
            let name = status.cluster_name;
            let instance = format!("{id}-{}", status.node);
            match Advertisement::start(&instance, &name, &id, client) {
                Ok(advertisement) => this.spawn(async move {
                    let _advertised = advertisement;
                    std::future::pending::<()>().await;
                }),
                Err(error) => tracing::warn!(%error, "joining nodes will need this node's address"),
            }
        }
        if let Some(uses_tls) = settings.advertise_peer_tls {
            this.spawn(super::peer_url::assign(node.clone(), uses_tls));
        }
        if let Some(seeds) = seeds {
            this.spawn(seeds);
        }
        if let Some(survivors) = survivors {
            this.spawn(survivors);
        }
        Ok(this)
    }

    /// Runs `task` until the client listeners stop.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.clients.clone().run_until_cancelled_owned(task);
        self.tasks.spawn(async move {
            task.await;
        });
    }
}
