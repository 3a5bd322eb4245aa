//! `revert`: returns keys to an earlier state, or undoes the changes between two revisions.
//!
//! Invariant: an undo changes a key only if that still has the value which the change left.

use std::future::ready;

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, ErrorCode, KeyRange, KeyValue, Revision};
use hstore_term::prompt::{Consent, Scope, missing_consent};

use super::plan::{
    Differences, Plan, converge, differences, join, rebase, require_disjoint, stored, with_current,
};
use super::undo::fingerprint;
use super::{Context, compacted, past};
use crate::args::Revert;
use crate::failure::Failure;
use crate::report::{Data, Difference, Skip};

pub(super) async fn run(context: &Context, args: &Revert) -> Result<Data, Failure> {
    let options = args.plan;
    let ranges = args
        .key
        .iter()
        .map(|key| context.input.range(key, args.prefix));
    let ranges = &ranges.collect::<Result<Vec<_>, _>>()?;
    require_disjoint(ranges)?;
    let has_yes = options.yes || options.dry_run;
    if ranges[0] == KeyRange::all()
        && Consent::of(Scope::Unnamed, has_yes, context.can_ask) == Consent::Missing
    {
        return Err(Failure::Usage(missing_consent("Revert every key?")));
    }
    match revert(context, args, ranges).await {
        Err(failure) => Err(compacted::explain_revert(context, args, ranges, failure).await),
        reverted => reverted,
    }
}

async fn revert(context: &Context, args: &Revert, ranges: &[KeyRange]) -> Result<Data, Failure> {
    let client = &context.client;
    let options = args.plan;
    let to = past::revision(context, args.to).await?;
    let until = OptionFuture::from(args.until.map(|it| past::revision(context, it)))
        .await
        .transpose()?;
    if until.is_some_and(|until| until < to) {
        return Err(Failure::usage("--until must not be earlier than --to"));
    }
    if let Some((expected, until)) = args.fingerprint.zip(until) {
        // This checks `--cluster-id`.
        context.cluster().await?;
        // After a compaction, the plan fails too.
        let found = match fingerprint(client, ranges, [to, until]).await {
            Err(error) if error.code() == ErrorCode::Compacted => expected,
            found => found?,
        };
        if found != expected {
            return Err(Failure::Conflict(format!(
                "the revisions up to {until} no longer have the change that printed this command, \
                 as after a rollback of the cluster; see what they have with `history`"
            )));
        }
    }
    let changes = |base| {
        if let Some(until) = until {
            return undo(client, args, ranges, [to, until, base]);
        }
        let of_range = move |keys| converge(stored(client, keys, base), stored(client, keys, to));
        stream::iter(ranges).flat_map(of_range).boxed_local()
    };
    Plan {
        ranges,
        changes: &changes,
        options,
        undoes_to: until.map(|_| to),
        skips_existing: false,
    }
    .run(context)
    .await
}

/// A key that differs between `--to` and `--until`.
struct Changed {
    /// From the current state to that at `--to`.
    undo: Difference,
    /// The value at `--until`.
    written: Option<Bytes>,
    /// Whether `--except` names the revision of that value.
    is_excepted: bool,
}

impl Changed {
    /// Returns whether `other` received the value that this key had.
    fn has_moved_to(&self, other: &Changed) -> bool {
        let before = self.undo.new.as_ref().map(|it| &it.value);
        if other.is_excepted {
            // Another client has replaced the moved value before the plan ended.
            return before.is_some() && self.written.is_none();
        }
        before.is_some() && before == other.written.as_ref()
    }

    fn alone(self) -> Option<Difference> {
        (self.undo.differs() && !self.is_excepted).then_some(self.undo)
    }
}

fn undo<'a>(
    client: &'a Client,
    args: &'a Revert,
    ranges: &'a [KeyRange],
    [to, until, base]: [Revision; 3],
) -> Differences<'a> {
    let changed = move |keys| -> LocalBoxStream<'a, Result<Changed, Failure>> {
        let at = |revision| stored(client, keys, revision);
        let is_excepted = |it: &KeyValue| {
            args.except
                .iter()
                .any(|span| span.contains(&it.mod_revision.0))
        };
        with_current(differences(at(until), at(to)), at(base))
            .map_ok(move |(change, current)| Changed {
                written: change.old.as_ref().map(|it| it.value.clone()),
                is_excepted: change.old.as_ref().is_some_and(is_excepted),
                undo: rebase(change, current),
            })
            .boxed_local()
    };
    // The undo of a move names its source and its destination.
    let [first, second] = ranges else {
        let all = stream::iter(ranges).flat_map(changed);
        return all.try_filter_map(|it| ready(Ok(it.alone()))).boxed_local();
    };
    let suffix = |side: usize, it: &Changed| it.undo.key.slice(ranges[side].start().len()..);
    join([changed(first), changed(second)], suffix)
        .map_ok(|(_suffix, sides)| stream::iter(pair_up(sides)).map(Ok))
        .try_flatten()
        .boxed_local()
}

/// Combines the two keys of a move. Otherwise, the undo could remove the only copy of the value.
fn pair_up(sides: [Option<Changed>; 2]) -> Vec<Difference> {
    let (mut source, mut target) = match sides {
        [Some(a), Some(b)] if a.has_moved_to(&b) => (a, b),
        [Some(a), Some(b)] if b.has_moved_to(&a) => (b, a),
        sides => {
            return sides
                .into_iter()
                .flatten()
                .filter_map(Changed::alone)
                .collect();
        }
    };
    if target.is_excepted || !target.undo.differs() {
        if !source.undo.differs() {
            return Vec::new();
        }
        target.undo.skip = Some(Skip::WrittenAgain);
    }
    if source.is_excepted && source.undo.differs() {
        source.undo.skip = Some(Skip::WrittenAgain);
    }
    source.undo.partner = Some(Box::new(target.undo));
    vec![source.undo]
}
