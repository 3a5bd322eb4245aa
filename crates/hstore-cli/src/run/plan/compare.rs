//! Finds the keys that differ between two states, in key order and bounded memory.

use std::cmp::Ordering;

use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, Error, ErrorCode, KeyRange, KeyValue, Read, Revision};

use crate::failure::Failure;
use crate::report::Difference;

/// The pairs of a state, in key order.
pub(in crate::run) type Pairs<'a> = LocalBoxStream<'a, Result<KeyValue, Failure>>;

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

pub(in crate::run) struct Differences<'a> {
    /// The old and the new state, each with the pair that has been read but not compared.
    sides: [(Pairs<'a>, Option<KeyValue>); 2],
}

impl<'a> Differences<'a> {
    pub(in crate::run) fn new(old: Pairs<'a>, new: Pairs<'a>) -> Differences<'a> {
        Differences {
            sides: [(old, None), (new, None)],
        }
    }

    /// Returns the next key whose existence, value or lease differs.
    pub(in crate::run) async fn next(&mut self) -> Result<Option<Difference>, Failure> {
        loop {
            for (pairs, next) in self.sides.iter_mut().filter(|side| side.1.is_none()) {
                *next = pairs.try_next().await?;
            }
            let [(_, old), (_, new)] = &mut self.sides;
            let (order, key) = match (&old, &new) {
                (None, None) => return Ok(None),
                (Some(old), None) => (Ordering::Less, &old.key),
                (None, Some(new)) => (Ordering::Greater, &new.key),
                (Some(old), Some(new)) => (old.key.cmp(&new.key), (&old.key).min(&new.key)),
            };
            let key = key.clone();
            match (
                old.take_if(|_| order.is_le()),
                new.take_if(|_| order.is_ge()),
            ) {
                (Some(old), Some(new)) if old.value == new.value && old.lease == new.lease => {}
                (old, new) => return Ok(Some(Difference { key, old, new })),
            }
        }
    }
}
