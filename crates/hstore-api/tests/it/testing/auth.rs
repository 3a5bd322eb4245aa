//! Users, roles and tokens.

use hstore_proto::authpb::Permission;
use hstore_proto::authpb::permission::Type;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
};
use hstore_proto::metadata;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::*;

pub(crate) const ROOT_PASSWORD: &str = "root's secret";

impl World {
    pub(crate) fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    pub(crate) async fn authenticate(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let response = self.auth().authenticate(request).await?;
        Ok(response.into_inner().token)
    }

    pub(crate) async fn add_user(&self, token: &str, name: &str, password: &str) {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..AuthUserAddRequest::default()
        };
        ok(self.auth().user_add(with_token(token, request)).await);
    }

    pub(crate) async fn grant_role(&self, token: &str, user: &str, role: &str) {
        let request = AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        let message = with_token(token, request);
        ok(self.auth().user_grant_role(message).await);
    }

    pub(crate) async fn add_role(&self, token: &str, name: &str) {
        let request = with_token(token, AuthRoleAddRequest { name: name.into() });
        ok(self.auth().role_add(request).await);
    }

    pub(crate) async fn permit(&self, token: &str, role: &str, kind: Type, keys: (&str, &str)) {
        let perm = Some(Permission {
            perm_type: kind.into(),
            key: text(keys.0),
            range_end: text(keys.1),
        });
        let name = role.to_owned();
        let request = with_token(token, AuthRoleGrantPermissionRequest { name, perm });
        ok(self.auth().role_grant_permission(request).await);
    }

    /// Returns the name and token of every kind of caller, with root last.
    pub(crate) async fn callers(&self, root: String) -> [(&'static str, String); 7] {
        let revoked = self.authenticate("plain", "p").await.unwrap();
        let change = AuthUserChangePasswordRequest {
            name: "plain".to_owned(),
            password: "q".to_owned(),
            ..AuthUserChangePasswordRequest::default()
        };
        let change = with_token(&root, change);
        ok(self.auth().user_change_password(change).await);
        [
            ("anonymous", String::new()),
            ("forged", forged(&root)),
            ("foreign format", "hjkloiuy.42".to_owned()),
            ("revoked", revoked),
            ("plain", self.authenticate("plain", "q").await.unwrap()),
            ("writer", self.authenticate("writer", "w").await.unwrap()),
            ("root", root),
        ]
    }

    pub(crate) async fn put_as(&self, token: &str, key: &str) -> Result<(), Status> {
        let request = put_request(key, "");
        self.kv().put(with_token(token, request)).await.map(drop)
    }

    pub(crate) async fn get_as(&self, token: &str, key: &str) -> Result<(), Status> {
        let request = get_request(key);
        self.kv().range(with_token(token, request)).await.map(drop)
    }
}

/// Builds a request that carries `token`, unless it is empty.
pub(crate) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        let value: MetadataValue<Ascii> = token.parse().unwrap();
        request.metadata_mut().insert(metadata::TOKEN, value);
    }
    request
}

/// Starts a node with authentication enabled and returns it with root's token. The other users are
/// `writer`, with write access to the key "w", and `plain`, with no role.
pub(crate) async fn world_with_auth() -> (World, String) {
    with_auth(world().await).await
}

/// Like `world_with_auth`, for a running node.
pub(crate) async fn with_auth(world: World) -> (World, String) {
    world.add_user("", "root", ROOT_PASSWORD).await;
    world.grant_role("", "root", "root").await;
    world.add_user("", "writer", "w").await;
    world.add_user("", "plain", "p").await;
    world.add_role("", "writes").await;
    world.permit("", "writes", Type::Write, ("w", "")).await;
    world.grant_role("", "writer", "writes").await;
    ok(world.auth().auth_enable(AuthEnableRequest {}).await);
    let root = world.authenticate("root", ROOT_PASSWORD).await.unwrap();
    (world, root)
}

/// Returns `token` with a corrupted signature.
pub(crate) fn forged(token: &str) -> String {
    let (body, signature) = token.rsplit_once('.').expect("a body and a signature");
    let first = if signature.starts_with('A') { 'B' } else { 'A' };
    format!("{body}.{first}{}", &signature[1..])
}
