//! Finds the keys that differ between two states, in key order and bounded memory.

use std::collections::BTreeSet;
use std::future::ready;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use hstore_client::etcdserverpb::response_op::Response;
use hstore_client::etcdserverpb::{RangeRequest, TxnRequest};
use hstore_client::{Client, KeyRange, KeyValue, Read, Revision, txn};

use crate::difference::{Difference, Skip, has_same_contents};
use crate::error::{PlanError, is_too_large};

/// The number of keys that one transaction reads, which is the server's default limit.
pub(crate) const LOOKUP_KEYS_MAX: usize = 128;

/// The pairs of a state, in key order.
pub type Pairs<'a> = BoxStream<'a, Result<KeyValue, PlanError>>;

pub(crate) type Differences<'a> = Items<'a, Difference>;

pub(crate) type Items<'a, T> = BoxStream<'a, Result<T, PlanError>>;

/// Returns the state of `keys` at `revision`, or the current one for revision 0.
pub fn stored(client: &Client, keys: &KeyRange, revision: Revision) -> Pairs<'static> {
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
            .map_err(|error| PlanError::of_read(error, revision))?;
        Ok::<_, PlanError>(page.map(|page| (stream::iter(page.pairs).map(Ok), pages)))
    });
    pages.try_flatten().fuse().boxed()
}

/// Returns those of `keys` that exist at `revision`, or now for revision 0.
pub async fn existing(
    client: &Client,
    mut keys: &[Bytes],
    revision: Revision,
) -> Result<BTreeSet<Bytes>, PlanError> {
    let read = |key: &Bytes| {
        txn::read(RangeRequest {
            key: key.clone(),
            revision: revision.0,
            keys_only: true,
            ..RangeRequest::default()
        })
    };
    let mut found = BTreeSet::new();
    let mut len = LOOKUP_KEYS_MAX;
    while let Some(part) = keys.chunks(len).next() {
        let request = TxnRequest {
            success: part.iter().map(read).collect(),
            ..TxnRequest::default()
        };
        let responses = match client.txn(request).await {
            Err(error) if is_too_large(&error) && part.len() > 1 => {
                len = part.len() / 2;
                continue;
            }
            result => {
                result
                    .map_err(|error| PlanError::of_read(error, revision))?
                    .responses
            }
        };
        for response in responses {
            if let Some(Response::ResponseRange(range)) = response.response {
                found.extend(range.kvs.into_iter().map(|pair| pair.key));
            }
        }
        keys = &keys[part.len()..];
    }
    Ok(found)
}

/// Joins two streams that ascend by `key_of`, which also receives the index of the stream.
pub fn join<'a, T: Send + 'a>(
    streams: [Items<'a, T>; 2],
    key_of: impl Fn(usize, &T) -> Bytes + Copy + Send + 'a,
) -> Items<'a, (Bytes, [Option<T>; 2])> {
    // Each stream with the item that has been read but not returned.
    let sides = streams.map(|items| (items.fuse(), None::<T>));
    let all = stream::try_unfold(sides, move |mut sides| async move {
        for (items, next) in &mut sides {
            if next.is_none() {
                *next = items.try_next().await?;
            }
        }
        let keys = [0, 1].map(|side| sides[side].1.as_ref().map(|it| key_of(side, it)));
        let Some(key) = keys.iter().flatten().min().cloned() else {
            return Ok(None);
        };
        let items = [0, 1].map(|side| sides[side].1.take_if(|_| keys[side].as_ref() == Some(&key)));
        Ok(Some(((key, items), sides)))
    });
    all.boxed()
}

/// Returns the keys whose existence, value or lease differs.
pub(crate) fn differences<'a>(old: Pairs<'a>, new: Pairs<'a>) -> Differences<'a> {
    join([old, new], |_side, pair| pair.key.clone())
        .map_ok(|(key, [old, new])| Difference::new(key, old, new))
        .try_filter(|it| ready(it.differs()))
        .boxed()
}

/// Returns the changes from `current` to `desired`.
pub(crate) fn converge<'a>(current: Pairs<'a>, desired: Pairs<'a>) -> Differences<'a> {
    differences(current, desired).map_ok(keep_expiry).boxed()
}

/// Skips a change that would take a key from its lease. A running program has registered it.
pub(crate) fn keep_expiry(mut change: Difference) -> Difference {
    let [old, new] = [&change.old, &change.new].map(|it| it.as_ref().map_or(0, |it| it.lease));
    change.skip = (old != 0 && new != old).then_some(Skip::Leased);
    change
}

/// Returns each change with its key's pair in `current`.
pub(crate) fn with_current<'a>(
    changes: Differences<'a>,
    current: Pairs<'a>,
) -> Items<'a, (Difference, Option<KeyValue>)> {
    let current = current.map_ok(|it| Difference::new(it.key.clone(), Some(it), None));
    join([changes, current.boxed()], |_side, it| it.key.clone())
        .try_filter_map(|(_key, [change, found])| {
            ready(Ok(change.map(|it| (it, found.and_then(|it| it.old)))))
        })
        .boxed()
}

/// Makes `current` the old state of `change`, and skips that if another value has been written.
pub(crate) fn rebase(mut change: Difference, current: Option<KeyValue>) -> Difference {
    let is_expected = has_same_contents(change.old.as_ref(), current.as_ref());
    change.old = current;
    change.skip = (!is_expected && change.differs()).then_some(Skip::WrittenAgain);
    change
}
