//! Restricts the methods that a connection may call, whatever the credentials of the request.
//!
//! Invariants:
//! - Plaintext on a port that requires TLS reaches no method.
//! - The peer port serves only Discovery and the methods of a join and of standby.
//! - A node that has not enrolled reaches only Discovery.
//! - A forming cluster serves no keys and accepts no changes on the client port.
//! - A certificate that could not be checked against the revocation list reaches only diagnostics.
//! - While authentication is disabled in a cluster that requires its own certificates, only root's
//!   can change who has access.

pub(crate) mod budget;
pub(crate) mod cluster_id;
pub(crate) mod learner;
pub(crate) mod owner;
pub(crate) mod response;

use hstore_core::auth::{ROOT_ROLE, ROOT_USER};
use hstore_core::error::ErrorCode;
use hstore_node::Node;
use hstore_proto::status;
use hstore_tls::{Access, Caller, Port};
use tonic::Status;

use crate::errors::{not_enrolled, not_serving_yet, tls_required, with_remedy};
use crate::methods::{AccessLevel, Class, Method, Ports};
use crate::options::{ApiConfig, FORMING};

/// Rejects a call of `method` that `caller` on `port` may not make.
pub(crate) fn check(
    port: Port,
    caller: &Caller,
    options: &ApiConfig,
    method: &Method,
) -> Result<(), Status> {
    let access = &caller.access;
    let path = method.path;
    if matches!(access, Access::Plaintext) {
        return Err(tls_required());
    }
    if method.class != Class::Diagnostic {
        check_revocation_list(caller, method.access)?;
    }
    if method.ports == Ports::Open {
        return Ok(());
    }
    if port == Port::Peer && method.ports == Ports::Client {
        let detail = format!("this is a peer port; send {path} to the client port");
        return Err(status::failure(ErrorCode::InvalidArgument, detail));
    }
    if matches!(access, Access::Enrolling { .. }) {
        return Err(not_enrolled());
    }
    if port != Port::Peer && options.is_forming() && method.needs_current_state() {
        return Err(not_serving_yet(path, FORMING, None));
    }
    Ok(())
}

/// Rejects a request that needs credentials if the caller's certificate may have been revoked.
pub(crate) fn check_revocation_list(caller: &Caller, level: AccessLevel) -> Result<(), Status> {
    let Some(error) = caller
        .revocation_error()
        .filter(|_| level != AccessLevel::Anyone)
    else {
        return Ok(());
    };
    let detail = format!(
        "the node cannot check client certificates: {}. Replace that file",
        error.escape_default()
    );
    Err(with_remedy(
        ErrorCode::TlsFailed,
        "hstore: the revocation list is unusable",
        detail,
    ))
}

/// Rejects a change of users, members, settings or trust by a certificate without the root role.
/// Disabling authentication gives it access to the keys, but must not let it keep that access.
pub(crate) fn check_management(
    node: &Node,
    caller: &Caller,
    options: &ApiConfig,
    method: &Method,
) -> Result<(), Status> {
    let Access::User(name) = &caller.access else {
        return Ok(());
    };
    let security = &options.security;
    if method.class != Class::Security
        || security.trust().is_none()
        || !security.uses_tls(Port::Client)
    {
        return Ok(());
    }
    let auth = node.auth();
    let has_role = auth
        .user(name)
        .is_some_and(|user| user.roles().any(|role| role == ROOT_ROLE));
    if auth.is_enabled() || has_role || &**name == ROOT_USER {
        return Ok(());
    }
    let code = ErrorCode::PermissionDenied;
    let detail = "this change needs the root role even while authentication is disabled. Run the \
                  command on a member's machine";
    Err(with_remedy(code, status::text(code), detail))
}
