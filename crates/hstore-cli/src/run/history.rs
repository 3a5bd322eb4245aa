//! `history` and `diff`: the commands that review past changes.

use std::collections::VecDeque;
use std::io::Write as _;

use bytes::Bytes;
use futures::TryStreamExt as _;
use hstore_client::v1::{KeyChange, Stamp};
use hstore_client::{Batch, Change, Error, ErrorCode, KeyRange, Read, Revision, Watch};
use hstore_plan::{Difference, join, stored};

use super::kv::not_found;
use super::plan::suggest_prefix;
use super::{Context, compacted, output, past};
use crate::args::{Diff, History};
use crate::failure::Failure;
use crate::render;
use crate::report::Data;

/// The history of a prefix is searched backward, in ranges of revisions that grow by this factor.
const SPAN_GROWTH: i64 = 32;
/// The size of the changes that are held to be printed newest first. The others are left out.
const HELD_BYTES_MAX: usize = 64 << 20;

pub(super) async fn diff(context: &Context, args: &Diff) -> Result<Data, Failure> {
    let other = args.other.as_ref().unwrap_or(&args.key);
    let [old, new] = [context.input.bytes(&args.key)?, context.input.bytes(other)?];
    let range = |name| context.input.range(name, args.is_prefix());
    let keys = [range(&args.key)?, range(other)?];
    suggest_prefix(context, &keys[0]);
    if let Err(failure) = print_differences(context, args, &keys, [old.len(), new.len()]).await {
        let sides = args.from.into_iter().chain(args.to);
        return Err(compacted::explain_diff(context, &keys[0], sides, failure).await);
    }
    Ok(Data::Nothing)
}

/// Pairs the keys of both sides by what follows their first `lens` bytes.
async fn print_differences(
    context: &Context,
    args: &Diff,
    keys: &[KeyRange; 2],
    lens: [usize; 2],
) -> Result<(), Failure> {
    let client = &context.client;
    let to = match args.to {
        Some(to) => past::revision(context, to).await?,
        None => {
            client
                .get(keys[1].start().clone(), Read::default())
                .await?
                .revision
        }
    };
    let from = match args.from {
        Some(from) => past::revision(context, from).await?,
        None => to,
    };
    let sides = [stored(client, &keys[0], from), stored(client, &keys[1], to)];
    let mut pairs = join(sides, move |side, pair| pair.key.slice(lens[side]..));
    let labels = [from, to].map(|it| format!("rev {it}"));
    let mut has_keys = false;
    while let Some((_name, [old, new])) = pairs.try_next().await? {
        has_keys = true;
        let key = new.as_ref().or(old.as_ref()).expect("one side has the key");
        let difference = Difference::new(key.key.clone(), old, new);
        let mut out = output();
        render::diff(&mut out, context.view, &difference, &labels)?;
        out.flush()?;
    }
    if !has_keys && args.other.is_some() {
        let message =
            "neither name has a key; to compare prefixes, end both with /, or pass --prefix";
        return Err(Failure::with_code(ErrorCode::KeyNotFound, message));
    }
    Ok(())
}

pub(super) async fn history(context: &Context, args: &History) -> Result<Data, Failure> {
    let before = past::boundary(context, args.before).await?;
    let since = match past::boundary(context, args.since).await {
        // All that is left of the history is newer.
        Err(failure) if failure.code() == ErrorCode::Compacted => {
            render::note(context.view.format, "the history begins after that time");
            Revision(0)
        }
        result => result?,
    };
    if args.prefix {
        return of_prefix(context, args, [since, before]).await;
    }
    let key = context.input.key(&args.key)?;
    let fetch = |limit, before| context.client.history(key.clone(), limit, before);
    let mut history = fetch(args.limit, before).await?;
    // The server may return fewer records than requested.
    loop {
        let Some(oldest) = history.records.last() else {
            return Err(no_records(context, &key, history.compacted));
        };
        let oldest = oldest.mod_revision;
        let remaining = args.limit.saturating_sub(history.records.len() as u64);
        history.more &= oldest > since;
        if !history.more || remaining == 0 {
            history.records.retain(|it| it.mod_revision >= since);
            let stamps = stamps(
                context,
                history.records.iter().map(|it| (&key, it.mod_revision)),
            )
            .await?;
            return Ok(Data::History(history, stamps));
        }
        let next = fetch(remaining, oldest).await?;
        history.more = next.more && !next.records.is_empty();
        history.records.extend(next.records);
    }
}

fn no_records(context: &Context, key: &[u8], compacted: Revision) -> Failure {
    let failure = not_found(context, key);
    if compacted <= Revision::EMPTY {
        return failure;
    }
    let message = format!(
        "{failure}; the history before rev {compacted} has been compacted, so only a backup can have \
         earlier values"
    );
    Failure::with_code(failure.code(), message)
}

async fn stamps(
    context: &Context,
    changes: impl Iterator<Item = (&Bytes, Revision)>,
) -> Result<Vec<Stamp>, Error> {
    let changes = changes.map(|(key, Revision(revision))| KeyChange {
        key: key.clone(),
        revision,
    });
    context.client.stamps(&changes.collect::<Vec<_>>()).await
}

async fn of_prefix(
    context: &Context,
    args: &History,
    [since, before]: [Revision; 2],
) -> Result<Data, Failure> {
    let client = &context.client;
    let keys = context.input.range(&args.key, true)?;
    let bounds = client.history(keys.start().clone(), 1, Revision(0)).await?;
    let oldest = bounds.compacted.0.max(since.0).max(1);
    let mut last = if before.0 > 0 {
        bounds.revision.0.min(before.0 - 1)
    } else {
        bounds.revision.0
    };
    let mut remaining = args.limit;
    let mut span = SPAN_GROWTH;
    while last >= oldest {
        span = span.saturating_mul(SPAN_GROWTH);
        let first = oldest.max(last - span);
        let revisions = [first, last].map(Revision);
        let (changes, omitted) = newest_changes(context, &keys, revisions, remaining).await?;
        let stamps = stamps(
            context,
            changes
                .iter()
                .map(|it| (&it.pair.key, it.pair.mod_revision)),
        )
        .await?;
        let mut out = output();
        render::stamped_changes(&mut out, context.view, changes.iter().zip(&stamps).rev())?;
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
        remaining -= changes.len() as u64;
        last = first - 1;
    }
    if oldest > since.0.max(1) {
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
    let mut changes = VecDeque::new();
    let mut bytes = 0;
    let mut omitted = None;
    while let Some(batch) = next_across_gaps(context, keys, &mut watch, last).await? {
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

/// Like [`Watch::next_through`], but continues after revisions that a restore has skipped.
async fn next_across_gaps(
    context: &Context,
    keys: &KeyRange,
    watch: &mut Watch,
    last: Revision,
) -> Result<Option<Batch>, Error> {
    let client = &context.client;
    loop {
        let result = watch.next_through(last).await;
        let Err(Error::Compacted { compacted: end }) = result else {
            return result;
        };
        let bounds = client.history(keys.start().clone(), 1, Revision(0)).await?;
        if bounds.compacted > watch.next_revision() {
            return result;
        }
        *watch = client.watch(keys.clone()).from(end).begin();
    }
}
