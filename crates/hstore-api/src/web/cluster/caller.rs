//! `GET /cluster/whoami`: the caller's identity, which a page cannot read from a certificate, and
//! its permissions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_core::auth::{Access, Auth, Identity, Principal};
use hstore_proto::convert::keys::to_wire;
use serde_json::{Value, json};

use crate::pipeline::authorize::auth_error;
use crate::pipeline::identify::identity::{TokenError, identify};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;

#[allow(clippy::unused_async, reason = "the signature of a handler")]
pub(super) async fn whoami(ctx: RequestContext) -> HttpResult {
    let auth = ctx.node().auth();
    Ok(json_response(&describe(&auth, &principal(&ctx, &auth)?)))
}

pub(super) fn describe(auth: &Auth, principal: &Principal) -> Value {
    let user = match principal {
        Principal::User(identity) => Some(&*identity.name),
        Principal::Node | Principal::Anonymous => None,
    };
    let ranges = |access| -> Vec<Value> {
        let ranges = auth.granted(principal, access).into_iter().map(to_wire);
        let to_json =
            |(key, end)| json!({"key": STANDARD.encode(key), "range_end": STANDARD.encode(end)});
        ranges.map(to_json).collect()
    };
    json!({
        "user": user,
        "auth_enabled": auth.is_enabled(),
        "may_administer": auth.check_root(principal).is_ok(),
        "may_back_up": auth.check_backup(principal).is_ok(),
        "readable": ranges(Access::Read),
        "writable": ranges(Access::Write),
    })
}

/// Authenticates the caller against the users of `auth`.
pub(in crate::web) fn principal(ctx: &RequestContext, auth: &Auth) -> Result<Principal, Problem> {
    let service = &ctx.service;
    let cluster = ctx.node().cluster_id();
    let principal = identify(service.dispatcher.caller(), &service.headers, cluster, auth);
    let principal = principal.map_err(TokenError::status)?;
    auth.check_user(&principal).map_err(auth_error)?;
    Ok(principal)
}

/// Like [`principal`], but returns only a user whose permissions are enforced.
pub(in crate::web) fn identity(
    ctx: &RequestContext,
    auth: &Auth,
) -> Result<Option<Identity>, Problem> {
    Ok(match principal(ctx, auth)? {
        Principal::User(identity) if auth.is_enabled() => Some(identity),
        _ => None,
    })
}
