//! The gRPC methods of a node in standby.
//!
//! Invariants:
//! - It holds no handle to the node or its store, and so cannot serve keys.
//! - Each method needs the same access level as on a running node.
//! - The users and members never go back to an older state, whichever member reports them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::{Auth, Identity, Principal, Proof};
use hstore_core::codec::{DecodeError, decode_auth, decode_membership};
use hstore_core::error::ErrorCode;
use hstore_core::membership::Membership;
use hstore_node::{Node, NodeStatus};
use hstore_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use hstore_proto::hstore::v1::{
    ClusterDescription, FollowClusterResponse, GetStandbyResponse, MemberStatus, ProcessStatus,
};
use hstore_proto::status;
use hstore_runtime::telemetry::process::Stat;
use hstore_tls::{Caller, Port};
use http_body_util::{BodyExt as _, Limited};
use hyper::{HeaderMap, Request};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::Status;
use zeroize::Zeroizing;

use crate::deadline::deadlines;
use crate::errors::with_remedy;
use crate::framing::{PREFIX_BYTES, declared_len, framed};
use crate::methods::{AccessLevel, Audit, Method};
use crate::options::{ApiConfig, Keepalive};
use crate::pipeline::admit::{cluster_id, owner};
use crate::pipeline::audit::AuditLog;
use crate::pipeline::authorize::{Deferral, decide};
use crate::pipeline::identify::idle::IdleTokens;
use crate::pipeline::identify::login::{Attempt, LOGIN_TIMEOUT, Logins};
use crate::pipeline::{admit, audit};
use crate::request_body::RequestBody;
use crate::services::lifecycle::Lifecycle;
use crate::services::node::recent_logs;
use crate::services::render;
use crate::services::settings::StartSettings;
use crate::services::standby::{mark, position};

/// The limits for reading a request. The largest is a login.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a denied call waits for credentials that another member has just issued.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Authenticate,
    Control(fn(&dyn Lifecycle)),
    GetStandby,
    Logs,
}

impl Handler {
    pub(crate) fn from_path(path: &str) -> Option<Handler> {
        Some(match path {
            "/etcdserverpb.Auth/Authenticate" => Handler::Authenticate,
            "/hstore.v1.Node/Kill" => Handler::Control(|process| process.kill()),
            "/hstore.v1.Node/Logs" => Handler::Logs,
            "/hstore.v1.Node/Restart" => Handler::Control(|process| process.restart()),
            "/hstore.v1.Node/Stop" => Handler::Control(|process| process.stop(true)),
            "/hstore.v1.Standby/EnterStandby" => Handler::Control(|_process| ()),
            "/hstore.v1.Standby/GetStandby" => Handler::GetStandby,
            _ => return None,
        })
    }
}

pub(crate) struct StoppedNode {
    last_status: NodeStatus,
    since: Instant,
    data_dir: String,
    lifecycle: Arc<dyn Lifecycle>,
    /// The node's own users, which can still change while it drains its requests.
    applied_auth: watch::Receiver<Arc<Auth>>,
    reported_auth: watch::Sender<Arc<Auth>>,
    pub(crate) membership: watch::Sender<Membership>,
    logins: Logins,
    idle_tokens: Option<IdleTokens>,
    pub(crate) audit_log: Arc<AuditLog>,
    pub(crate) cors: Arc<[String]>,
    pub(crate) keepalive: Keepalive,
    pub(crate) http_idle_timeout: Option<Duration>,
}

