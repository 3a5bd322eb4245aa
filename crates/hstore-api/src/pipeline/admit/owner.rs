//! Keeps the other users of a host from managing a loopback node that has no authentication.
//!
//! Such a node runs with the rights of its owner, and a setting can make it write to any path. The
//! keys stay open to every local user, as in etcd.

use hstore_core::auth::Auth;
use hstore_core::error::ErrorCode;
use hstore_proto::status;
use hstore_term::platform::socket_owner;
use hstore_tls::{Caller, SocketPair};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::errors::with_remedy;
use crate::methods::{Class, Method};

/// Returns whether only the owner may call `method` on the client port.
pub(crate) fn protects(method: &Method) -> bool {
    matches!(method.class, Class::Security | Class::Process)
}

/// Fails if `caller` may manage the node only as its owner or as root, and is neither.
pub(crate) async fn check(caller: &Caller, auth: &Auth) -> Result<(), Status> {
    // One lookup at a time, so that callers cannot occupy the blocking threads.
    static LOOKUP: Mutex<()> = Mutex::const_new(());
    let Some(SocketPair { local, remote }) = caller.owner_check.filter(|_| !auth.is_enabled())
    else {
        return Ok(());
    };
    let turn = LOOKUP.lock().await;
    let lookup = spawn_blocking(move || {
        let _turn = turn;
        socket_owner(remote, local)
    });
    let found = lookup.await.unwrap_or_else(|error| Err(error.into()));
    let found = found.map_err(|error| {
        let detail = format!("cannot identify the user of this connection: {error}");
        status::failure(ErrorCode::Overloaded, detail)
    })?;
    if !found.is_another_user() {
        return Ok(());
    }
    let owner = rustix::process::geteuid().as_raw();
    let code = ErrorCode::PermissionDenied;
    let detail = format!(
        "without authentication, only the user who runs this node (UID {owner}) and root can \
         manage it. Use one of those accounts, or have them enable authentication"
    );
    Err(with_remedy(code, status::text(code), detail))
}
