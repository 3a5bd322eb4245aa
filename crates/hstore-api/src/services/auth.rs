//! etcd's Auth service (users, roles, permissions and tokens).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_core::auth::{
    Auth as State, AuthCommand, AuthRefusal, Identity, PasswordHash, Permission, Principal,
    ROOT_ROLE, TokenKey,
};
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::limits::Limits;
use hstore_core::outcome::Reply;
use hstore_core::validate;
use hstore_etcd_snapshot::password as bcrypt;
use hstore_node::Node;
use hstore_proto::convert::{keys, permission};
use hstore_proto::etcdserverpb::auth_server::Auth;
use hstore_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use hstore_proto::{authpb, status};
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::render;
use super::trust::revoke_orphaned_tokens;
use crate::deadline::deadlines;
use crate::errors::{invalid_request, node_error, with_remedy};
use crate::options::ApiConfig;
use crate::pipeline::admit::response::{permit, within};
use crate::pipeline::authorize::auth_error;
use crate::pipeline::call::{CallContext, RpcResult, connection};
use crate::pipeline::identify::identity::TokenError;
use crate::pipeline::identify::login::{Attempt, LOGIN_TIMEOUT, Logins, PASSWORD_BYTES_MAX};
use crate::pipeline::write::propose;

/// A hash that no password matches.
const NO_LOGIN: &str = "!";

#[derive(Clone, Debug)]
pub(crate) struct AuthService {
    pub(crate) node: Node,
    pub(crate) limits: Limits,
    /// `None` selects Argon2id.
    bcrypt_cost: Option<u32>,
    logins: Logins,
}

impl AuthService {
    pub(crate) fn new(
        node: Node,
        limits: Limits,
        config: &ApiConfig,
        memory_bytes: Option<u64>,
    ) -> AuthService {
        AuthService {
            node,
            limits,
            bcrypt_cost: config.bcrypt_cost,
            logins: Logins::new(config.token_lifetime, memory_bytes),
        }
    }

    /// Validates and proposes a change to the auth state.
    async fn propose(
        &self,
        call: CallContext,
        command: AuthCommand,
    ) -> Result<ResponseHeader, Status> {
        validate::auth(&command, &self.limits).map_err(invalid_request)?;
        let deadline = call.deadline;
        // A join token names its creator, and must not become valid again with that name.
        if matches!(&command, AuthCommand::GrantRole { role, .. } if &**role == ROOT_ROLE) {
            revoke_orphaned_tokens(&self.node, deadline).await?;
        }
        let may_orphan_tokens = matches!(
            command,
            AuthCommand::UserDelete { .. }
                | AuthCommand::RevokeRole { .. }
                | AuthCommand::RoleDelete { .. }
        );
        let (header, result) = propose(&self.node, call, Command::Auth(command)).await?;
        // This node refuses them already, but a member of the previous release does not.
        if may_orphan_tokens && let Err(error) = revoke_orphaned_tokens(&self.node, deadline).await
        {
            let error = error.message();
            tracing::warn!(
                error,
                "cannot remove the join tokens of a former administrator"
            );
        }
        match result {
            Ok(Reply::Auth) => Ok(render::header(header)),
            Ok(_other) => Err(status::failure(
                ErrorCode::Internal,
                "unexpected reply type",
            )),
            Err(refusal) => Err(status::refused(&refusal)),
        }
    }

    /// Performs a linearizable read of the auth state.
    async fn read_state(&self, call: &CallContext) -> Result<(ResponseHeader, Arc<State>), Status> {
        let caught_up = self.node.caught_up(call.deadline).await;
        caught_up.map_err(node_error)?;
        let revision = self.node.status().store.revision;
        let header = render::header(self.node.header(revision));
        Ok((header, self.node.auth()))
    }

    /// Checks the length of a new password and hashes it.
    async fn hash(
        &self,
        password: Zeroizing<String>,
        deadline: Instant,
    ) -> Result<PasswordHash, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            let detail = format!("the password must be at most {PASSWORD_BYTES_MAX} bytes");
            return Err(status::failure(ErrorCode::InvalidArgument, detail));
        }
        self.logins
            .hasher
            .hash(password, self.bcrypt_cost, deadline)
            .await
    }

    /// Returns the hash that a request supplies in place of a password: bcrypt, in base64.
    fn supplied_hash(text: &str) -> Result<PasswordHash, Status> {
        let decoded = STANDARD
            .decode(text)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        decoded
            .and_then(|hash| bcrypt::parse(&hash))
            .ok_or_else(|| {
                let detail = format!(
                    "hashedPassword must be a bcrypt hash with a cost of at most {}, in base64",
                    bcrypt::COST_MAX
                );
                status::failure(ErrorCode::InvalidArgument, detail)
            })
    }
}

