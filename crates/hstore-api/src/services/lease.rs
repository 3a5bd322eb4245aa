//! etcd's Lease service.

use futures::{StreamExt as _, stream};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, GrantLease, RequestId};
use hstore_core::error::ErrorCode;
use hstore_core::outcome::{LeaseReply, Refusal, Reply};
use hstore_core::validate;
use hstore_node::Node;
use hstore_proto::etcdserverpb::lease_server::Lease;
use hstore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use hstore_proto::status;
use rand::RngExt as _;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::{chunked, render};
use crate::deadline::TIMEOUT_DEFAULT;
use crate::errors::{invalid_request, node_error};
use crate::memory::{Charge, FAST_CALL_BYTES, Purpose};
use crate::pipeline::admit::response::permit;
use crate::pipeline::call::{
    CallContext, Credentials, RpcResult, connection, leader_lost, until_error,
};
use crate::pipeline::identify::idle::IdleTokens;
use crate::pipeline::meter::Meter;
use crate::pipeline::meter::call::CallUsage;
use crate::pipeline::write::{proposal_failed, propose};

/// The maximum number of in-flight renewals per stream. Further requests wait in the stream.
const RENEWALS_MAX: usize = 64;

/// The TTL reported for an unknown lease, as in etcd.
const TTL_NOT_FOUND: i64 = -1;

#[derive(Clone, Debug)]
pub(crate) struct LeaseService {
    pub(crate) node: Node,
    pub(crate) idle_tokens: Option<Arc<IdleTokens>>,
}

implement!(
    #[service]
    impl Lease for LeaseService {
        type LeaseKeepAliveStream = BoxStream<LeaseKeepAliveResponse>;

        async fn lease_grant(
            &self,
            request: Request<LeaseGrantRequest>,
        ) -> RpcResult<LeaseGrantResponse> {
            let usage = CallUsage::of(&request, &[]);
            let call = CallContext::new(&request, &self.node)?;
            let LeaseGrantRequest { ttl, id } = request.into_inner();
            let grant = GrantLease {
                lease: if id == 0 { choose_id(&call) } else { id },
                ttl,
            };
            validate::grant_lease(grant).map_err(invalid_request)?;
            match propose(&self.node, call, Command::GrantLease(grant)).await? {
                (header, Ok(Reply::Lease(LeaseReply::Granted { ttl }))) => {
                    Ok(Response::new(LeaseGrantResponse {
                        header: Some(render::header(header)),
                        id: grant.lease,
                        ttl,
                        error: String::new(),
                    }))
                }
                (_header, result) => {
                    if result == Err(Refusal::UserLeaseLimit) {
                        usage.with(Meter::count_refused_lease);
                    }
                    Err(command_error(result))
                }
            }
        }

        async fn lease_revoke(
            &self,
            request: Request<LeaseRevokeRequest>,
        ) -> RpcResult<LeaseRevokeResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let lease = request.into_inner().id;
            match propose(&self.node, call, Command::RevokeLease { lease }).await? {
                (header, Ok(Reply::Lease(LeaseReply::Revoked))) => {
                    Ok(Response::new(LeaseRevokeResponse {
                        header: Some(render::header(header)),
                    }))
                }
                (_header, result) => Err(command_error(result)),
            }
        }

        async fn lease_keep_alive(
            &self,
            request: Request<Streaming<LeaseKeepAliveRequest>>,
        ) -> RpcResult<Self::LeaseKeepAliveStream> {
            // The metadata applies to the whole stream, but each renewal gets its own deadline.
            let call = CallContext::new(&request, &self.node)?;
            let Credentials { caller, headers } = Credentials::new(&request)?;
            let node = self.node.clone();
            let budget = connection(&request)?.account.budget(Purpose::Call).clone();
            let idle_tokens = self.idle_tokens.clone();
            let requests = request.into_inner();
            // Responses are sent in request order.
            let responses = requests
                .map(move |message| {
                    let node = node.clone();
                    // The token may expire or be revoked while the stream is open.
                    let call = CallContext::parse(&caller, &headers, &node, TIMEOUT_DEFAULT);
                    if let (Some(idle), Ok(_)) = (&idle_tokens, &call) {
                        // As in etcd, a renewal counts as use. The stream outlasts an idle token.
                        let _is_idle = idle.check(&node.auth(), &headers);
                    }
                    let charge = Charge::new(&budget, FAST_CALL_BYTES);
                    async move {
                        let _charge = charge?;
                        let call = call?;
                        let lease = message?.id;
                        let renewed = keep_alive(&node, call, lease).await;
                        renewed.map_err(|error| crate::pipeline::audit::name_lease(error, lease))
                    }
                })
                .buffered(RENEWALS_MAX);
            let watched_node = self.node.clone();
            let lost = leader_lost(&self.node, &call);
            let end = stream::once(async move {
                tokio::select! {
                    biased;
                    _reason = watched_node.failed() => {
                        Err(status::failure(ErrorCode::ShuttingDown, "the node is shutting down"))
                    }
                    lost = lost => Err(lost),
                }
            });
            Ok(Response::new(Box::pin(until_error(responses, end))))
        }

        async fn lease_time_to_live(
            &self,
            request: Request<LeaseTimeToLiveRequest>,
        ) -> RpcResult<LeaseTimeToLiveResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
            let (header, info) = self
                .node
                .lease_within(&call.principal, id, call.deadline, keys.then_some(&permit))
                .await
                .map_err(node_error)?;
            let response = LeaseTimeToLiveResponse {
                header: Some(render::header(header)),
                id,
                ttl: TTL_NOT_FOUND,
                ..LeaseTimeToLiveResponse::default()
            };
            let response = match info {
                None => response,
                Some(lease) => LeaseTimeToLiveResponse {
                    ttl: lease.remaining.as_secs() as i64,
                    granted_ttl: lease.ttl,
                    keys: lease.keys,
                    ..response
                },
            };
            chunked::respond(response, |head, _tail| std::mem::take(&mut head.keys))
        }

        async fn lease_leases(
            &self,
            request: Request<LeaseLeasesRequest>,
        ) -> RpcResult<LeaseLeasesResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let result = self
                .node
                .leases_within(&call.principal, call.deadline, &permit(&request)?)
                .await;
            let (header, leases) = result.map_err(node_error)?;
            let leases = leases.into_iter().map(|id| LeaseStatus { id });
            Ok(Response::new(LeaseLeasesResponse {
                header: Some(render::header(header)),
                leases: leases.collect(),
            }))
        }
    }
);