impl StoppedNode {
    pub(crate) fn new(
        node: &Node,
        settings: &StartSettings,
        config: &ApiConfig,
        lifecycle: Arc<dyn Lifecycle>,
        data_dir: String,
    ) -> StoppedNode {
        let last_status = node.status();
        StoppedNode {
            membership: watch::Sender::new(Membership::clone(&last_status.leader_state.membership)),
            last_status,
            since: Instant::now(),
            data_dir,
            lifecycle,
            applied_auth: node.subscribe_auth(),
            reported_auth: watch::Sender::new(node.auth()),
            logins: Logins::new(config.token_lifetime, settings.memory_bytes),
            idle_tokens: config.token_idle_timeout.map(IdleTokens::new),
            audit_log: AuditLog::new(config.audit_log.clone()),
            cors: Arc::clone(&config.cors),
            keepalive: config.keepalive,
            http_idle_timeout: config.http_idle_timeout,
        }
    }

    pub(crate) fn apply(&self, update: FollowClusterResponse) -> Result<(), DecodeError> {
        if !update.auth.is_empty() {
            advance(
                &self.reported_auth,
                Arc::new(decode_auth(update.auth)?),
                |auth| position(auth),
            );
        }
        if !update.membership.is_empty() {
            let index = |membership: &Membership| render::index_or_zero(membership.log_id);
            advance(
                &self.membership,
                decode_membership(update.membership)?,
                index,
            );
        }
        Ok(())
    }

    /// Returns the error for everything that has no [`Handler`].
    pub(crate) fn refusal(&self) -> Status {
        let NodeStatus {
            member, cluster, ..
        } = &self.last_status;
        let address = &member.client_address;
        let name = &member.name;
        let detail = format!(
            "the node is in standby. Use another member, or run `hstore-server restart -h {address} \
             {name} --cluster {cluster}`"
        );
        with_remedy(
            ErrorCode::ShuttingDown,
            "hstore: the member is in standby",
            detail,
        )
    }

    /// Serves a call, and returns its framed response.
    pub(crate) async fn call(
        &self,
        handler: Handler,
        (caller, address): (&Caller, Option<SocketAddr>),
        request: Request<RequestBody>,
    ) -> Result<Bytes, Status> {
        let (head, body) = request.into_parts();
        let headers = &head.headers;
        let cluster = self.last_status.cluster;
        let method = Method::find(head.uri.path()).expect("every handler has a row");
        admit::check(Port::Client, caller, &ApiConfig::default(), method)?;
        cluster_id::check_ids(headers, cluster, self.last_status.node)?;
        let message = read_message(body).await?;
        let mut authorized = self.authorize(method.access, caller, headers).await;
        if authorized.is_ok() && owner::protects(method) {
            authorized = owner::check(caller, &self.auth()).await;
        }
        if authorized.is_err() || matches!(method.audit, Audit::Change | Audit::Exit) {
            let user = audit::principal(caller, headers, cluster, &self.auth());
            self.audit_log
                .record_in_standby((&user, address), method, authorized.as_ref().err())
                .await;
        }
        authorized?;
        Ok(match handler {
            Handler::Authenticate => {
                let AuthenticateRequest { name, password } = decode(message)?;
                let user =
                    Principal::User(Identity::new(name.as_str().into(), Proof::OtherCertificate));
                let attempt = Attempt {
                    name,
                    password: Zeroizing::new(password),
                    cluster,
                    jwt_key: caller.jwt_key.clone(),
                    client_ip: address.map(|address| address.ip()),
                    deadline: deadlines(headers, LOGIN_TIMEOUT).0,
                };
                let auth = self.auth();
                let result = self.logins.log_in(&auth, attempt).await;
                self.audit_log
                    .record_in_standby((&user, address), method, result.as_ref().err())
                    .await;
                let header = Some(render::header_without_revision(&self.last_status));
                framed(&AuthenticateResponse {
                    header,
                    token: result?.0,
                })
            }
            Handler::Control(action) => {
                action(&*self.lifecycle);
                framed(&())
            }
            Handler::GetStandby => framed(&self.describe()),
            Handler::Logs => framed(&recent_logs(decode(message)?)),
        })
    }

    fn auth(&self) -> Arc<Auth> {
        let own = self.applied_auth.borrow();
        let reported = self.reported_auth.borrow();
        Arc::clone(std::cmp::max_by_key(&*own, &*reported, |auth| {
            position(auth)
        }))
    }

