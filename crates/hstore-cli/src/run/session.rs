//! The sessions of `lock`, `elect` and `register`.

use std::time::Duration;

use hstore_client::{Fence, Session};
use hstore_term::output::eprint_line;

use super::signals::Signals;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

/// Opens a session, unless a signal arrives first.
pub(super) async fn open_session(
    context: &Context,
    ttl: Duration,
    stop: &mut Signals,
) -> Result<Session, Failure> {
    stop.interrupt("interrupted", context.client.session(ttl))
        .await
}

/// Closes the session, releasing its lock or leadership. An error does not fail the command,
/// because the lease expires anyway.
pub(super) async fn close_session(session: Session) {
    let ttl = session.ttl().as_secs();
    let result = tokio::select! {
        biased;
        // Exit when the lease may have expired, so that a supervisor never sees two holders.
        () = session.lost() => return,
        result = session.clone().close() => result,
    };
    if let Err(error) = result {
        eprint_line(format_args!(
            "note: the lease expires within {ttl} s once the cluster has a quorum; revoking it \
             failed: {error}"
        ));
    }
}

pub(super) fn print_acquired(
    context: &Context,
    fence: &Fence,
    session: &Session,
) -> std::io::Result<()> {
    let key = fence.key().clone();
    let token = fence.token().0;
    let lease = session.lease();
    render::print(context.view, &Data::Acquired { key, token, lease })
}

pub(super) fn timeout_error(context: &Context, message: &str) -> Failure {
    let timeout = context.timeout.unwrap_or_default();
    Failure::Timeout(format!("{message} within {timeout:?}"))
}
