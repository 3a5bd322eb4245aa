//! `history` and `diff`: the commands that review past changes.

use std::collections::VecDeque;
use std::io::Write as _;

use hstore_client::{Change, Error, KeyRange, Read, Revision};

use super::kv::not_found;
use super::plan::{Differences, stored, suggest_prefix};
use super::{Context, output};
use crate::args::{Diff, History};
use crate::failure::Failure;
use crate::render;
use crate::report::Data;

/// The history of a prefix is searched backward, in ranges of revisions that grow by this factor.
const SPAN_GROWTH: i64 = 32;
/// The size of the changes that are held to be printed newest first. The others are left out.
const HELD_BYTES_MAX: usize = 64 << 20;

pub(super) async fn diff(context: &Context, args: &Diff) -> Result<Data, Failure> {
    let (client, keys) = (
        &context.client,
        context.input.range(&args.key, args.prefix)?,
    );
    suggest_prefix(context, &keys);
    let to = match args.to {
        Some(revision) => Revision(revision),
        None => {
            client
                .get(keys.start().clone(), Read::default())
                .await?
                .revision
        }
    };
    let revisions = [Revision(args.from), to];
    let [old, new] = revisions.map(|revision| stored(client, &keys, revision));
    let mut differences = Differences::new(old, new);
    while let Some(difference) = differences.next().await? {
        let mut out = output();
        render::diff(&mut out, context.view, &difference, revisions)?;
        out.flush()?;
    }
    Ok(Data::Nothing)
}

pub(super) async fn history(context: &Context, args: &History) -> Result<Data, Failure> {
    if args.prefix {
        return of_prefix(context, args).await;
    }
    let key = context.input.key(&args.key)?;
    let fetch = |limit, before| context.client.history(key.clone(), limit, before);
    let mut history = fetch(args.limit, Revision(args.before.unwrap_or(0))).await?;
    // The server may return fewer records than requested.
    loop {
        let Some(oldest) = history.records.last() else {
            return Err(not_found(context, &key));
        };
        let remaining = args.limit.saturating_sub(history.records.len() as u64);
        if !history.more || remaining == 0 {
            return Ok(Data::History(history));
        }
        let next = fetch(remaining, oldest.mod_revision).await?;
        history.more = next.more && !next.records.is_empty();
        history.records.extend(next.records);
    }
}

async fn of_prefix(context: &Context, args: &History) -> Result<Data, Failure> {
    let (client, keys) = (&context.client, context.input.range(&args.key, true)?);
    let bounds = client.history(keys.start().clone(), 1, Revision(0)).await?;
    let oldest = bounds.compacted.0.max(1);
    let mut last = bounds.revision.0.min(args.before.unwrap_or(i64::MAX) - 1);
    let (mut remaining, mut span) = (args.limit, SPAN_GROWTH);
    while last >= oldest {
        span = span.saturating_mul(SPAN_GROWTH);
        let first = oldest.max(last - span);
        let revisions = [first, last].map(Revision);
        let (changes, omitted) = newest_changes(context, &keys, revisions, remaining).await?;
        let mut out = output();
        for change in changes.iter().rev() {
            render::change(&mut out, context.view, change)?;
        }
        out.flush()?;
        if let Some(omitted) = omitted {
            let note = if changes
                .front()
                .is_some_and(|it| it.pair.mod_revision == omitted)
            {
                format!(
                    "rev {omitted} has more changes; raise --limit, or skip them with --before {omitted}"
                )
            } else {
                format!("there are older changes; pass --before {}", omitted.next())
            };
            render::note(context.view.format, &note);
            return Ok(Data::Nothing);
        }
        (remaining, last) = (remaining - changes.len() as u64, first - 1);
    }
    if oldest > 1 {
        let note = format!("the history before rev {oldest} has been compacted");
        render::note(context.view.format, &note);
    }
    Ok(Data::Nothing)
}

/// Returns the last changes in a range of revisions, and the newest revision of any others.
async fn newest_changes(
    context: &Context,
    keys: &KeyRange,
    [first, last]: [Revision; 2],
    limit: u64,
) -> Result<(VecDeque<Change>, Option<Revision>), Error> {
    let size = |it: &Change| size_of::<Change>() + it.pair.key.len() + it.pair.value.len();
    let mut watch = context.client.watch(keys.clone()).from(first).begin();
    let (mut changes, mut bytes, mut omitted) = (VecDeque::new(), 0, None);
    while let Some(batch) = watch.next_through(last).await? {
        for change in batch
            .changes
            .into_iter()
            .filter(|it| it.pair.mod_revision <= last)
        {
            bytes += size(&change);
            changes.push_back(change);
            while (changes.len() as u64 > limit || bytes > HELD_BYTES_MAX)
                && let Some(oldest) = changes.pop_front()
            {
                bytes -= size(&oldest);
                omitted = Some(oldest.pair.mod_revision);
            }
        }
    }
    Ok((changes, omitted))
}
