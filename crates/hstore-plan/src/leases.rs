//! The rules for keys that have a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, Error, ErrorCode, KeyValue};
use hstore_core::concurrency::is_contender;

use crate::difference::{Difference, Skip};
use crate::error::PlanError;

/// The number of TTLs that are looked up at a time.
const LOOKUPS_MAX: usize = 64;

/// The leases of new keys. Keys with the same TTL share one.
#[derive(Default)]
pub struct Leases(BTreeMap<Duration, i64>);

impl Leases {
    /// Returns a lease with this TTL, and grants it if necessary.
    pub async fn of(&mut self, client: &Client, ttl: Duration) -> Result<i64, Error> {
        if let Some(lease) = self.0.get(&ttl) {
            return Ok(*lease);
        }
        let lease = client.grant_lease(ttl, None).await?.id;
        self.0.insert(ttl, lease);
        Ok(lease)
    }
}

/// Returns the time that each lease of `pairs` has left, except for those that the user may not read.
pub async fn remaining_ttls(
    client: &Client,
    pairs: &[KeyValue],
) -> Result<BTreeMap<i64, Duration>, Error> {
    let mut leases: BTreeSet<_> = pairs.iter().map(|it| it.lease).collect();
    leases.remove(&0);
    let look_up = |id| async move {
        match client.lease(id, false).await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(None),
            // The key of a lease that has ended since it was read expires at once.
            found => found.map(|it| {
                let remaining = it.map(|it| it.remaining).unwrap_or_default();
                Some((id, remaining.max(Duration::from_secs(1))))
            }),
        }
    };
    let found = stream::iter(leases)
        .map(look_up)
        .buffer_unordered(LOOKUPS_MAX);
    let found: Vec<_> = found.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Completes the skips of a change, which then apply to both keys of a move.
pub(crate) async fn check(
    client: &Client,
    mut change: Difference,
) -> Result<Difference, PlanError> {
    change.skip = skip_for_lease(client, &change).await?;
    if let Some(partner) = &mut change.partner {
        partner.skip = skip_for_lease(client, partner).await?;
        if change.skip.or(partner.skip).is_some() {
            change.skip.get_or_insert(Skip::Paired);
            partner.skip.get_or_insert(Skip::Paired);
        }
    }
    Ok(change)
}

async fn skip_for_lease(client: &Client, change: &Difference) -> Result<Option<Skip>, PlanError> {
    let lease = change.new.as_ref().map_or(0, |it| it.lease);
    let is_lock = |pair: &Option<KeyValue>| {
        pair.as_ref()
            .is_some_and(|it| is_contender(&it.key, it.lease))
    };
    if is_lock(&change.old) || is_lock(&change.new) {
        return Ok(Some(Skip::Lock));
    } else if lease == 0 || change.skip.is_some() {
        return Ok(change.skip);
    }
    Ok(match client.lease(lease, false).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => Some(Skip::LeaseDenied),
        found => found?.is_none().then_some(Skip::LeaseEnded),
    })
}
