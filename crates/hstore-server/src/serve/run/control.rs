//! Connects the API's management requests to the parts of the process that carry them out.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::id::{ClusterId, NodeId};
use hstore_proto::hstore::v1::StartResponse;
use tonic::Status;

use super::local_nodes;
use crate::serve::formation::Exchange;
use crate::serve::gate::{Cause, Gate};
use crate::serve::shutdown_request::{ShutdownHandle, ShutdownMode};

#[derive(Clone, Debug)]
pub(crate) struct Control {
    pub(crate) shutdown: ShutdownHandle,
    /// Answers the peers that are forming a cluster.
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) gate: Arc<Gate>,
}

impl Control {
    pub(crate) fn new(shutdown: ShutdownHandle) -> Control {
        Control {
            shutdown,
            exchange: Arc::default(),
            gate: Arc::default(),
        }
    }
}

impl hstore_api::Lifecycle for Control {
    fn stop(&self, graceful: bool) {
        self.shutdown.request(if graceful {
            ShutdownMode::Stop
        } else {
            ShutdownMode::StopNow
        });
    }

    fn kill(&self) {
        self.shutdown.request(ShutdownMode::Kill);
    }

    fn restart(&self) {
        self.shutdown.request(ShutdownMode::Restart);
    }

    fn standby(&self) -> bool {
        self.shutdown.request(ShutdownMode::Standby);
        true
    }

    fn awaits_members(&self) -> bool {
        self.gate.has(Cause::Forming)
    }

    fn formation(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.exchange.respond(message)
    }

    fn takeover(&self) -> Option<hstore_api::Takeover> {
        self.exchange.takeover()
    }

    fn etcd_request(&self, peer_urls: &str) {
        self.exchange.record_etcd(peer_urls);
    }

    fn is_stopped_here(&self, cluster: ClusterId, node: NodeId) -> bool {
        local_nodes::is_stopped(cluster, node)
    }

    fn start(
        &self,
        cluster: ClusterId,
        node: NodeId,
    ) -> BoxFuture<'static, Result<StartResponse, Status>> {
        local_nodes::start(cluster, node).boxed()
    }
}
