//! `elect`: campaigns in an election and leads while a command runs, or observes the leader.

use bytes::Bytes;
use hstore_client::{Error, Session};
use tokio::time::timeout;

use super::session::{Holding, close_session, open_session, run_holding, timeout_error};
use super::signals::Signals;
use crate::args::Elect;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

pub(super) async fn run(context: &Context, args: &Elect) -> Result<Data, Failure> {
    let name = context.input.key(&args.name)?;
    let mut stop = Signals::listen()?;
    let Some(value) = &args.value else {
        return tokio::select! {
            result = observe(context, name, args.count) => result,
            _ = stop.next() => match args.count {
                // Without `--count`, a signal is the normal way to stop.
                None => Ok(Data::Nothing),
                Some(count) => Err(Failure::Interrupted(format!(
                    "interrupted before {count} proclamations were received"
                ))),
            },
        };
    };
    let value = context.input.bytes(value)?;
    let session = open_session(context, args.ttl, &mut stop).await?;
    let result = lead(context, args, (name, value), &session, &mut stop).await;
    close_session(session).await;
    result
}

async fn lead(
    context: &Context,
    args: &Elect,
    (name, value): (Bytes, Bytes),
    session: &Session,
    stop: &mut Signals,
) -> Result<Data, Failure> {
    // After a timeout, closing the session withdraws the candidate.
    let limit = context.timeout.unwrap_or(std::time::Duration::MAX);
    let campaign = timeout(limit, session.campaign(name, value));
    let leadership = tokio::select! {
        result = campaign => {
            result.map_err(|_| timeout_error(context, "the election was not won"))??
        }
        _ = stop.next() => return Err(Failure::interrupted("interrupted while campaigning")),
    };
    let holding = Holding {
        session,
        fence: leadership.fence(),
        command: &args.command,
        variables: &[["HSTORE_ELECT_KEY", "HSTORE_ELECT_REVISION"]],
        error: Error::ElectionLost,
    };
    run_holding(context, holding, stop, leadership.lost()).await?;
    Ok(Data::Nothing)
}

async fn observe(context: &Context, name: Bytes, count: Option<u64>) -> Result<Data, Failure> {
    // Fail fast if the cluster is unreachable now. Later outages are retried.
    context.client.leader(name.clone()).await?;
    let mut observation = context.client.observe(name);
    for _ in 0..count.unwrap_or(u64::MAX) {
        let leader = observation.next().await?;
        render::print(context.view, &Data::ElectionLeader(leader))?;
    }
    Ok(Data::Nothing)
}
