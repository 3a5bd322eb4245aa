//! etcd's Maintenance service.

use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::error::ErrorCode;
use hstore_core::id::{NodeId, Revision};
use hstore_node::{Node, NodeError, Role, StoreStatus};
use hstore_proto::etcdserverpb::alarm_request::AlarmAction;
use hstore_proto::etcdserverpb::downgrade_request::DowngradeAction;
use hstore_proto::etcdserverpb::maintenance_server::Maintenance;
use hstore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest,
    StatusRequest, StatusResponse,
};
use hstore_proto::status;
use hstore_storage::store::KeyHash;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::render::ETCD_VERSION;
use super::{catch_up, render, snapshot};
use crate::errors::node_error;
use crate::pipeline::authorize::require_root;
use crate::pipeline::call::{CallContext, RpcResult};

/// The timeout of a defragmentation whose client has set no deadline.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_hours(1);

/// etcd's `HashKV` of an empty store. It replaces 0, which clients take for a missing field.
const EMPTY_HASH: u32 = 1_084_519_789;

#[derive(Clone, Debug)]
pub(crate) struct MaintenanceService {
    pub(crate) node: Node,
    pub(crate) sends_etcd_snapshots: bool,
}

impl MaintenanceService {
    fn header(&self) -> ResponseHeader {
        let revision = self.node.status().store.revision;
        render::header(self.node.header(revision))
    }

    async fn hash_at(
        &self,
        call: CallContext,
        revision: Revision,
    ) -> Result<(Option<ResponseHeader>, KeyHash), Status> {
        let result = self.node.hash(revision, call.deadline).await;
        let (header, result) = result.map_err(node_error)?;
        let mut hash = result.map_err(|refusal| status::refused(&refusal))?;
        if hash.hash == 0 {
            hash.hash = EMPTY_HASH;
        }
        Ok((Some(render::header(header)), hash))
    }

    /// Catches up and returns the active alarms, optionally filtered by `kind`.
    async fn active_alarms(
        &self,
        call: CallContext,
        kind: Option<AlarmKind>,
    ) -> Result<Vec<Alarm>, NodeError> {
        self.node.caught_up(call.deadline).await?;
        let mut alarms = self.node.notices().alarms.clone();
        alarms.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
        Ok(alarms)
    }
}

