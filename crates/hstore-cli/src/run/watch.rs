//! `watch`: streams changes to keys until `--count` is reached or Ctrl-C is pressed.

use std::io::Write;
use std::time::Duration;

use hstore_client::{Batch, Change, Error};
use hstore_term::output::eprint_line;

use super::react;
use super::signals::Signals;
use crate::args::{ChangeKind, Format, Watch};
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::{Context, output};

/// How long an established watch tries to reconnect. Generous, because waiting out an outage is
/// easier for the user than restarting the watch.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn run(context: &Context, args: &Watch) -> Result<Data, Failure> {
    let mut signals = if args.command.is_empty() {
        Signals::ctrl_c()?
    } else {
        Signals::listen()?
    };
    match (
        stream_changes(context, args, &mut signals).await,
        args.count,
    ) {
        // Without `--count`, Ctrl-C is the normal way to stop.
        (Err(Failure::Interrupted(_)), None) => Ok(Data::Nothing),
        (Err(Failure::Interrupted(_)), Some(count)) => Err(Failure::Interrupted(format!(
            "interrupted before {count} changes were received"
        ))),
        (result, _) => result,
    }
}

async fn stream_changes(
    context: &Context,
    args: &Watch,
    signals: &mut Signals,
) -> Result<Data, Failure> {
    let keys = context.input.range(&args.key, args.prefix)?;
    let start = signals
        .interrupt("", super::past::boundary(context, args.rev))
        .await?;
    let mut options = context.client.watch(keys).from(start);
    if args.prev {
        options = options.previous();
    }
    options = match args.filter {
        None => options,
        Some(ChangeKind::Put) => options.without_deletions(),
        Some(ChangeKind::Delete) => options.without_writes(),
    };
    let mut watch = options.begin();
    let from = signals.interrupt("", watch.ready()).await?;
    if context.interactive && context.view.format == Format::Table {
        eprint_line(format_args!(
            "note: watching from revision {from}; press Ctrl-C to stop"
        ));
    }
    let mut watch = watch.with_reconnect_timeout(RECONNECT_TIMEOUT);
    let mut remaining = args.count.unwrap_or(u64::MAX);
    while remaining > 0 {
        let batch = signals
            .interrupt("", next_batch(&mut watch, !args.command.is_empty()))
            .await?;
        let count = remaining.min(batch.changes.len() as u64);
        let changes = &batch.changes[..count as usize];
        // A command runs after its own change has been printed.
        for changes in changes.chunks(if args.command.is_empty() {
            usize::MAX
        } else {
            1
        }) {
            print(context, changes)?;
            if !args.command.is_empty() {
                react::run(context, &args.command, &changes[0], signals).await?;
            }
            if signals.has_received {
                return Err(Failure::interrupted(""));
            }
        }
        remaining -= count;
    }
    Ok(Data::Nothing)
}

/// A watch that runs a command is unattended, so it outlasts any outage. It also reconnects once
/// after any other error, because the node drops a stream that a slow command has left unread.
async fn next_batch(watch: &mut hstore_client::Watch, is_unattended: bool) -> Result<Batch, Error> {
    let mut is_first = true;
    loop {
        match watch.next().await {
            Err(error) if is_unattended && (is_first || error.code().is_retryable()) => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
        is_first = false;
    }
}

fn print(context: &Context, changes: &[Change]) -> std::io::Result<()> {
    let mut out = output();
    for change in changes {
        render::change(&mut out, context.view, change)?;
    }
    // A pipe must receive the changes immediately.
    out.flush()
}
