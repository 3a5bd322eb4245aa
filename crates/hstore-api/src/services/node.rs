//! hstore's Node service: status, diagnostics, logs and process control.

use std::sync::Arc;

use hstore_core::id::NodeId;
use hstore_doctor::problem::sentence;
use hstore_node::{Node, NodeError};
use hstore_proto::hstore::v1::{
    self, ExamineRequest, ExamineResponse, KillRequest, KillResponse, LogLine, LogsRequest,
    LogsResponse, NodeStatusRequest, NodeStatusResponse, PastRequest, PastResponse, RestartRequest,
    RestartResponse, StartRequest, StartResponse, StopRequest, StopResponse,
};
use hstore_runtime::telemetry::logging::{LogRecord, RECENT};
use hstore_runtime::telemetry::process::Stat;
use hstore_tls::Security;
use tonic::{Request, Response};

use super::lifecycle::Lifecycle;
use super::render;
use crate::errors::node_error;
use crate::host_probe::HostProbe;
use crate::pipeline::admit::response::{permit, within};
use crate::pipeline::call::{CallContext, RpcResult};
use crate::stats::{self, DAY_METADATA, StatsHistory, missing_settings, problems};

/// The number of log lines returned if the request sets no limit.
const LOG_LINES_DEFAULT: usize = 500;

#[derive(Clone)]
pub(crate) struct NodeService {
    pub(crate) node: Node,
    pub(crate) lifecycle: Arc<dyn Lifecycle>,
    pub(crate) data_dir: String,
    pub(crate) host_probe: HostProbe,
    pub(crate) security: Security,
    pub(crate) cluster_variables: Arc<[&'static str]>,
    pub(crate) stats_history: Arc<StatsHistory>,
}

implement!(
    #[service]
    impl v1::node_server::Node for NodeService {
        async fn status(
            &self,
            request: Request<NodeStatusRequest>,
        ) -> RpcResult<NodeStatusResponse> {
            let missing = missing_settings::problems(&self.node, &self.cluster_variables).await;
            let status = self.node.status();
            let resident_bytes = Stat::read().map_or(0, |stat| stat.resident_bytes());
            let data_dir = self.data_dir.clone();
            let sync_time = self.node.majority_sync_time();
            let mut response = render::node_status(status, data_dir, resident_bytes, sync_time);
            let auth = self.node.auth();
            let call = CallContext::new(&request, &self.node);
            let is_root = call.is_ok_and(|it| auth.check_root(&it.principal).is_ok());
            let mut problems = problems::of_node(&self.node, &self.security);
            problems.extend(crate::clock::problems(&self.node).await);
            problems.extend(self.stats_history.limits.problems());
            problems.extend(crate::descriptors::problems());
            problems.extend(stats::credentials::problem(&auth, is_root));
            problems.extend(self.stats_history.elections.problem());
            problems.extend(missing);
            response.problems.extend(problems.iter().map(sentence));
            response.typed_problems = problems;
            response.stats = stats::decode(&self.node.note());
            Ok(Response::new(response))
        }

        async fn examine(&self, request: Request<ExamineRequest>) -> RpcResult<ExamineResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let disk = if request.into_inner().disk {
                Some(self.host_probe.disk(call.deadline).await)
            } else {
                None
            };
            Ok(Response::new(ExamineResponse {
                node_id: self.node.status().node.0,
                // Read after the disk probe, so that the caller can separate clock skew from latency.
                clock_us: HostProbe::clock_us(),
                connections_max: self.host_probe.connections_max(),
                disk,
            }))
        }

        async fn stop(&self, request: Request<StopRequest>) -> RpcResult<StopResponse> {
            self.lifecycle.stop(request.into_inner().graceful);
            Ok(Response::new(StopResponse {}))
        }

        async fn kill(&self, _request: Request<KillRequest>) -> RpcResult<KillResponse> {
            self.lifecycle.kill();
            Ok(Response::new(KillResponse {}))
        }

        async fn restart(&self, _request: Request<RestartRequest>) -> RpcResult<RestartResponse> {
            self.lifecycle.restart();
            Ok(Response::new(RestartResponse {}))
        }

        async fn start(&self, request: Request<StartRequest>) -> RpcResult<StartResponse> {
            let node = NodeId(request.into_inner().node_id);
            let status = self.node.status();
            // A node that was removed from the cluster can only be started manually.
            if !status.leader_state.membership.members.contains_key(&node) {
                return Err(node_error(NodeError::MemberNotFound(node)));
            }
            let started = self.lifecycle.start(status.cluster, node).await?;
            Ok(Response::new(started))
        }

        async fn logs(&self, request: Request<LogsRequest>) -> RpcResult<LogsResponse> {
            within(&*permit(&request)?, || recent_logs(*request.get_ref())).await
        }

        async fn past(&self, request: Request<PastRequest>) -> RpcResult<PastResponse> {
            let history = &self.stats_history;
            let node = self.node.status().node.0;
            within(&*permit(&request)?, || {
                if request.metadata().contains_key(DAY_METADATA) {
                    history.day.to_response(node)
                } else {
                    history.to_response(node)
                }
            })
            .await
        }
    }
);

pub(crate) fn recent_logs(LogsRequest { after, limit }: LogsRequest) -> LogsResponse {
    let limit = match limit as usize {
        0 => LOG_LINES_DEFAULT,
        limit => limit,
    };
    let page = RECENT.after(after, limit);
    let line = |line: LogRecord| LogLine {
        number: line.number,
        time_ms: line.time_ms,
        level: line.level.to_owned(),
        target: line.target,
        text: line.text,
    };
    LogsResponse {
        lines: page.lines.into_iter().map(line).collect(),
        last: page.last,
        missed: page.missed,
    }
}
