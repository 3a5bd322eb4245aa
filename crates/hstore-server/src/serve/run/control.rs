//! Shutdown requests, sent from API handlers to the main task over a bounded channel.
//!
//! The first request determines the outcome. A later, more forceful request can speed up the
//! shutdown but never cancels it.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_core::id::{ClusterId, NodeId};
use hstore_proto::hstore::v1::StartResponse;
use tokio::sync::mpsc;
use tonic::Status;

use super::local_nodes;
use crate::serve::formation::Exchange;
use crate::serve::gate::{Cause, Gate};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownMode {
    /// Exit immediately, like `SIGKILL`.
    Kill,
    /// Stop gracefully, then start again with the recorded settings.
    Restart,
    /// Like `Stop`, but the process then waits for another request.
    Standby,
    /// Reject new requests, transfer leadership, drain, sync and exit.
    Stop,
    /// Like `Stop`, but without time to drain.
    StopNow,
}

const CHANNEL_CAPACITY: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct ShutdownHandle {
    sender: mpsc::Sender<ShutdownMode>,
    /// Answers the peers that are forming a cluster.
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) gate: Arc<Gate>,
}

impl ShutdownHandle {
    pub(crate) fn new() -> (ShutdownHandle, mpsc::Receiver<ShutdownMode>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        (
            ShutdownHandle {
                sender,
                exchange: Arc::default(),
                gate: Arc::default(),
            },
            receiver,
        )
    }

    /// Requests a shutdown without waiting for it.
    pub(crate) fn request(&self, mode: ShutdownMode) {
        // If the channel is full or closed, a shutdown is already under way.
        let _dropped = self.sender.try_send(mode);
    }
}

impl hstore_api::Lifecycle for ShutdownHandle {
    fn stop(&self, graceful: bool) {
        self.request(if graceful {
            ShutdownMode::Stop
        } else {
            ShutdownMode::StopNow
        });
    }

    fn kill(&self) {
        self.request(ShutdownMode::Kill);
    }

    fn restart(&self) {
        self.request(ShutdownMode::Restart);
    }

    fn standby(&self) -> bool {
        self.request(ShutdownMode::Standby);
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
