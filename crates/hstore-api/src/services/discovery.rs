//! hstore's Discovery service: the node's identity, and enrollment of joining nodes.
//!
//! Invariants:
//! - Probe answers from local state, so it needs no quorum.
//! - The trust document contains the CA key. It is sent only over TLS, and only for a valid join
//!   token, the pre-shared secret or the root role. A node certificate is not enough, because a
//!   removed member keeps its certificate.
//! - Enroll decides on state that includes everything committed before the request arrived.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};

use hstore_core::auth::{Principal, ROOT_USER};
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_proto::hstore::v1::discovery_server::Discovery;
use hstore_proto::hstore::v1::{EnrollRequest, EnrollResponse, ProbeRequest, ProbeResponse};
use hstore_proto::{metadata, status};
use hstore_tls::{Access, Trust, TrustError};
use tonic::{Request, Response, Status};

use super::lifecycle::{Lifecycle, probe_metadata};
use super::trust::{State, update};
use crate::errors::{node_error, tls_required, with_remedy};
use crate::options::ApiConfig;
use crate::pipeline::call::{CallContext, Credentials, RpcResult, connection};
use crate::pipeline::identify::identity::has_token;

#[derive(Clone)]
pub(crate) struct DiscoveryService {
    pub(crate) lifecycle: Arc<dyn Lifecycle>,
    pub(crate) node: Node,
    pub(crate) options: ApiConfig,
}

implement!(
    #[service]
    impl Discovery for DiscoveryService {
        async fn probe(&self, request: Request<ProbeRequest>) -> RpcResult<ProbeResponse> {
            let status = self.node.status();
            let foreign_seeds = self.options.foreign_seeds.lock();
            let foreign_seeds = foreign_seeds.unwrap_or_else(PoisonError::into_inner);
            let mut response = Response::new(ProbeResponse {
                incarnation: status.incarnation.0,
                cluster_id: status.cluster.0,
                cluster_name: status.cluster_name,
                node_id: status.node.0,
                name: status.member.name,
                peer_address: status.member.peer_address,
                client_address: status.member.client_address,
                bootstrap_expect: 0,
                observed: Vec::new(),
                forming: self.options.is_forming() && self.lifecycle.awaits_members(),
                foreign_seeds: foreign_seeds.clone(),
            });
            *response.metadata_mut() = probe_metadata(
                &*self.lifecycle,
                &connection(&request)?.caller,
                request.metadata(),
            );
            Ok(response)
        }

        async fn enroll(&self, request: Request<EnrollRequest>) -> RpcResult<EnrollResponse> {
            let call = CallContext::anonymous(&request)?;
            let credentials = Credentials::new(&request)?;
            let caller = &credentials.caller;
            if !caller.is_tls() {
                return Err(tls_required());
            }
            let remote = request.extensions().get::<SocketAddr>().copied();
            let secret = request.into_inner().token_secret;
            let has_secret = matches!(caller.access, Access::Enrolling { has_secret: true });
            let is_user =
                matches!(caller.access, Access::User(_)) || has_token(&credentials.headers);
            if secret.is_empty() && !has_secret && !is_user {
                return Err(denied(TrustError::TokenMissing));
            }
            let document = self.node.read_trust(call.deadline).await;
            let document = document.map_err(node_error)?;
            if document.version == 0 {
                return Err(self.no_document());
            }
            let credential = if has_secret {
                // The handshake has proved the right to join.
                "pre-shared secret"
            } else if secret.is_empty() {
                self.check_root(&credentials)?;
                "root role"
            } else {
                let nonce = credentials.headers.get(metadata::ENROLL_NONCE);
                self.use_token(call, &secret, nonce.map_or(&[], |nonce| nonce.as_bytes()))
                    .await?;
                "join token"
            };
            let remote = remote.map(tracing::field::display);
            tracing::info!(
                remote,
                credential,
                "sent the CA key to a joining node or to `enroll`"
            );
            let mut response = Response::new(EnrollResponse {
                trust: document.bytes,
                version: document.version,
            });
            if !has_secret && !secret.is_empty() {
                crate::pipeline::audit::name_join_token(&mut response, &Trust::token_id(&secret));
            }
            Ok(response)
        }
    }
);

impl DiscoveryService {
    /// Checks a token, and uses it up if it is for a single use. Of concurrent calls with different
    /// nonces, one succeeds.
    async fn use_token(
        &self,
        mut call: CallContext,
        secret: &[u8],
        nonce: &[u8],
    ) -> Result<(), Status> {
        call.principal = Principal::Node;
        let claim = |state: &mut State| {
            let trust = state.trust()?;
            let auth = self.node.auth();
            trust.check_token(secret, &auth).map_err(denied)?;
            let used = "the join token has already been used. Create one on any member with \
                        hstore-server token create";
            trust
                .use_token(secret, nonce)
                .then_some(())
                .ok_or_else(|| denied(used))
        };
        update(&self.node, &call, claim).await.map(drop)
    }

    /// Requires the root role. While authentication is disabled, every caller passes
    /// `Auth::check_root`, so only root's own certificate counts.
    fn check_root(&self, credentials: &Credentials) -> Result<(), Status> {
        let principal = credentials.identify(&self.node);
        let Ok(principal @ Principal::User(identity)) = &principal else {
            return Err(denied(TrustError::TokenMissing));
        };
        let auth = self.node.auth();
        if auth.check_root(principal).is_ok() && (auth.is_enabled() || *identity.name == *ROOT_USER)
        {
            return Ok(());
        }
        Err(denied(
            "joining needs a token or the root role. Run hstore-server token create",
        ))
    }

    fn no_document(&self) -> Status {
        if self.options.security.trust().is_some() {
            let detail = "the cluster has not stored its certificate authority yet";
            return status::failure(ErrorCode::NoQuorum, detail);
        }
        let detail = "this cluster has no certificate authority of its own; join with a peer \
                      certificate instead of a token";
        status::failure(ErrorCode::InvalidArgument, detail)
    }
}

fn denied(detail: impl std::fmt::Display) -> Status {
    with_remedy(
        ErrorCode::AuthFailed,
        "hstore: the node may not join",
        detail,
    )
}
