//! `lock`: holds a lock while a child process runs, or until Ctrl-C.

use std::time::Duration;

use bytes::Bytes;
use hstore_client::{Error, HeldLock, KeyValue, Session};
use hstore_core::concurrency;

use super::session::{Holding, close_session, open_session, run_holding, timeout_error};
use super::signals::Signals;
use crate::args::Lock;
use crate::failure::Failure;
use crate::report::Data;
use crate::run::Context;
use crate::{render, text};

/// The maximum number of characters shown of a holder's value, which any client may have written.
const HOLDER_LEN_MAX: usize = 120;

pub(super) async fn run(context: &Context, args: &Lock) -> Result<Data, Failure> {
    let name = context.input.key(&args.name)?;
    let mut stop = Signals::listen()?;
    let session = open_session(context, args.ttl, &mut stop).await?;
    let result = hold(context, args, name, &session, &mut stop).await;
    close_session(session).await;
    result.map(|()| Data::Nothing)
}

async fn hold(
    context: &Context,
    args: &Lock,
    name: Bytes,
    session: &Session,
    stop: &mut Signals,
) -> Result<(), Failure> {
    let acquiring = acquire(context, args, name, session);
    let lock = stop
        .interrupt("interrupted while waiting for the lock", acquiring)
        .await?;
    let holding = Holding {
        session,
        fence: lock.fence(),
        command: &args.command,
        variables: &[
            ["ETCD_LOCK_KEY", "ETCD_LOCK_REV"],
            ["HSTORE_LOCK_KEY", "HSTORE_LOCK_REVISION"],
        ],
        error: Error::LockLost,
    };
    run_holding(context, holding, stop, lock.lost()).await
}

async fn acquire(
    context: &Context,
    args: &Lock,
    name: Bytes,
    session: &Session,
) -> Result<HeldLock, Failure> {
    // The session adopts this key, with its value and its place in the queue.
    let client = &context.client;
    let own = concurrency::key(&name, session.lease());
    client
        .put_with_lease(own.clone(), own_name(), session.lease())
        .await?;
    if let Some(holder) = client
        .leader(name.clone())
        .await?
        .filter(|it| it.key != own)
    {
        let message = describe(context, &holder);
        if args.no_wait {
            return Err(Failure::Conflict(message));
        } else if context.interactive || holder.lease == 0 {
            render::note(context.view.format, &format!("waiting: {message}"));
        }
    }
    let lock = session
        .lock_within(name, context.timeout.unwrap_or(Duration::MAX))
        .await?;
    lock.ok_or_else(|| timeout_error(context, "the lock was not acquired"))
}

fn own_name() -> String {
    let host = Some(hstore_term::platform::host_name()).filter(|it| !it.is_empty());
    let host = host.as_deref().unwrap_or("an unknown host");
    format!("process {} on {host}", std::process::id())
}

fn describe(context: &Context, holder: &KeyValue) -> String {
    let key = context.view.text(&holder.key);
    let name = text::excerpt(&text::escape(&holder.value), HOLDER_LEN_MAX);
    if holder.lease == 0 {
        format!(
            "the lock is blocked by the key {key}, which has no lease; delete that key, or use another name"
        )
    } else if name.is_empty() {
        format!("the lock is held by the key {key}")
    } else {
        format!("the lock is held by {name} (key {key})")
    }
}