implement!(
    #[service]
    impl Auth for AuthService {
        async fn auth_enable(
            &self,
            request: Request<AuthEnableRequest>,
        ) -> RpcResult<AuthEnableResponse> {
            let call = CallContext::new(&request, &self.node)?;
            // A fresh key ensures that re-enabling authentication revokes all earlier tokens.
            let key = TokenKey(rand::random());
            let header = Some(self.propose(call, AuthCommand::Enable { key }).await?);
            Ok(Response::new(AuthEnableResponse { header }))
        }

        async fn auth_disable(
            &self,
            request: Request<AuthDisableRequest>,
        ) -> RpcResult<AuthDisableResponse> {
            let call = CallContext::new(&request, &self.node)?;
            if connection(&request)?.caller.requires_auth {
                let code = AuthRefusal::InvalidManagement.code();
                let detail = "this node requires authentication. First stop every member, and \
                              start it with --forget require-auth";
                return Err(with_remedy(code, status::text(code), detail));
            }
            let header = Some(self.propose(call, AuthCommand::Disable).await?);
            Ok(Response::new(AuthDisableResponse { header }))
        }

        async fn auth_status(
            &self,
            request: Request<AuthStatusRequest>,
        ) -> RpcResult<AuthStatusResponse> {
            let call = CallContext::anonymous(&request)?;
            let (header, state) = self.read_state(&call).await?;
            Ok(Response::new(AuthStatusResponse {
                header: Some(header),
                enabled: state.is_enabled(),
                auth_revision: state.revision().0,
            }))
        }

        async fn authenticate(
            &self,
            request: Request<AuthenticateRequest>,
        ) -> RpcResult<AuthenticateResponse> {
            let call = CallContext::anonymous(&request)?;
            let client_ip = remote_ip(&request);
            let (deadline, _) = deadlines(request.metadata().as_ref(), LOGIN_TIMEOUT);
            let caller = &connection(&request)?.caller;
            let jwt_key = caller.jwt_key.clone();
            let requires_auth = caller.requires_auth;
            let AuthenticateRequest { name, password } = request.into_inner();
            let password = Zeroizing::new(password);
            // Verify against the latest password, and bind the token to that auth revision.
            let (header, state) = self.read_state(&call).await?;
            if requires_auth && !state.is_enabled() {
                // After etcd's usual error, a client would continue without logging in.
                return Err(TokenError::AuthDisabled.status());
            }
            let attempt = Attempt {
                name,
                password,
                cluster: self.node.cluster_id(),
                jwt_key,
                client_ip,
                deadline,
            };
            let (token, credential) = self.logins.log_in(&state, attempt).await?;
            let mut response = Response::new(AuthenticateResponse {
                header: Some(header),
                token,
            });
            if let Some(credential) = credential {
                crate::pipeline::audit::name_credential(&mut response, credential.id);
            }
            Ok(response)
        }

        async fn user_add(
            &self,
            request: Request<AuthUserAddRequest>,
        ) -> RpcResult<AuthUserAddResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthUserAddRequest {
                name,
                password,
                options,
                hashed_password,
            } = request.into_inner();
            let password = Zeroizing::new(password);
            let password = if options.is_some_and(|options| options.no_password) {
                None
            } else if password.is_empty() && !hashed_password.is_empty() {
                Some(Self::supplied_hash(&hashed_password)?)
            } else {
                Some(self.hash(password, call.deadline).await?)
            };
            let name = name.into();
            let command = AuthCommand::UserAdd { name, password };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthUserAddResponse { header }))
        }

        async fn user_get(
            &self,
            request: Request<AuthUserGetRequest>,
        ) -> RpcResult<AuthUserGetResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let name = request.into_inner().name;
            let (header, state) = self.read_state(&call).await?;
            let own = matches!(&call.principal, Principal::User(Identity { name: own, .. }) if **own == *name);
            let allowed = match state.check_root(&call.principal) {
                Err(_denied) if own => state.check_user(&call.principal),
                allowed => allowed,
            };
            allowed.map_err(auth_error)?;
            let user = state
                .user(&name)
                .ok_or_else(|| auth_error(AuthRefusal::UserNotFound))?;
            within(&permit, || AuthUserGetResponse {
                header: Some(header),
                roles: user.roles().map(str::to_owned).collect(),
            })
            .await
        }

        async fn user_list(
            &self,
            request: Request<AuthUserListRequest>,
        ) -> RpcResult<AuthUserListResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let (header, state) = self.read_state(&call).await?;
            state.check_root(&call.principal).map_err(auth_error)?;
            within(&*permit(&request)?, || AuthUserListResponse {
                header: Some(header),
                users: state.users().map(str::to_owned).collect(),
            })
            .await
        }

        async fn user_delete(
            &self,
            request: Request<AuthUserDeleteRequest>,
        ) -> RpcResult<AuthUserDeleteResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let name = request.into_inner().name.into();
            let header = Some(self.propose(call, AuthCommand::UserDelete { name }).await?);
            Ok(Response::new(AuthUserDeleteResponse { header }))
        }

        async fn user_change_password(
            &self,
            request: Request<AuthUserChangePasswordRequest>,
        ) -> RpcResult<AuthUserChangePasswordResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthUserChangePasswordRequest {
                name,
                password,
                hashed_password,
            } = request.into_inner();
            let password = match (password.is_empty(), hashed_password.is_empty()) {
                (false, _) => self.hash(Zeroizing::new(password), call.deadline).await?,
                (true, false) => Self::supplied_hash(&hashed_password)?,
                // As in etcd, this does not set an empty password.
                (true, true) => PasswordHash::new(NO_LOGIN),
            };
            let name = name.into();
            let command = AuthCommand::UserPassword { name, password };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthUserChangePasswordResponse { header }))
        }

        async fn user_grant_role(
            &self,
            request: Request<AuthUserGrantRoleRequest>,
        ) -> RpcResult<AuthUserGrantRoleResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthUserGrantRoleRequest { user, role } = request.into_inner();
            let command = AuthCommand::GrantRole {
                user: user.into(),
                role: role.into(),
            };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthUserGrantRoleResponse { header }))
        }

        async fn user_revoke_role(
            &self,
            request: Request<AuthUserRevokeRoleRequest>,
        ) -> RpcResult<AuthUserRevokeRoleResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthUserRevokeRoleRequest { name, role } = request.into_inner();
            let command = AuthCommand::RevokeRole {
                user: name.into(),
                role: role.into(),
            };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthUserRevokeRoleResponse { header }))
        }

        async fn role_add(
            &self,
            request: Request<AuthRoleAddRequest>,
        ) -> RpcResult<AuthRoleAddResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let name = request.into_inner().name.into();
            let header = Some(self.propose(call, AuthCommand::RoleAdd { name }).await?);
            Ok(Response::new(AuthRoleAddResponse { header }))
        }

        async fn role_get(
            &self,
            request: Request<AuthRoleGetRequest>,
        ) -> RpcResult<AuthRoleGetResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let permit = permit(&request)?;
            let name = request.into_inner().role;
            let (header, state) = self.read_state(&call).await?;
            let allowed = match state.check_root(&call.principal) {
                Err(_denied) if has_role(&state, &call.principal, &name) => {
                    state.check_user(&call.principal)
                }
                allowed => allowed,
            };
            allowed.map_err(auth_error)?;
            let role = state
                .role(&name)
                .ok_or_else(|| auth_error(AuthRefusal::RoleNotFound))?;
            let perm = || {
                if name == ROOT_ROLE {
                    vec![root_permission()]
                } else {
                    let permissions = role.permissions().iter().cloned();
                    permissions.map(permission::to_wire).collect()
                }
            };
            within(&permit, || AuthRoleGetResponse {
                header: Some(header),
                perm: perm(),
            })
            .await
        }

        async fn role_list(
            &self,
            request: Request<AuthRoleListRequest>,
        ) -> RpcResult<AuthRoleListResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let (header, state) = self.read_state(&call).await?;
            state.check_root(&call.principal).map_err(auth_error)?;
            within(&*permit(&request)?, || AuthRoleListResponse {
                header: Some(header),
                roles: state.roles().map(str::to_owned).collect(),
            })
            .await
        }

        async fn role_delete(
            &self,
            request: Request<AuthRoleDeleteRequest>,
        ) -> RpcResult<AuthRoleDeleteResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let name = request.into_inner().role.into();
            let header = Some(self.propose(call, AuthCommand::RoleDelete { name }).await?);
            Ok(Response::new(AuthRoleDeleteResponse { header }))
        }

        async fn role_grant_permission(
            &self,
            request: Request<AuthRoleGrantPermissionRequest>,
        ) -> RpcResult<AuthRoleGrantPermissionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthRoleGrantPermissionRequest { name, perm } = request.into_inner();
            let Some(perm) = perm else {
                let detail = "the request specifies no permission";
                return Err(status::failure(ErrorCode::PermissionNotGiven, detail));
            };
            let permission: Permission = permission::from_wire(perm).ok_or_else(|| {
                status::failure(ErrorCode::InvalidArgument, "unknown permission type")
            })?;
            let command = AuthCommand::GrantPermission {
                role: name.into(),
                permission,
            };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
        }

        async fn role_revoke_permission(
            &self,
            request: Request<AuthRoleRevokePermissionRequest>,
        ) -> RpcResult<AuthRoleRevokePermissionResponse> {
            let call = CallContext::new(&request, &self.node)?;
            let AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            } = request.into_inner();
            let command = AuthCommand::RevokePermission {
                role: role.into(),
                keys: keys::from_wire(key, range_end),
            };
            let header = Some(self.propose(call, command).await?);
            Ok(Response::new(AuthRoleRevokePermissionResponse { header }))
        }
    }
);

/// Returns the permission that etcd reports for the root role: read and write on all keys.
fn root_permission() -> authpb::Permission {
    authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: bytes::Bytes::new(),
        range_end: bytes::Bytes::from_static(&[0]),
    }
}

fn has_role(state: &State, principal: &Principal, role: &str) -> bool {
    let Principal::User(Identity { name, .. }) = principal else {
        return false;
    };
    let user = state.user(name);
    user.is_some_and(|user| user.roles().any(|granted| granted == role))
}

/// Returns the client's IP address, or `None` if the request did not arrive over the network.
fn remote_ip<T>(request: &Request<T>) -> Option<IpAddr> {
    let peer = request.extensions().get::<SocketAddr>().copied();
    peer.or_else(|| request.remote_addr())
        .map(|address| address.ip())
}
