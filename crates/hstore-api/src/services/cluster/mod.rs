//! hstore's Cluster service: cluster status, membership changes and leadership transfer.

mod admission;
pub(crate) mod allocation;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, NodeId};
use hstore_core::membership::Member;
use hstore_core::settings::Settings;
use hstore_core::validate;
use hstore_node::{JoinProgress, LeaderState, Node, NodeError};
use hstore_proto::hstore::v1;
use hstore_proto::hstore::v1::cluster_server::Cluster;
use hstore_proto::hstore::v1::{
    AddMemberProgress, AddMemberRequest, AllocateNodeRequest, AllocateNodeResponse,
    ClusterDescription, DescribeRequest, RemoveMemberRequest, RemoveMemberResponse,
    TransferLeaderRequest, TransferLeaderResponse, add_member_progress,
};
use hstore_proto::status;
use hstore_tls::Security;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use self::allocation::allocate;
use super::lifecycle::Lifecycle;
use super::peer_urls::PeerUrls;
use super::render;
use super::survey::{MEMBER_REPORT_TIMEOUT, describe};
use crate::errors::{invalid_request, node_error};
use crate::pipeline::authorize::require_root;
use crate::pipeline::call::{CallContext, RpcResult, connection};

/// The default time a joining node has to catch up. Repeating the request resumes the join.
const JOIN_TIMEOUT_DEFAULT: Duration = Duration::from_mins(10);

/// How often a `ClusterWatcher` polls for changes other than leader, membership and settings.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) node: Node,
    pub(crate) security: Security,
    pub(crate) initial_peers: Arc<[String]>,
    pub(crate) lifecycle: Arc<dyn Lifecycle>,
}

implement!(
    #[service]
    impl Cluster for ClusterService {
        type DescribeStream = BoxStream<ClusterDescription>;
        type AddMemberStream = BoxStream<AddMemberProgress>;

        async fn describe(
            &self,
            request: Request<DescribeRequest>,
        ) -> RpcResult<Self::DescribeStream> {
            let call = CallContext::new(&request, &self.node)?;
            let DescribeRequest { watch, with_stats } = request.into_inner();
            if watch {
                let watcher = ClusterWatcher {
                    leader_state: self.node.leader_state(),
                    settings: self.node.subscribe_settings(),
                    node: self.node.clone(),
                    with_stats,
                    last_sent: None,
                };
                let responses = stream::unfold(watcher, |mut watcher| async {
                    let description = watcher.next().await?;
                    Some((Ok(description), watcher))
                });
                return Ok(Response::new(responses.boxed()));
            }
            let description = describe(&self.node, with_stats, Some(call.deadline)).await;
            Ok(Response::new(stream::iter([Ok(description)]).boxed()))
        }

        async fn allocate_node(
            &self,
            request: Request<AllocateNodeRequest>,
        ) -> RpcResult<AllocateNodeResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let connection = Arc::clone(connection(&request)?);
            let request = request.into_inner();
            let incarnation = Incarnation(request.incarnation);
            self.check_names(&request, incarnation, call.deadline)
                .await?;
            validate::address(&request.peer_address).map_err(invalid_request)?;
            require_root(&self.node, &call.principal, call.deadline).await?;
            let name = &request.name;
            let address = &request.peer_address;
            Box::pin(self.admit(&connection, name, address, None, &call)).await?;
            let node = &self.node;
            let security = &self.security;
            let allocation =
                Box::pin(allocate(PeerUrls { node, security }, &request, &call)).await?;
            Ok(Response::new(AllocateNodeResponse {
                cluster_id: allocation.cluster.0,
                cluster_name: allocation.cluster_name,
                node_id: allocation.node.0,
                members: allocation
                    .membership
                    .members
                    .into_iter()
                    .map(|(node, member)| render::member(node, member))
                    .collect(),
            }))
        }

        async fn add_member(
            &self,
            request: Request<AddMemberRequest>,
        ) -> RpcResult<Self::AddMemberStream> {
            let call = CallContext::with_timeout(&request, &self.node, JOIN_TIMEOUT_DEFAULT)?;
            let connection = Arc::clone(connection(&request)?);
            let request = request.into_inner();
            let moved = request.moved;
            let (node, member) = parse_member(request)?;
            require_root(&self.node, &call.principal, call.deadline).await?;
            // The leader checks the incarnation of a member that moves or continues its join.
            if !moved && !self.node.roster().membership.members.contains_key(&node) {
                let name = &member.name;
                let address = &member.peer_address;
                let serving = Some(member.incarnation);
                Box::pin(self.admit(&connection, name, address, serving, &call)).await?;
            }
            if moved {
                let result = self.node.move_member(node, member, call.deadline).await;
                result.map_err(node_error)?;
                return Ok(Response::new(stream::empty().boxed()));
            }
            let progress = self.node.add_member(node, member, call.deadline);
            let responses = ReceiverStream::new(progress).map(|step| match step {
                Ok(step) => Ok(render_progress(step)),
                Err(error) => Err(node_error(error)),
            });
            Ok(Response::new(responses.boxed()))
        }

        async fn remove_member(
            &self,
            request: Request<RemoveMemberRequest>,
        ) -> RpcResult<RemoveMemberResponse> {
            let call = CallContext::new(&request, &self.node)?;
            require_root(&self.node, &call.principal, call.deadline).await?;
            self.node
                .remove_member(NodeId(request.into_inner().node_id), call.deadline)
                .await
                .map_err(node_error)?;
            super::trust::record_removal(&self.node, &call).await;
            Ok(Response::new(RemoveMemberResponse {}))
        }

        async fn transfer_leader(
            &self,
            request: Request<TransferLeaderRequest>,
        ) -> RpcResult<TransferLeaderResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let to = match request.into_inner().node_id {
                0 => None,
                node => Some(NodeId(node)),
            };
            require_root(&self.node, &call.principal, call.deadline).await?;
            let result = self.node.transfer_leader(to, call.deadline).await;
            let leader = result.map_err(node_error)?;
            Ok(Response::new(TransferLeaderResponse { leader: leader.0 }))
        }
    }
);

