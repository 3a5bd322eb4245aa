//! Serves the ports of a node that has no cluster yet.

pub(super) mod rounds;

use std::path::Path;
use std::time::Duration;

use hstore_api::{HostGuard, WaitingApi};
use hstore_term::CommandError;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::ports::{Ports, Purpose};
use crate::serve::errors::resource_error;
use crate::serve::security::api_config;
use crate::settings::Settings;

/// How long [`WaitingListeners::release`] waits for connections to close.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(50);

/// Listeners whose connections close when this is dropped.
#[derive(Default)]
pub(crate) struct WaitingListeners {
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

impl WaitingListeners {
    pub(crate) fn start(
        api: &WaitingApi,
        ports: &Ports,
        settings: &Settings,
        data: &Path,
        is_wanted: impl Fn(&Purpose) -> bool,
    ) -> Result<WaitingListeners, CommandError> {
        let hosts = HostGuard::new(&ports.client.advertised, &settings.allowed_hosts);
        let api = api.clone().with_guards(hosts, api_config(settings, data));
        let mut listeners = WaitingListeners::default();
        let sockets = ports.sockets(settings).map_err(resource_error)?;
        for (purpose, socket) in sockets
            .into_iter()
            .filter(|(purpose, _)| is_wanted(purpose))
        {
            let listener = TcpListener::from_std(socket).map_err(resource_error)?;
            let port = purpose.port();
            let stop = listeners.stop.clone();
            let mut api = api.clone();
            api.security = purpose.security(&api.security);
            let is_for_clients = matches!(purpose, Purpose::Client { .. } | Purpose::MixedClient);
            listeners
                .tasks
                .spawn(api.serve(listener, port, is_for_clients, stop));
        }
        Ok(listeners)
    }

    /// Returns once no connection can respond any more.
    pub(crate) async fn shutdown(&mut self) {
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
    }

    /// Stops accepting connections. Unlike `shutdown`, it is not held up by a stalled client.
    pub(crate) async fn release(&mut self) {
        let _closing = timeout(RELEASE_TIMEOUT, self.shutdown()).await;
    }
}

impl Drop for WaitingListeners {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
