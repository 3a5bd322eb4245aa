//! `watch`: streams changes to keys until `--count` is reached or Ctrl-C is pressed.

use std::io::Write;
use std::time::Duration;

use hstore_client::Revision;
use hstore_term::output::eprint_line;

use crate::args::{ChangeKind, Format, Watch};
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::{Context, output};

/// How long an established watch tries to reconnect. Generous, because waiting out an outage is
/// easier for the user than restarting the watch.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) async fn run(context: &Context, args: &Watch) -> Result<Data, Failure> {
    let mut stop = std::pin::pin!(tokio::signal::ctrl_c());
    tokio::select! {
        result = stream_changes(context, args) => result,
        _ = &mut stop => match args.count {
            // Without `--count`, Ctrl-C is the normal way to stop.
            None => Ok(Data::Nothing),
            Some(count) => Err(Failure::Interrupted(format!(
                "interrupted before {count} changes were received"
            ))),
        },
    }
}

async fn stream_changes(context: &Context, args: &Watch) -> Result<Data, Failure> {
    let keys = context.input.range(&args.key, args.prefix)?;
    let mut options = context
        .client
        .watch(keys)
        .from(Revision(args.rev.unwrap_or(0)));
    if args.prev {
        options = options.previous();
    }
    options = match args.filter {
        None => options,
        Some(ChangeKind::Put) => options.without_deletions(),
        Some(ChangeKind::Delete) => options.without_writes(),
    };
    let mut watch = options.begin();
    let from = watch.ready().await?;
    if context.interactive && context.view.format == Format::Table {
        eprint_line(format_args!(
            "note: watching from revision {from}; press Ctrl-C to stop"
        ));
    }
    let mut watch = watch.with_reconnect_timeout(RECONNECT_TIMEOUT);
    let mut remaining = args.count.unwrap_or(u64::MAX);
    while remaining > 0 {
        let batch = watch.next().await?;
        let count = remaining.min(batch.changes.len() as u64);
        let mut out = output();
        for change in &batch.changes[..count as usize] {
            render::change(&mut out, context.view, change)?;
        }
        // A pipe must receive the changes immediately.
        out.flush()?;
        remaining -= count;
    }
    Ok(Data::Nothing)
}