    async fn authorize(
        &self,
        level: AccessLevel,
        caller: &Caller,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        let check = || {
            let auth = self.auth();
            decide(self.last_status.cluster, &auth, level, caller, headers)
                .map_err(Deferral::into_denial)?;
            let idle = self.idle_tokens.as_ref();
            idle.map_or(Ok(()), |idle| idle.check(&auth, headers))
        };
        let mut changes = self.reported_auth.subscribe();
        if level == AccessLevel::Anyone || check().is_ok() {
            return Ok(());
        }
        let _unchanged = timeout(RECHECK_TIMEOUT, changes.changed()).await;
        check()
    }

    fn describe(&self) -> GetStandbyResponse {
        let own = &self.last_status;
        let membership = self.membership.borrow();
        let rows = membership.members.iter().map(|(node, member)| {
            let mut row = MemberStatus {
                member: Some(render::member(*node, member.clone())),
                voter: membership.is_voter(*node),
                ..MemberStatus::default()
            };
            if *node == own.node {
                mark(&mut row);
            }
            row
        });
        GetStandbyResponse {
            cluster: Some(ClusterDescription {
                cluster_id: own.cluster.0,
                cluster_name: own.cluster_name.clone(),
                node_id: own.node.0,
                members: rows.collect(),
                ..ClusterDescription::default()
            }),
            process: Some(ProcessStatus {
                version: own.version.clone(),
                pid: std::process::id(),
                uptime_ms: self.since.elapsed().as_millis() as u64,
                resident_bytes: Stat::read().map_or(0, |stat| stat.resident_bytes()),
                data_dir: self.data_dir.clone(),
            }),
        }
    }
}

/// Replaces the current value if `new` has a greater position.
fn advance<T, P: Ord>(current: &watch::Sender<T>, new: T, position: impl Fn(&T) -> P) {
    current.send_if_modified(|current| {
        let is_newer = position(&new) > position(current);
        if is_newer {
            *current = new;
        }
        is_newer
    });
}

async fn read_message(body: RequestBody) -> Result<Bytes, Status> {
    let reading = futures::FutureExt::boxed(Limited::new(body, REQUEST_BYTES_MAX).collect());
    let body = timeout(REQUEST_TIMEOUT, reading)
        .await
        .ok()
        .and_then(Result::ok);
    let frame = body.unwrap_or_default().to_bytes();
    if declared_len(&frame).is_some_and(|len| len == frame.len() - PREFIX_BYTES) {
        return Ok(frame.slice(PREFIX_BYTES..));
    }
    let detail = format!(
        "a node in standby accepts one uncompressed message of up to {REQUEST_BYTES_MAX} bytes"
    );
    Err(status::failure(ErrorCode::InvalidArgument, detail))
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| status::failure(ErrorCode::InvalidArgument, error))
}

#[cfg(test)]
mod tests {
    use hstore_core::codec::{encode_auth, encode_membership};

    use super::*;
    use crate::testing::world_with_auth;

    struct Unused;

    impl Lifecycle for Unused {
        fn stop(&self, _graceful: bool) {}
        fn kill(&self) {}
        fn restart(&self) {}
    }

    #[tokio::test]
    async fn lagging_member_cannot_undo_users_or_members() {
        let (world, _root) = world_with_auth().await;
        let node = StoppedNode::new(
            &world.node,
            &StartSettings::default(),
            &ApiConfig::default(),
            Arc::new(Unused),
            String::new(),
        );
        let older = FollowClusterResponse {
            membership: encode_membership(&Membership::default()),
            auth: encode_auth(&Auth::default()),
        };
        node.apply(older).unwrap();
        assert!(node.reported_auth.borrow().is_enabled());
        assert_eq!(node.membership.borrow().members.len(), 1);
    }
}
