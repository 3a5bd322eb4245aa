//! The interface through which the Node service controls this process and other local nodes.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_client::TAKEOVER_METADATA;
use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_doctor::Takeover;
use hstore_proto::hstore::v1::StartResponse;
use hstore_proto::metadata::FORMATION;
use hstore_proto::status;
use hstore_tls::{Access, Caller};
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

/// Controls the server process. `stop`, `kill` and `restart` only request the action and return
/// immediately, so that the response is sent before the process exits.
pub trait Lifecycle: Send + Sync {
    /// Stops the node. A graceful stop transfers leadership and drains pending requests. Otherwise,
    /// only in-flight disk writes are completed.
    fn stop(&self, graceful: bool);

    /// Exits immediately, as if by SIGKILL.
    fn kill(&self);

    /// Stops gracefully, then starts again with the recorded settings.
    fn restart(&self);

    /// Stops gracefully, but keeps the process in standby. Returns whether the process can do that,
    /// which by default it cannot.
    fn standby(&self) -> bool {
        false
    }

    /// Returns whether the member is a stopped node on this host. The default implementation
    /// returns `false`.
    fn is_stopped_here(&self, _cluster: ClusterId, _node: NodeId) -> bool {
        false
    }

    /// Starts a stopped node on this host and waits until it is ready. The default implementation
    /// returns an error.
    fn start(
        &self,
        _cluster: ClusterId,
        _node: NodeId,
    ) -> BoxFuture<'static, Result<StartResponse, Status>> {
        let detail = "this node cannot start other nodes on its host";
        std::future::ready(Err(status::failure(ErrorCode::NodeNotFound, detail))).boxed()
    }

    /// Returns whether a node that refuses clients does so because its new cluster lacks members.
    fn awaits_members(&self) -> bool {
        true
    }

    /// Replies to the message of a peer that is forming a cluster. The default takes no part.
    fn formation(&self, _message: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// Reports a Raft request from the etcd member with `peer_urls` to a node without a cluster.
    fn etcd_request(&self, _peer_urls: &str) {}

    /// Returns the state of a takeover from etcd that is unfinished or has left a problem. Requests
    /// call this, so it must not block.
    fn takeover(&self) -> Option<Takeover> {
        None
    }
}

/// Returns the metadata of the response to a probe with the metadata `request`.
pub(crate) fn probe_metadata(
    lifecycle: &dyn Lifecycle,
    caller: &Caller,
    request: &MetadataMap,
) -> MetadataMap {
    let message = request
        .get_bin(FORMATION)
        .filter(|_| caller.access == Access::Peer);
    let mut response = MetadataMap::new();
    if let Some(reply) = message.and_then(|message| lifecycle.formation(&message.to_bytes().ok()?))
    {
        response.insert_bin(FORMATION, MetadataValue::from_bytes(&reply));
    }
    if request.contains_key(TAKEOVER_METADATA)
        && let Some(takeover) = lifecycle.takeover()
    {
        let json = takeover.to_json().to_string();
        response.insert_bin(
            TAKEOVER_METADATA,
            MetadataValue::from_bytes(json.as_bytes()),
        );
    }
    response
}
