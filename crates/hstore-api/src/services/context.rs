//! What the services need from the process that runs them.

use std::sync::Arc;

use hstore_core::limits::Limits;
use hstore_node::Node;

use super::lifecycle::Lifecycle;
use super::settings::StartSettings;
use crate::host_probe::HostProbe;

/// The dependencies and configuration of the services on the client port.
pub struct ApiContext {
    /// The node that serves requests.
    pub node: Node,
    /// Request size limits.
    pub limits: Limits,
    /// Stops and restarts the process.
    pub lifecycle: Arc<dyn Lifecycle>,
    /// The path of the data directory, for display only.
    pub data_dir: String,
    /// The node's startup settings.
    pub settings: StartSettings,
    /// Host names that the node accepts in addition to its own.
    pub allowed_hosts: Vec<String>,
    /// Probes the host's disk, clock and connection limit.
    pub host_probe: HostProbe,
}
