//! etcd's Election service.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hstore_core::auth::Principal;
use hstore_core::command::{Delete, Put};
use hstore_core::concurrency::queue_range;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::limits::Limits;
use hstore_core::validate;
use hstore_node::{Claim, ClaimError, ClaimKind, Node};
use hstore_proto::convert::response;
use hstore_proto::status;
use hstore_proto::v3electionpb::election_server::Election;
use hstore_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::lock::{acquire, claim_error, claim_lease, request_reservation};
use super::render;
use crate::errors::{invalid_request, node_error};
use crate::pipeline::admit::response::{permit, within};
use crate::pipeline::audit::reads::{Read, ReadKeys};
use crate::pipeline::call::{CallContext, RpcResult, leader_lost, until_error};
use crate::pipeline::meter::call::CallUsage;
use crate::pipeline::write::claim_writer;

#[derive(Clone, Debug)]
pub(crate) struct ElectionService {
    pub(crate) node: Node,
    pub(crate) limits: Limits,
}

impl ElectionService {
    /// Validates an election name against the limits that apply to its candidates' keys.
    fn check_name(&self, name: &Bytes) -> Result<(), Status> {
        let claim = Claim {
            principal: Principal::Anonymous,
            name: name.clone(),
            lease: hstore_node::ClaimLease::Named(0),
            kind: ClaimKind::Lock,
        };
        claim.check(&self.limits).map_err(invalid_request)
    }
}

implement!(
    #[service]
    impl Election for ElectionService {
        type ObserveStream = BoxStream<LeaderResponse>;

        async fn campaign(&self, request: Request<CampaignRequest>) -> RpcResult<CampaignResponse> {
            let usage = CallUsage::of(&request, &request.get_ref().name);
            let call = CallContext::new(&request, &self.node)?;
            let reservation = request_reservation(&request);
            let CampaignRequest { name, lease, value } = request.into_inner();
            let claim = Claim {
                principal: call.principal.clone(),
                name: name.clone(),
                lease: claim_lease(lease),
                kind: ClaimKind::Campaign(value),
            };
            let holding =
                acquire(&self.node, &self.limits, call, claim, reservation, usage).await?;
            // As in etcd, the header carries the revision at which the candidate joined the election.
            let header = self.node.header(holding.joined);
            Ok(Response::new(CampaignResponse {
                header: Some(render::header(header)),
                leader: Some(LeaderKey {
                    name,
                    key: holding.key,
                    rev: holding.token.0,
                    lease: holding.lease,
                }),
            }))
        }

        async fn proclaim(&self, request: Request<ProclaimRequest>) -> RpcResult<ProclaimResponse> {
            CallUsage::of(
                &request,
                request
                    .get_ref()
                    .leader
                    .as_ref()
                    .map_or(&[], |it| &it.name[..]),
            );
            let call = CallContext::new(&request, &self.node)?;
            let ProclaimRequest { leader, value } = request.into_inner();
            let leader = leader.ok_or_else(status::leader_missing)?;
            let put = Put {
                key: leader.key,
                value,
                lease: leader.lease,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            };
            validate::put(&put, &self.limits).map_err(invalid_request)?;
            let token = Revision(leader.rev);
            let writer = claim_writer(&self.node, &call);
            let proclaimed = writer.proclaim(
                &call.principal,
                put.key,
                token,
                put.value,
                put.lease,
                call.deadline,
            );
            let header = proclaimed.await.map_err(|error| election_error(&error))?;
            Ok(Response::new(ProclaimResponse {
                header: Some(render::header(header)),
            }))
        }

        async fn leader(&self, request: Request<LeaderRequest>) -> RpcResult<LeaderResponse> {
            CallUsage::of(&request, &request.get_ref().name);
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let name = request.into_inner().name;
            self.check_name(&name)?;
            let mut audit = call.begin_read(|| ReadKeys::requested(queue_range(&name)));
            let elected = self
                .node
                .elected(&call.principal, &name, call.deadline)
                .await
                .map_err(|error| election_error(&error))
                .inspect_err(|error| audit.failed(error))?;
            audit.succeeded(elected.1.as_ref().and_then(Read::of_record));
            match elected {
                (header, Some(record)) => {
                    within(&permit, || LeaderResponse {
                        header: Some(render::header(header)),
                        kv: Some(response::key_value(record.clone())),
                    })
                    .await
                }
                (_header, None) => {
                    let detail = "the election has no candidates";
                    Err(status::failure(ErrorCode::NobodyElected, detail))
                }
            }
        }

        async fn observe(&self, request: Request<LeaderRequest>) -> RpcResult<Self::ObserveStream> {
            CallUsage::of(&request, &request.get_ref().name);
            let call = CallContext::new(&request, &self.node)?;
            let name = request.into_inner().name;
            self.check_name(&name)?;
            let lost = stream::once(leader_lost(&self.node, &call)).map(Err);
            let observation = self.node.observe(call.principal.clone(), name);
            let observation = observation.map_err(node_error)?;
            let output = stream::unfold(Some((observation, call)), |state| async {
                let (mut observation, call) = state?;
                match observation.next().await {
                    Ok((header, record)) => {
                        call.audit(Read::of_record(&record));
                        let output = LeaderResponse {
                            header: Some(render::header(header)),
                            kv: Some(response::key_value(record)),
                        };
                        Some((Ok(output), Some((observation, call))))
                    }
                    Err(error) => Some((Err(election_error(&error)), None)),
                }
            });
            Ok(Response::new(until_error(output, lost).boxed()))
        }

        async fn resign(&self, request: Request<ResignRequest>) -> RpcResult<ResignResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let leader = request.into_inner().leader;
            let leader = leader.ok_or_else(status::leader_missing)?;
            let delete = Delete {
                keys: KeyRange::One(leader.key.clone()),
                prev_kv: false,
            };
            validate::delete(&delete, &self.limits).map_err(invalid_request)?;
            let token = Revision(leader.rev);
            let resigned = claim_writer(&self.node, &call)
                .resign(&call.principal, &leader.key, token, call.deadline)
                .await;
            let header = resigned.map_err(|error| election_error(&error))?;
            Ok(Response::new(ResignResponse {
                header: Some(render::header(header)),
            }))
        }
    }
);

fn election_error(error: &ClaimError) -> Status {
    claim_error(error, &ClaimKind::Campaign(Bytes::new()))
}
