//! Copies and moves. A moved key is written and deleted in one transaction, so it is never lost.

use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, KeyRange, KeyValue, Read, Revision};

use crate::compare::{Differences, keep_expiry, stored, with_current};
use crate::difference::{Difference, Skip};
use crate::error::PlanError;

/// Gives a key, or the keys of a prefix, another name.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The source and the destination: two keys or two prefixes.
    pub ranges: [KeyRange; 2],
    /// Whether the source is deleted.
    pub is_move: bool,
}

impl Transfer {
    /// Returns whether only one of the names ends with a slash, which is usually a mistake.
    pub fn has_uneven_slashes(&self) -> bool {
        let [from, to] = self.ranges.each_ref().map(|it| it.start().ends_with(b"/"));
        from != to
    }

    pub(crate) async fn require_source(&self, client: &Client) -> Result<(), PlanError> {
        let from = self.ranges[0].clone();
        if client.count(from.clone(), Read::default()).await?.value == 0 {
            return Err(PlanError::NotFound(from));
        }
        Ok(())
    }

    pub(crate) fn changes<'a>(&'a self, client: &'a Client, base: Revision) -> Differences<'a> {
        let [from, to] = &self.ranges;
        let rename = move |pair: KeyValue| {
            let suffix = pair.key.get(from.start().len()..).unwrap_or_default();
            let key = [to.start(), suffix].concat();
            let removal = || Difference::new(pair.key.clone(), Some(pair.clone()), None);
            Difference {
                partner: self.is_move.then(removal).map(Box::new),
                ..Difference::new(key.into(), None, Some(pair))
            }
        };
        let renamed = stored(client, from, base).map_ok(rename).boxed();
        with_current(renamed, stored(client, to, base))
            .map_ok(|(change, old)| keep_lifetime(Difference { old, ..change }))
            .try_filter(|it| ready(self.is_move || !is_copied(it)))
            .boxed()
    }

    /// Counts the keys of the source that were created after `base`. A failed read counts no more,
    /// because the move itself has succeeded.
    pub(crate) async fn count_newer_sources(&self, client: &Client, base: Revision) -> u64 {
        let sources = stored(client, &self.ranges[0], Revision(0));
        let is_newer = |pair: &Result<KeyValue, PlanError>| {
            ready(pair.as_ref().is_ok_and(|it| it.create_revision > base))
        };
        sources.filter(is_newer).count().await as u64
    }
}

/// Also skips a destination that would begin to expire, and so be lost with both of its values.
fn keep_lifetime(change: Difference) -> Difference {
    let mut change = keep_expiry(change);
    if let Some((old, new)) = change.old.as_ref().zip(change.new.as_ref())
        && old.lease == 0
        && new.lease != 0
    {
        change.skip = Some(Skip::Permanent);
    }
    change
}

/// Returns whether an earlier copy has the same value. It may have a lease of its own.
fn is_copied(change: &Difference) -> bool {
    let pairs = change.old.as_ref().zip(change.new.as_ref());
    pairs.is_some_and(|(old, new)| old.value == new.value && (old.lease == 0) == (new.lease == 0))
}