impl ClusterService {
    /// Rejects a wrong cluster name or a duplicate node name before a node ID is allocated. The
    /// leader checks the name again when it adds the member.
    ///
    /// An unreachable member does not count as a duplicate: it may be the caller, rejoining after
    /// losing its disk.
    async fn check_names(
        &self,
        request: &AllocateNodeRequest,
        incarnation: Incarnation,
        deadline: Instant,
    ) -> Result<(), Status> {
        let status = self.node.status();
        if !request.cluster_name.is_empty() && request.cluster_name != status.cluster_name {
            let detail = format!("this cluster is named {}", status.cluster_name);
            return Err(status::failure(ErrorCode::ClusterMismatch, detail));
        }
        let members = status.leader_state.membership.members.iter();
        let conflicts = members.filter(|(_, member)| {
            let names = [member.name.as_str(), member.startup_name()];
            names.contains(&request.name.as_str()) && member.incarnation != incarnation
        });
        let holders: Vec<NodeId> = conflicts.map(|(holder, _)| *holder).collect();
        if holders.is_empty() {
            return Ok(());
        }
        let deadline = deadline.min(Instant::now() + MEMBER_REPORT_TIMEOUT);
        let mut members = self.node.cluster(deadline).await.into_iter();
        let reachable = members.find(|row| holders.contains(&row.node) && row.answer.is_some());
        reachable.map_or(Ok(()), |row| {
            Err(node_error(NodeError::NameTaken {
                name: request.name.clone(),
                holder: row.node,
            }))
        })
    }
}

/// The state of a Describe stream in watch mode.
struct ClusterWatcher {
    node: Node,
    leader_state: watch::Receiver<LeaderState>,
    with_stats: bool,
    settings: watch::Receiver<Arc<Settings>>,
    /// The last description sent, with uptimes zeroed because they always change.
    last_sent: Option<ClusterDescription>,
}

impl ClusterWatcher {
    /// Waits for the description to change and returns it, or `None` once the node has stopped.
    async fn next(&mut self) -> Option<ClusterDescription> {
        loop {
            if self.last_sent.is_some() {
                tokio::select! {
                    biased; // Check for shutdown first, so that a stopped node sends nothing.
                    _reason = self.node.failed() => return None,
                    changed = self.leader_state.changed() => changed.ok()?,
                    changed = self.settings.changed() => changed.ok()?,
                    () = tokio::time::sleep(DESCRIBE_INTERVAL) => {}
                }
            }
            let description = describe(&self.node, self.with_stats, None).await;
            let mut normalized = description.clone();
            for row in &mut normalized.members {
                row.uptime_ms = 0;
            }
            if self.last_sent.as_ref() != Some(&normalized) {
                self.last_sent = Some(normalized);
                return Some(description);
            }
        }
    }
}

fn parse_member(request: AddMemberRequest) -> Result<(NodeId, Member), Status> {
    let v1::Member {
        node_id,
        name,
        peer_address,
        client_address,
        incarnation,
        // The cluster maintains this field, so the client's value is ignored.
        started_as: _,
    } = request.member.ok_or_else(|| missing("the member"))?;
    let table = [
        (node_id == 0, "the node ID"),
        (incarnation == 0, "the incarnation"),
        (name.is_empty(), "the name"),
        (peer_address.is_empty(), "the peer address"),
        (client_address.is_empty(), "the client address"),
    ];
    if let Some((_, field)) = table.into_iter().find(|(is_missing, _)| *is_missing) {
        return Err(missing(field));
    }
    let member = Member {
        name,
        started_as: None,
        peer_address,
        client_address,
        incarnation: Incarnation(incarnation),
    };
    Ok((NodeId(node_id), member))
}

fn missing(field: &str) -> Status {
    status::failure(ErrorCode::InvalidArgument, format!("{field} is missing"))
}

fn render_progress(step: JoinProgress) -> AddMemberProgress {
    use add_member_progress::{AwaitingPromotion, CatchingUp, Learner, Step, Voter};
    let step = match step {
        JoinProgress::Learner => Step::Learner(Learner {}),
        JoinProgress::CatchingUp { behind } => Step::CatchingUp(CatchingUp { behind }),
        JoinProgress::Voter => Step::Voter(Voter {}),
        JoinProgress::AwaitingPromotion => Step::AwaitingPromotion(AwaitingPromotion {}),
    };
    AddMemberProgress { step: Some(step) }
}
