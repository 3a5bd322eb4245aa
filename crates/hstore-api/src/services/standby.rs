//! hstore's Standby service on a running node (docs/adr/0031).
//!
//! Invariants:
//! - Users and signing keys are sent only to a current member, over its own peer connection.
//! - A member is reported as in standby only while its `FollowCluster` stream is open.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use hstore_core::auth::Auth;
use hstore_core::codec::{encode_auth, encode_membership};
use hstore_core::error::ErrorCode;
use hstore_core::id::{AuthRevision, ClusterId, NodeId};
use hstore_node::{LeaderState, Node, NodeError};
use hstore_proto::hstore::v1::standby_server::Standby;
use hstore_proto::hstore::v1::{
    ClusterDescription, EnterStandbyRequest, EnterStandbyResponse, FollowClusterRequest,
    FollowClusterResponse, GetStandbyRequest, GetStandbyResponse, MemberStatus, Role,
};
use hstore_proto::status;
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::context::ApiContext;
use super::lifecycle::Lifecycle;
use super::render::index_or_zero;
use crate::errors::{node_error, with_remedy};
use crate::options::ApiConfig;
use crate::pipeline::call::{CallContext, RpcResult, connection};

/// Lets a follower detect a dead connection.
const HEARTBEAT: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(250);

/// One entry for each open `FollowCluster` stream, which the memory budget bounds.
static FOLLOWERS: Mutex<Vec<FollowClusterRequest>> = Mutex::new(Vec::new());

pub(crate) struct StandbyService {
    node: Node,
    lifecycle: Arc<dyn Lifecycle>,
    options: ApiConfig,
}

impl StandbyService {
    pub(crate) fn new(context: &ApiContext, options: &ApiConfig) -> StandbyService {
        StandbyService {
            node: context.node.clone(),
            lifecycle: Arc::clone(&context.lifecycle),
            options: options.clone(),
        }
    }
}

implement!(
    #[service]
    impl Standby for StandbyService {
        type FollowClusterStream = BoxStream<FollowClusterResponse>;

        async fn enter_standby(
            &self,
            request: Request<EnterStandbyRequest>,
        ) -> RpcResult<EnterStandbyResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let own = self.node.status();
            let membership = &own.leader_state.membership;
            if self.options.is_forming() || !membership.members.contains_key(&own.node) {
                return Err(refusal(
                    ErrorCode::MembershipBusy,
                    "the node is still joining its cluster. Try again once it is ready",
                ));
            }
            let asking = timeout_at(
                call.deadline,
                self.node.prepare_stop(request.get_ref().force),
            );
            let leaving = match asking.await.unwrap_or(Err(NodeError::Timeout)) {
                Err(NodeError::Unhealthy(cause)) => {
                    let remedy =
                        "Start another voter first, or pass --force (over HTTP, force=true)";
                    let detail = format!("{cause}. {remedy}");
                    return Err(refusal(ErrorCode::ClusterUnhealthy, &detail));
                }
                result => result.map_err(node_error)?,
            };
            if !self.lifecycle.standby() {
                return Err(status::failure(
                    ErrorCode::Unsupported,
                    "this process has no standby",
                ));
            }
            // It lasts until the node has stopped.
            std::mem::forget(leaving);
            Ok(Response::new(EnterStandbyResponse {}))
        }

        async fn get_standby(
            &self,
            _request: Request<GetStandbyRequest>,
        ) -> RpcResult<GetStandbyResponse> {
            Ok(Response::new(GetStandbyResponse::default()))
        }

        async fn follow_cluster(
            &self,
            request: Request<FollowClusterRequest>,
        ) -> RpcResult<Self::FollowClusterStream> {
            let member = *request.get_ref();
            let cluster = self.node.cluster_id();
            if !connection(&request)?
                .caller
                .may_be(cluster, NodeId(member.node_id))
            {
                let detail =
                    "only a member may follow the cluster. Use its certificate and the peer port";
                return Err(refusal(ErrorCode::InvalidArgument, detail));
            }
            if member.cluster_id != cluster.0 {
                let detail = format!("this node belongs to cluster {cluster}");
                return Err(status::failure(ErrorCode::ClusterMismatch, detail));
            }
            let follower = Follower::new(&self.node, member);
            let updates = stream::unfold(follower, |mut follower| async {
                Some((Ok(follower.next().await?), follower))
            });
            Ok(Response::new(updates.boxed()))
        }
    }
);

/// The stream to one member in standby.
struct Follower {
    node: Node,
    member: FollowClusterRequest,
    auth_changes: watch::Receiver<Arc<Auth>>,
    state: watch::Receiver<LeaderState>,
    sent: Option<(AuthRevision, bool)>,
    pause: Duration,
}

impl Follower {
    fn new(node: &Node, member: FollowClusterRequest) -> Follower {
        followers().push(member);
        Follower {
            node: node.clone(),
            member,
            auth_changes: node.subscribe_auth(),
            state: node.leader_state(),
            sent: None,
            pause: Duration::ZERO,
        }
    }

    async fn next(&mut self) -> Option<FollowClusterResponse> {
        tokio::select! {
            // The handle must not outlive the node.
            biased;
            _reason = self.node.failed() => return None,
            changed = self.state.changed() => changed.ok()?,
            changed = self.auth_changes.changed() => changed.ok()?,
            () = sleep(self.pause) => {}
        }
        let auth = self.node.auth();
        let status = self.node.status();
        let membership = &status.leader_state.membership;
        let mut update = FollowClusterResponse::default();
        // A removal makes the follower erase its keys, so it must be final.
        if index_or_zero(membership.log_id) <= index_or_zero(status.committed) {
            update.membership = encode_membership(membership);
            self.pause = HEARTBEAT;
        } else {
            self.pause = POLL;
        }
        let listed = membership.members.get(&NodeId(self.member.node_id));
        let is_member = listed.is_some_and(|it| it.incarnation.0 == self.member.incarnation);
        if is_member && self.sent < Some(position(&auth)) {
            update.auth = encode_auth(&auth);
            self.sent = Some(position(&auth));
        }
        Some(update)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let mut all = followers();
        if let Some(index) = all.iter().position(|member| *member == self.member) {
            all.swap_remove(index);
        }
    }
}

/// Returns whether the member is in standby and in contact with this process.
pub(crate) fn is_follower(cluster: ClusterId, node: NodeId) -> bool {
    followers()
        .iter()
        .any(|it| (it.cluster_id, it.node_id) == (cluster.0, node.0))
}

/// Marks the unreachable members that are in standby.
pub(crate) fn mark_followers(cluster: &mut ClusterDescription) {
    for row in cluster.members.iter_mut().filter(|row| !row.reachable) {
        let node = row.member.as_ref().map_or(0, |member| member.node_id);
        if is_follower(ClusterId(cluster.cluster_id), NodeId(node)) {
            mark(row);
        }
    }
}

pub(crate) fn mark(row: &mut MemberStatus) {
    row.set_role(Role::Stopped);
    "in standby".clone_into(&mut row.problem);
}

/// Orders auth states by age. Only enabling authentication leaves the revision unchanged.
pub(crate) fn position(auth: &Auth) -> (AuthRevision, bool) {
    (auth.revision(), auth.is_enabled())
}

fn followers() -> MutexGuard<'static, Vec<FollowClusterRequest>> {
    FOLLOWERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn refusal(code: ErrorCode, detail: &str) -> Status {
    with_remedy(code, status::text(code), detail)
}
