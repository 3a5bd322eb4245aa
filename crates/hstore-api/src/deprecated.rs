//! The released ways to configure the API, which convert to an [`ApiConfig`].

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hstore_etcd_snapshot::password as bcrypt;
use hstore_node::Node;
use hstore_tls::Security;

use crate::{Api, ApiConfig, ApiContext, Keepalive, Lifecycle, StandbyApi, StartSettings};

/// The options of an [`Api`]. The default serves plaintext.
#[derive(Clone, Debug, Default)]
pub struct ApiOptions {
    /// The TLS configuration of all ports.
    pub security: Security,
    /// Whether the advertised client listener is an `http://` URL.
    pub is_plaintext_only: bool,
    /// While set, the node is not ready, and the client port serves only diagnostics and methods
    /// that need no credentials.
    pub forming: Arc<AtomicBool>,
    /// The seeds that belong to another cluster, as reported by `Discovery.Probe`.
    pub foreign_seeds: Arc<Mutex<Vec<String>>>,
    /// The HTTP/2 ping settings.
    pub keepalive: Keepalive,
    /// Whether the Snapshot RPC sends etcd's file format, unless the request asks for hstore's.
    pub sends_etcd_snapshots: bool,
    /// Whether new passwords are hashed with bcrypt, which etcd can verify, instead of Argon2id.
    pub uses_bcrypt: bool,
}

impl ApiOptions {
    fn into_config(self, settings: &StartSettings) -> ApiConfig {
        ApiConfig {
            security: self.security,
            is_plaintext_only: self.is_plaintext_only,
            forming: self.forming,
            foreign_seeds: self.foreign_seeds,
            keepalive: self.keepalive,
            sends_etcd_snapshots: self.sends_etcd_snapshots,
            bcrypt_cost: self.uses_bcrypt.then_some(bcrypt::COST),
            token_lifetime: settings.token_lifetime,
            token_idle_timeout: settings.token_idle_timeout,
            audit_log: settings.audit_log.clone(),
            streams_max: settings.streams_max,
            ..ApiConfig::default()
        }
    }
}

impl Api {
    /// Creates the services. `connections_max` covers all client listeners together.
    pub fn new(context: ApiContext, options: ApiOptions, connections_max: usize) -> Api {
        let config = options.into_config(&context.settings);
        Api::with_config(context, config, connections_max)
    }
}

impl StandbyApi {
    /// Copies the identity, members and users of a node that is about to stop.
    pub fn new(
        node: &Node,
        settings: &StartSettings,
        lifecycle: Arc<dyn Lifecycle>,
        data_dir: String,
    ) -> StandbyApi {
        let config = ApiOptions::default().into_config(settings);
        StandbyApi::with_config(node, settings, &config, lifecycle, data_dir)
    }
}

impl StartSettings {
    /// Sets how long a login token is valid, and how long it may go unused. The defaults are 90
    /// days and no limit.
    #[must_use]
    pub fn with_token_limits(
        mut self,
        lifetime: Duration,
        idle_timeout: Option<Duration>,
    ) -> StartSettings {
        (self.token_lifetime, self.token_idle_timeout) = (Some(lifetime), idle_timeout);
        self
    }

    /// Enables an audit log of at most `bytes_max` in the directory `dir`.
    #[must_use]
    pub fn with_audit_log(mut self, dir: PathBuf, bytes_max: u64) -> StartSettings {
        self.audit_log = Some((dir, bytes_max));
        self
    }
}
