//! The cutover steps: compare every key with etcd and reconcile the leases.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::coded_error;
use hstore_core::command::Command;
use hstore_core::error::CodedError;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use hstore_node::Consistency;
use hstore_proto::mvccpb::KeyValue;
use hstore_storage::store::PageRequest;
use tokio::time::Instant;

use super::initial_snapshot;
use super::progress::ImportProgress;
use super::replicate::grant;
use super::source::Etcd;
use super::target::{ImportNode, REQUEST_TIMEOUT};

const PAGE_KEYS: usize = 1024;
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of differences listed in the error.
const SHOWN_MAX: usize = 3;

/// Compares all keys in both stores at `revision` and returns the number of keys.
pub(super) async fn compare(
    etcd: &Etcd,
    target: &ImportNode,
    revision: i64,
    progress: &mut ImportProgress,
) -> Result<u64, CodedError> {
    let mut source = etcd.pages(revision);
    let mut local = LocalCursor {
        target,
        revision: Revision(revision),
        next: Some(Bytes::from_static(&[0])),
        buffer: VecDeque::new(),
    };
    let mut same = 0;
    let mut different = 0;
    let mut shown = Vec::new();
    let mut mismatch = |message: String| {
        different += 1;
        if shown.len() < SHOWN_MAX {
            shown.push(message);
        }
    };
    while let Some(page) = source.next().await? {
        for pair in page {
            while let Some(record) = local.peek().await?
                && record.key < pair.key
            {
                mismatch(format!("{} is missing in etcd", record.key.escape_ascii()));
                local.buffer.pop_front();
            }
            match local.peek().await? {
                Some(record) if record.key == pair.key => {
                    if is_same(record, &pair) {
                        same += 1;
                    } else {
                        mismatch(format!("{} differs", pair.key.escape_ascii()));
                    }
                    local.buffer.pop_front();
                }
                _ => mismatch(format!("{} is missing in hstore", pair.key.escape_ascii())),
            }
        }
        progress.update(format_args!("compared {same} keys"));
    }
    while let Some(record) = local.peek().await? {
        mismatch(format!("{} is missing in etcd", record.key.escape_ascii()));
        local.buffer.pop_front();
    }
    if different == 0 {
        return Ok(same);
    }
    Err(coded_error!(
        DataCorrupt,
        "etcd and hstore differ in {different} keys at revision {revision}: {}",
        shown.join(", ")
    )
    .hint("remove the data directory and start over; etcd was not modified"))
}

fn is_same(record: &Record, pair: &KeyValue) -> bool {
    let meta = &record.meta;
    record.value == pair.value
        && meta.create_revision.0 == pair.create_revision
        && meta.mod_revision.0 == pair.mod_revision
        && meta.version == pair.version
        && meta.lease == pair.lease
}

/// A paginated cursor over the keys of the target node.
struct LocalCursor<'a> {
    target: &'a ImportNode,
    revision: Revision,
    next: Option<Bytes>,
    buffer: VecDeque<Record>,
}

impl LocalCursor<'_> {
    async fn peek(&mut self) -> Result<Option<&Record>, CodedError> {
        if self.buffer.is_empty()
            && let Some(from) = self.next.take()
        {
            let request = PageRequest {
                principal: Principal::Node,
                keys: KeyRange::From(from),
                revision: self.revision,
                keys_max: PAGE_KEYS,
                bytes_max: PAGE_BYTES,
                keys_only: false,
            };
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let read = self
                .target
                .node
                .page(request, Consistency::Serializable, deadline);
            let (_header, page) = read
                .await
                .map_err(|error| CodedError::new(error.code(), error.to_string()))?;
            let page =
                page.map_err(|refusal| CodedError::new(refusal.code(), refusal.to_string()))?;
            self.next = page
                .records
                .last()
                .filter(|_| page.more)
                .map(|record| [&record.key[..], &[0]].concat().into());
            self.buffer = page.records.into();
        }
        Ok(self.buffer.front())
    }
}

/// Gives every lease at least its remaining TTL in etcd, and revokes empty leases that etcd no
/// longer has. No key is deleted, so the revision does not change. Returns the number of leases.
pub(super) async fn reconcile_leases(etcd: &Etcd, target: &ImportNode) -> Result<u64, CodedError> {
    let source: BTreeMap<i64, _> = initial_snapshot::fetch_leases(etcd)
        .await?
        .into_iter()
        .map(|lease| (lease.id, lease))
        .collect();
    let local = target.leases().await?;
    for (id, lease) in &source {
        match lease_status(target, *id).await? {
            None => grant(target, *id, lease.granted).await?,
            // etcd rounds down to whole seconds.
            Some((remaining_secs, _keys)) if remaining_secs <= lease.remaining => {
                target.execute(Command::RenewLease { lease: *id }).await?;
            }
            Some(_) => {}
        }
    }
    let mut leases = source.len() as u64;
    for id in local {
        if source.contains_key(&id) {
            continue;
        }
        match lease_status(target, id).await? {
            Some((_remaining_secs, 0)) => {
                target.execute(Command::RevokeLease { lease: id }).await?;
            }
            // The lease ended in etcd after the compared revision. Its keys are deleted when it
            // expires here.
            Some(_) => leases += 1,
            None => {}
        }
    }
    Ok(leases)
}

/// Returns a local lease's remaining TTL in seconds and its number of keys.
async fn lease_status(target: &ImportNode, id: i64) -> Result<Option<(i64, usize)>, CodedError> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let response = target
        .node
        .lease(&Principal::Node, id, true, deadline)
        .await;
    let (_header, lease) =
        response.map_err(|error| CodedError::new(error.code(), error.to_string()))?;
    Ok(lease.map(|lease| {
        let remaining_secs = i64::try_from(lease.remaining.as_secs()).unwrap_or(i64::MAX);
        (remaining_secs, lease.keys.len())
    }))
}