implement!(
    #[service]
    impl Maintenance for MaintenanceService {
        type SnapshotStream = snapshot::ResponseStream;

        async fn alarm(&self, request: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AlarmRequest {
                action,
                member_id,
                alarm,
            } = request.into_inner();
            let unknown = |detail: &str| status::failure(ErrorCode::InvalidArgument, detail);
            let kind = match AlarmType::try_from(alarm) {
                Ok(AlarmType::None) => None,
                Ok(AlarmType::Nospace) => Some(AlarmKind::NoSpace),
                Ok(AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
                Err(_unknown) => return Err(unknown("unknown alarm type")),
            };
            let action = AlarmAction::try_from(action).map_err(|_unknown| {
                unknown("the alarm action must be GET, ACTIVATE or DEACTIVATE")
            })?;
            let node = NodeId(member_id);
            let alarms = match (action, kind) {
                (AlarmAction::Get, kind) => self.active_alarms(call, kind).await,
                // Activating or deactivating `AlarmType::None` is a no-op.
                (AlarmAction::Activate | AlarmAction::Deactivate, None) => Ok(Vec::new()),
                (AlarmAction::Activate, Some(kind)) => {
                    let change = AlarmChange::Raise(Alarm {
                        kind,
                        node,
                        automatic: false,
                    });
                    self.node
                        .change_alarm(&call.principal, change, call.deadline)
                        .await
                }
                (AlarmAction::Deactivate, Some(kind)) => {
                    let change = AlarmChange::Clear { kind, node };
                    self.node
                        .change_alarm(&call.principal, change, call.deadline)
                        .await
                }
            };
            let alarms = alarms.map_err(node_error)?;
            Ok(Response::new(AlarmResponse {
                header: Some(self.header()),
                alarms: alarms.into_iter().map(alarm_member).collect(),
            }))
        }

        async fn status(&self, request: Request<StatusRequest>) -> RpcResult<StatusResponse> {
            let call = CallContext::anonymous(&request)?;
            catch_up::wait(&self.node, call.deadline).await?;
            let status = self.node.status();
            let store = status.store;
            let (db_size, db_size_in_use) = db_sizes(&store);
            Ok(Response::new(StatusResponse {
                header: Some(render::header(self.node.header(store.revision))),
                version: ETCD_VERSION.to_owned(),
                db_size: saturating_i64(db_size),
                leader: render::id_or_zero(status.leader_state.leader),
                raft_index: render::index_or_zero(status.committed),
                raft_term: status.leader_state.term.0,
                raft_applied_index: render::index_or_zero(status.applied),
                errors: render::etcd_errors(&status),
                db_size_in_use: saturating_i64(db_size_in_use),
                is_learner: status.leader_state.role == Role::Learner,
                storage_version: ETCD_VERSION.to_owned(),
                db_size_quota: saturating_i64(status.quota_bytes.unwrap_or(0)),
                downgrade_info: Some(DowngradeInfo::default()),
            }))
        }

        async fn defragment(
            &self,
            request: Request<DefragmentRequest>,
        ) -> RpcResult<DefragmentResponse> {
            let call = CallContext::with_timeout(&request, &self.node, DEFRAGMENT_TIMEOUT)?;
            // The work continues in the background, so a large store need not fail a client with a
            // short timeout, such as etcdctl's 5 s. The margin lets the response arrive in time.
            let margin = call.deadline.saturating_duration_since(Instant::now()) / 5;
            self.node.defragment();
            match self.node.defragment_and_wait(call.deadline - margin).await {
                Ok(()) | Err(NodeError::Timeout) => {
                    Ok(Response::new(DefragmentResponse { header: None }))
                }
                Err(error) => Err(node_error(error)),
            }
        }

        async fn hash(&self, request: Request<HashRequest>) -> RpcResult<HashResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let (header, hash) = self.hash_at(call, Revision(0)).await?;
            Ok(Response::new(HashResponse {
                header,
                hash: hash.hash,
            }))
        }

        async fn hash_kv(&self, request: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let revision = Revision(request.into_inner().revision);
            let (header, hash) = self.hash_at(call, revision).await?;
            Ok(Response::new(HashKvResponse {
                header,
                hash: hash.hash,
                compact_revision: compact_revision(hash.compacted),
                hash_revision: hash.revision.0,
            }))
        }

        async fn move_leader(
            &self,
            request: Request<MoveLeaderRequest>,
        ) -> RpcResult<MoveLeaderResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let to = NodeId(request.into_inner().target_id);
            let leader_state = self.node.status().leader_state;
            if leader_state.role != Role::Leader {
                return Err(status::failure(
                    ErrorCode::NotLeader,
                    "this node is not the leader",
                ));
            }
            if !leader_state.membership.is_voter(to) {
                return Err(node_error(NodeError::CannotLead(to)));
            }
            require_root(&self.node, &call.principal, call.deadline).await?;
            let result = self.node.transfer_leader(Some(to), call.deadline).await;
            result.map_err(node_error)?;
            Ok(Response::new(MoveLeaderResponse { header: None }))
        }

        async fn snapshot(
            &self,
            request: Request<SnapshotRequest>,
        ) -> RpcResult<Self::SnapshotStream> {
            snapshot::start(&self.node, request, self.sends_etcd_snapshots).await
        }

        async fn downgrade(
            &self,
            request: Request<DowngradeRequest>,
        ) -> RpcResult<DowngradeResponse> {
            CallContext::new(&request, &self.node)?;
            let DowngradeRequest { action, version } = request.into_inner();
            let detail = "a rollback needs no request; see hstore-server upgrade status";
            let reject = |code, grpc, text| Err(status::failure_as(code, grpc, text, detail));
            match DowngradeAction::try_from(action) {
                Ok(DowngradeAction::Validate | DowngradeAction::Enable)
                    if !is_version(&version) =>
                {
                    reject(
                        ErrorCode::InvalidArgument,
                        Code::InvalidArgument,
                        "etcdserver: wrong downgrade target version format",
                    )
                }
                Ok(DowngradeAction::Validate | DowngradeAction::Enable) => reject(
                    ErrorCode::Unsupported,
                    Code::InvalidArgument,
                    "etcdserver: invalid downgrade target version",
                ),
                Ok(DowngradeAction::Cancel) => reject(
                    ErrorCode::Unsupported,
                    Code::FailedPrecondition,
                    "etcdserver: no inflight downgrade job",
                ),
                Err(_unknown) => reject(
                    ErrorCode::InvalidArgument,
                    Code::Unknown,
                    "etcdserver: unknown method",
                ),
            }
        }
    }
);

fn alarm_member(alarm: Alarm) -> AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember {
        member_id: alarm.node.0,
        alarm: kind.into(),
    }
}

/// Returns the compacted revision, or -1 as in etcd if the store was never compacted.
fn compact_revision(compacted: Revision) -> i64 {
    if compacted > Revision(0) {
        compacted.0
    } else {
        -1
    }
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns whether `text` is a version in etcd's format: two or three dot-separated numbers.
fn is_version(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let is_number = |part: &&str| part.parse::<u32>().is_ok();
    (2..=3).contains(&parts.len()) && parts.iter().all(is_number)
}

/// etcd's `dbSize`, which the quota counts, and `dbSizeInUse`. Both are at least one page: an etcd
/// database is never empty, and clients and alert rules divide by its size.
pub(crate) fn db_sizes(store: &StoreStatus) -> (u64, u64) {
    const PAGE_BYTES: u64 = 4096;
    let size = store.logical_bytes.max(PAGE_BYTES);
    (size, store.live_bytes.clamp(PAGE_BYTES, size))
}
