//! Confirms a member's data without etcd's hash, which reads the whole database during the pause.
//!
//! The members that were replaced earlier confirm the revisions that they have, and each voter that
//! still runs etcd sends the later ones as watch events.
//!
//! Invariants:
//! - Every record that the hash covers is the same on a majority of the voters.
//! - This only finds agreement. After a difference or a refusal, the hash decides.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use hstore_client::dns::await_lookup;
use hstore_etcd_snapshot::{Checksums, Fingerprint, RecentWrites};
use hstore_tls::Security;

use super::etcd_data::EtcdData;
use super::state::{EtcdLog, Peer, State};

/// etcd sends a watcher this many past revisions every 100 ms, so each such batch gets its own.
const BATCH_REVISIONS: usize = 1000;
/// Beyond these limits, the hash is likely to be faster.
const REVISIONS_MAX: i64 = 100_000;
const TIMEOUT: Duration = Duration::from_secs(4);

/// The evidence of the other voters.
pub(super) struct Confirmation {
    earlier: Vec<Fingerprint>,
    /// By etcd's member ID.
    recent: BTreeMap<u64, RecentWrites>,
}

impl Confirmation {
    /// Returns the future that collects the evidence, unless too few members can provide it.
    pub(super) fn collect(
        own: &State,
        peers: &[Peer],
        etcd: &EtcdData,
        security: &Security,
    ) -> Option<impl Future<Output = Option<Confirmation>> + use<>> {
        let compacted = etcd.compacted()?;
        let mut remaining = BTreeSet::from_iter(&own.etcd.voters);
        let mut earlier = Vec::new();
        let mut after = i64::MAX;
        let mut end = i64::MAX;
        remaining.take(&own.etcd.member)?;
        for Peer { state, .. } in peers {
            if state.source == own.source && remaining.remove(&state.etcd.member) {
                let fingerprint = state.etcd.data.fingerprint.clone()?;
                // An entry adds at most one revision.
                let entries = etcd
                    .summary
                    .last_index
                    .checked_sub(state.etcd.commit_index)?;
                end = end.min(state.etcd.revisions.0.saturating_add_unsigned(entries));
                after = after.min(fingerprint.covers_until(compacted)?);
                earlier.push(fingerprint);
            }
        }
        if earlier.len() + 1 < own.majority() || end - after > REVISIONS_MAX {
            return None;
        }
        let members = etcd
            .summary
            .members
            .iter()
            .filter(|it| remaining.contains(&it.id));
        let cluster = etcd.summary.cluster_id;
        let lookups = join_all(members.clone().map(|it| await_lookup(&it.client_urls)));
        let reads = members.cloned().map(|member| {
            let security = security.clone();
            async move {
                for url in &member.client_urls {
                    if let Some(writes) =
                        read(url, &security, (cluster, member.id), after..end).await
                    {
                        return Ok((member.id, writes));
                    }
                }
                Err(())
            }
        });
        let reads = try_join_all(reads);
        Some(async move {
            lookups.await;
            let recent = tokio::time::timeout(TIMEOUT, reads).await.ok()?.ok()?;
            Some(Confirmation {
                earlier,
                recent: recent.into_iter().collect(),
            })
        })
    }

    /// Returns whether all of the evidence agrees with `own`, and if so adds that to `log`.
    pub(super) fn confirms(&self, own: &Checksums, log: &mut EtcdLog) -> bool {
        if !self
            .recent
            .values()
            .all(|it| own.is_confirmed_by(&self.earlier, it))
        {
            return false;
        }
        for (&id, writes) in &self.recent {
            let revision = writes.revision();
            tracing::info!(
                member = log.name(id),
                revision,
                "etcd confirmed the recent writes"
            );
            log.etcd_revisions.insert(id, revision);
            log.verdicts.insert(id, true);
        }
        true
    }
}

/// Reads the revisions after `span.start` from the member with these cluster and member IDs.
async fn read(
    url: &str,
    security: &Security,
    ids: (u64, u64),
    span: Range<i64>,
) -> Option<RecentWrites> {
    let starts = (span.start + 1..span.end + 2).step_by(BATCH_REVISIONS);
    let mut responses = hstore_api::watch_etcd(&url.parse().ok()?, security, starts).await?;
    let mut writes = RecentWrites::new(span.start);
    loop {
        let response = responses.message().await.ok()??;
        let header = response.header?;
        let is_expected = (span.start..=span.end).contains(&header.revision);
        if response.canceled || (header.cluster_id, header.member_id) != ids || !is_expected {
            return None;
        }
        writes.add(response.events);
        if writes.revision() >= header.revision {
            return Some(writes);
        }
    }
}
