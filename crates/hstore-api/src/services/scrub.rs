//! hstore's Scrub service: starts a scrub of this node and reports on it.

use hstore_node::Node;
use hstore_proto::hstore::v1::{
    self, GetScrubRequest, ScrubDamage, ScrubStatus, StartScrubRequest,
};
use tonic::{Request, Response};

use crate::errors::node_error;
use crate::pipeline::call::RpcResult;

#[derive(Clone, Debug)]
pub(crate) struct ScrubService {
    pub(crate) node: Node,
}

implement!(
    #[service]
    impl v1::scrub_server::Scrub for ScrubService {
        async fn start_scrub(
            &self,
            _request: Request<StartScrubRequest>,
        ) -> RpcResult<ScrubStatus> {
            self.node.start_scrub().map_err(node_error)?;
            Ok(Response::new(render(&self.node)))
        }

        async fn get_scrub(&self, _request: Request<GetScrubRequest>) -> RpcResult<ScrubStatus> {
            Ok(Response::new(render(&self.node)))
        }
    }
);

fn render(node: &Node) -> ScrubStatus {
    let status = node.scrub_status();
    let replacements = node.replacements().1.into_iter().map(|it| ScrubDamage {
        component: "member".to_owned(),
        description: it.reason,
        repaired: true,
        action: format!("the old files were moved to replaced-{}", it.old_id),
    });
    let damage = status.damage.into_iter().map(|damage| ScrubDamage {
        component: damage.component,
        description: damage.description,
        repaired: damage.is_repaired,
        action: damage.action,
    });
    ScrubStatus {
        running: status.is_running,
        verified_bytes: status.verified_bytes,
        total_bytes: status.total_bytes,
        finished_ms: status.finished_ms,
        damage: damage.chain(replacements).collect(),
        skipped: status.skipped,
    }
}
