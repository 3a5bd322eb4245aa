//! The sessions of `lock`, `elect` and `register`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use hstore_client::{Error, Fence, Session};
use hstore_term::output::eprint_line;

use super::child::{GRACE, Job, supervise};
use super::signals::Signals;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

/// How long before the end of an unrenewed lease the command gets SIGKILL.
const KILL_MARGIN: Duration = Duration::from_millis(100);

/// A lock or a leadership, and the command that needs it.
pub(super) struct Holding<'a> {
    pub(super) session: &'a Session,
    pub(super) fence: &'a Fence,
    pub(super) command: &'a [OsString],
    /// The names of the variables for the key and for the fencing token.
    pub(super) variables: &'a [[&'static str; 2]],
    /// The error if it is lost.
    pub(super) error: Error,
}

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

/// Runs a command for as long as a lock or a leadership is certain to be held. Without a command,
/// prints the key and waits for a signal. `lost` completes when it is no longer held.
pub(super) async fn run_holding(
    context: &Context,
    holding: Holding<'_>,
    stop: &mut Signals,
    lost: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let Holding {
        session,
        fence,
        command,
        variables,
        error,
    } = holding;
    if command.is_empty() {
        print_acquired(context, fence, session)?;
    }
    let key = OsStr::from_bytes(fence.key());
    let token = fence.token().to_string();
    let env = variables
        .iter()
        .flat_map(|names| [(names[0], key.into()), (names[1], token.clone().into())]);
    let grace = GRACE.min(session.ttl() / 5);
    let job = Job {
        words: command,
        env: env.collect(),
        input: None,
        grace,
        may_leave_processes: true,
        runs_alone: context.input.stdin,
    };
    let ended = async {
        tokio::select! {
            () = lost => {}
            // The command must have ended when the next holder can start.
            () = session.expires_within(grace + KILL_MARGIN), if !command.is_empty() => {}
        }
        error.into()
    };
    supervise(job, stop, ended).await
}

fn print_acquired(context: &Context, fence: &Fence, session: &Session) -> std::io::Result<()> {
    let key = fence.key().clone();
    let token = fence.token().0;
    let lease = session.lease();
    render::print(context.view, &Data::Acquired { key, token, lease })
}

pub(super) fn timeout_error(context: &Context, message: &str) -> Failure {
    let timeout = context.timeout.unwrap_or_default();
    Failure::Timeout(format!("{message} within {timeout:?}"))
}
