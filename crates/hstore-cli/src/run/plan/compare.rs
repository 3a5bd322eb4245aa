//! Finds the keys that differ between two states, in key order and bounded memory.

use std::future::ready;

use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, Error, ErrorCode, KeyRange, KeyValue, Read, Revision};

use crate::failure::Failure;
use crate::report::{Difference, Skip};

/// The pairs of a state, in key order.
pub(in crate::run) type Pairs<'a> = LocalBoxStream<'a, Result<KeyValue, Failure>>;

pub(in crate::run) type Differences<'a> = LocalBoxStream<'a, Result<Difference, Failure>>;

/// Returns the state of `keys` at `revision`, or the current one for revision 0.
pub(in crate::run) fn stored(
    client: &Client,
    keys: &KeyRange,
    revision: Revision,
) -> Pairs<'static> {
    let pages = client.pages(
        keys.clone(),
        Read {
            revision,
            ..Read::default()
        },
        None,
    );
    let pages = stream::try_unfold(pages, move |mut pages| async move {
        let page = pages
            .next()
            .await
            .map_err(|error| explain(error, revision))?;
        Ok::<_, Failure>(page.map(|page| (stream::iter(page.pairs).map(Ok), pages)))
    });
    pages.try_flatten().fuse().boxed_local()
}

fn explain(error: Error, revision: Revision) -> Failure {
    if error.code() != ErrorCode::Compacted || revision == Revision(0) {
        return error.into();
    }
    let message = format!(
        "revision {revision} has been compacted; restore a backup into a scratch cluster with \
         `hstore-server restore LOCATION --to-revision {revision}`, and export the keys from there"
    );
    Failure::with_code(ErrorCode::Compacted, message)
}

/// Returns the keys whose existence, value or lease differs.
pub(in crate::run) fn differences<'a>(old: Pairs<'a>, new: Pairs<'a>) -> Differences<'a> {
    // Each state with the pair that has been read but not compared.
    let sides: [(_, Option<KeyValue>); 2] = [(old, None), (new, None)];
    let all = stream::try_unfold(sides, async |mut sides| {
        for (pairs, next) in sides.iter_mut().filter(|side| side.1.is_none()) {
            *next = pairs.try_next().await?;
        }
        let Some(key) = sides
            .iter()
            .flat_map(|side| &side.1)
            .map(|it| &it.key)
            .min()
            .cloned()
        else {
            return Ok(None);
        };
        let [old, new] = sides
            .each_mut()
            .map(|side| side.1.take_if(|it| it.key == key));
        Ok(Some((Difference::new(key, old, new), sides)))
    });
    all.try_filter(|it| ready(it.differs())).boxed_local()
}

/// Returns the changes from `current` to `desired`. A key that only `current` has stays if it has a
/// lease, because a running program has registered it.
pub(in crate::run) fn converge<'a>(current: Pairs<'a>, desired: Pairs<'a>) -> Differences<'a> {
    let keep_leased = |mut it: Difference| {
        let is_leased = it.new.is_none() && it.old.as_ref().is_some_and(|old| old.lease != 0);
        it.skip = is_leased.then_some(Skip::Leased);
        it
    };
    differences(current, desired)
        .map_ok(keep_leased)
        .boxed_local()
}

/// Replaces the old state of each difference with the key's pair in `current`. With
/// `keeps_later_writes`, a key is skipped if that is another write than the old state.
pub(in crate::run) fn rebase<'a>(
    changes: Differences<'a>,
    current: Pairs<'a>,
    keeps_later_writes: bool,
) -> Differences<'a> {
    let all = stream::try_unfold(
        (changes, current, None::<KeyValue>),
        move |(mut changes, mut current, mut next)| async move {
            let Some(mut change) = changes.try_next().await? else {
                return Ok(None);
            };
            while next.as_ref().is_none_or(|it| it.key < change.key)
                && let Some(pair) = current.try_next().await?
            {
                next = Some(pair);
            }
            let found = next.take_if(|it| it.key == change.key);
            if keeps_later_writes && found != change.old {
                change.skip = Some(Skip::WrittenAgain);
            }
            change.old = found;
            Ok(Some((change, (changes, current, next))))
        },
    );
    all.try_filter(|it| ready(it.differs() || it.is_move))
        .boxed_local()
}
