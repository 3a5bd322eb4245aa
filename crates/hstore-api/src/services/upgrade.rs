//! hstore's Upgrade service: reports on the rollback window, and ends it.

use hstore_core::version::ClusterVersion;
use hstore_node::Node;
use hstore_proto::hstore::v1::upgrade_server::Upgrade;
use hstore_proto::hstore::v1::{FinishUpgradeRequest, GetUpgradeRequest, UpgradeStatus};
use tonic::{Request, Response};

use crate::errors::node_error;
use crate::pipeline::call::{CallContext, RpcResult};

pub(crate) struct UpgradeService {
    pub(crate) node: Node,
}

implement!(
    #[service]
    impl Upgrade for UpgradeService {
        async fn get_upgrade(
            &self,
            request: Request<GetUpgradeRequest>,
        ) -> RpcResult<UpgradeStatus> {
            let call = CallContext::new(&request, &self.node)?;
            let status = self.node.upgrade_status(call.deadline).await;
            Ok(Response::new(render(status.map_err(node_error)?)))
        }

        async fn finish_upgrade(
            &self,
            request: Request<FinishUpgradeRequest>,
        ) -> RpcResult<UpgradeStatus> {
            let call = CallContext::new(&request, &self.node)?;
            let status = self.node.finish_upgrade(call.deadline).await;
            Ok(Response::new(render(status.map_err(node_error)?)))
        }
    }
);

fn render(status: hstore_node::UpgradeStatus) -> UpgradeStatus {
    let oldest_release = ClusterVersion(status.current).first_release();
    let is_open = status.current < status.target;
    UpgradeStatus {
        cluster_version: status.current,
        target_version: status.target,
        oldest_release: oldest_release.unwrap_or_default().to_owned(),
        remaining_ms: if is_open {
            status.remaining_ms
        } else {
            Some(0)
        },
        outdated_members: status.outdated,
        unreachable_members: status.unreachable,
    }
}
