//! `GET /cluster/whoami`: the caller's identity, which a page cannot read from a certificate.

use hstore_core::auth::Principal;
use serde_json::json;

use crate::pipeline::authorize::auth_error;
use crate::pipeline::identify::identity::{TokenError, identify};
use crate::web::problem::{HttpResult, Problem};
use crate::web::request::RequestContext;
use crate::web::response::json_response;

#[allow(clippy::unused_async, reason = "the signature of a handler")]
pub(super) async fn whoami(ctx: RequestContext) -> HttpResult {
    let principal = principal(&ctx)?;
    let auth = ctx.node().auth();
    let user = match &principal {
        Principal::User(identity) => Some(&*identity.name),
        Principal::Node | Principal::Anonymous => None,
    };
    Ok(json_response(&json!({
        "user": user,
        "auth_enabled": auth.is_enabled(),
        "may_administer": auth.check_root(&principal).is_ok(),
        "may_back_up": auth.check_backup(&principal).is_ok(),
    })))
}

/// Authenticates the caller against the current users.
pub(super) fn principal(ctx: &RequestContext) -> Result<Principal, Problem> {
    let service = &ctx.service;
    let cluster = ctx.node().cluster_id();
    let auth = ctx.node().auth();
    let principal = identify(
        service.dispatcher.caller(),
        &service.headers,
        cluster,
        &auth,
    );
    let principal = principal.map_err(TokenError::status)?;
    auth.check_user(&principal).map_err(auth_error)?;
    Ok(principal)
}
