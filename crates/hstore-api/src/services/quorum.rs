//! hstore's Quorum service: tells whether the cluster can spare some of its members.

use hstore_core::id::NodeId;
use hstore_node::Node;
use hstore_proto::hstore::v1::quorum_server::Quorum;
use hstore_proto::hstore::v1::{CheckStopRequest, CheckStopResponse};
use tonic::{Request, Response};

use crate::errors::node_error;
use crate::pipeline::call::{CallContext, RpcResult};

pub(crate) struct QuorumService {
    pub(crate) node: Node,
}

implement!(
    #[service]
    impl Quorum for QuorumService {
        async fn check_stop(
            &self,
            request: Request<CheckStopRequest>,
        ) -> RpcResult<CheckStopResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let membership = self.node.roster().membership;
            let is_named = |node: &NodeId| request.get_ref().node_ids.contains(&node.0);
            let nodes: Vec<_> = membership
                .members
                .keys()
                .copied()
                .filter(is_named)
                .collect();
            let may_stop = self.node.may_stop(&nodes, call.deadline).await;
            Ok(Response::new(CheckStopResponse {
                ends_quorum: !may_stop.map_err(node_error)?,
                is_whole_cluster: nodes.len() == membership.members.len(),
            }))
        }
    }
);