/// Resets a lease to its full TTL. An unknown lease yields a TTL of 0 instead of an error.
async fn keep_alive(
    node: &Node,
    call: CallContext,
    lease: i64,
) -> Result<LeaseKeepAliveResponse, Status> {
    let renewed = node
        .renew_lease(&call.principal, lease, call.deadline)
        .await;
    let (header, outcome) = renewed.map_err(proposal_failed)?;
    let ttl = match outcome.result {
        Ok(Reply::Lease(LeaseReply::Renewed { ttl })) => ttl,
        Err(Refusal::LeaseNotFound) => 0,
        result => return Err(command_error(result)),
    };
    Ok(LeaseKeepAliveResponse {
        header: Some(render::header(header)),
        id: lease,
        ttl,
    })
}

/// Converts a state machine refusal or an unexpected reply to a status.
fn command_error(result: Result<Reply, Refusal>) -> Status {
    match result {
        Err(refusal) => status::refused(&refusal),
        Ok(_other) => status::failure(ErrorCode::Internal, "unexpected reply type"),
    }
}

/// Chooses a lease ID when the client specifies none.
///
/// If there is a request ID, every node derives the same lease ID from it. A retry on another node
/// depends on this, because the deduplicated outcome does not include the lease ID.
fn choose_id(call: &CallContext) -> i64 {
    let Some(RequestId {
        client, sequence, ..
    }) = call.request_id
    else {
        return random_lease_id();
    };
    if let Principal::User(user) = &call.principal {
        // Other users see lease IDs. They must neither learn the client's ID nor predict the next.
        let ids = [client, sequence].map(u64::to_be_bytes).concat();
        let digest = Sha256::new_with_prefix(ids)
            .chain_update(&*user.name)
            .finalize();
        return (u64::from_be_bytes(std::array::from_fn(|index| digest[index])) >> 1)
            .max(1)
            .cast_signed();
    }
    // The splitmix64 finalizer mixes in every input bit. The client ID is already random.
    let mut mixed = client ^ sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((mixed ^ (mixed >> 31)) >> 1).max(1).cast_signed()
}

/// Returns a random lease ID, positive as in etcd. The probability of a collision is 2^-63 per
/// existing lease.
pub(crate) fn random_lease_id() -> i64 {
    rand::rng().random_range(1..=i64::MAX)
}
