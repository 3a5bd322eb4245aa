//! A range whose large values need not stay in memory until its client takes them.
//!
//! gRPC states the size of a message first, so every value is read once. Those that the budget cannot
//! spare are dropped, and so are those of a client that turns out to be slow. They are read again by
//! their positions, which no write changes.
//!
//! Invariant: a list returns exactly the records of its revision, or fails.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::id::Revision;
use hstore_core::machine::RECORD_BYTES;
use hstore_core::outcome::Refusal;
use hstore_core::range::{Range, RangeResult};
use hstore_core::record::Record;
use hstore_storage::store::{ResponseBudget as _, RetainedValues, Store};
use tokio::time::Instant;

use super::Node;
use crate::client::ClientId;
use crate::error::NodeError;
use crate::read::response_budget::{OMITTED_BYTES_MIN, ResponsePermit};
use crate::status::{Consistency, Header};

/// A client is slow if the rest of its list would take more than `SLOW_INTERVALS` of these.
const PACE_INTERVAL: Duration = Duration::from_millis(500);
const SLOW_INTERVALS: usize = 4;

/// Omitted values are read again in batches of about this size.
const BATCH_BYTES: usize = 240 * 1024;

/// How long a list may delay the removal of files that have its compacted values.
const RETENTION_MAX: Duration = Duration::from_mins(10);

/// The time for a batch to get its memory and its values.
const BATCH_TIMEOUT: Duration = Duration::from_mins(1);

/// The result of a range read, which is consumed in order.
#[derive(Debug)]
pub struct List {
    /// Whether the limit has left out keys.
    pub more: bool,
    /// The number of keys in the range.
    pub count: u64,
    /// Each record with the size of its value. An omitted value is empty.
    records: VecDeque<(Record, usize)>,
    node: Node,
    client: ClientId,
    /// Covers the records, without their omitted values.
    permit: Arc<ResponsePermit>,
    /// Covers the values that were read last.
    batch_permit: Option<Arc<ResponsePermit>>,
    revision: Revision,
    /// Keeps the omitted values in the store, until the given time.
    retained: Option<(Arc<RetainedValues>, Instant)>,
    /// The start of the current interval, and the number of records then. `None` once the client
    /// has been found to be slow.
    pace: Option<(Instant, usize)>,
}

impl Node {
    /// Like [`Node::range_within`], for a response that is sent as it is encoded.
    pub async fn list(
        &self,
        principal: &Principal,
        range: Range,
        consistency: Consistency,
        deadline: Instant,
        permit: &Arc<ResponsePermit>,
    ) -> Result<(Header, Result<List, Refusal>), NodeError> {
        permit.allow_omissions();
        loop {
            let held = Some(Arc::clone(permit));
            let read = self.range_within(principal, range.clone(), consistency, deadline, held);
            let (header, result) = read.await?;
            let RangeResult {
                records,
                more,
                count,
            } = match result {
                Ok(result) => result,
                Err(refusal) => return Ok((header, Err(refusal))),
            };
            let with_size = |record: Record| {
                let bytes = record.value.len();
                (record, bytes)
            };
            let is_latest = range.revision <= Revision(0);
            let mut list = List {
                more,
                count,
                pace: Some((Instant::now(), records.len())),
                records: records.into_iter().map(with_size).collect(),
                node: self.clone(),
                client: ClientId::of(principal),
                permit: Arc::clone(permit),
                revision: if is_latest {
                    header.revision
                } else {
                    range.revision
                },
                batch_permit: None,
                retained: None,
            };
            let omitted = permit.take_omitted();
            for (index, bytes) in &omitted {
                list.records[*index].1 = *bytes;
            }
            if omitted.is_empty() || list.retain() {
                return Ok((header, Ok(list)));
            }
            // The revision has been compacted since the read.
            drop(list);
            permit.clear();
        }
    }
}

impl List {
    /// Returns the remaining records, each with the size of its value, which may not be loaded.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (&Record, usize)> {
        self.records.iter().map(|(record, bytes)| (record, *bytes))
    }

    /// Removes the next record, unless its value must be [loaded](List::load) first.
    pub fn pop_loaded(&mut self) -> Option<Record> {
        let is_loaded = |(record, bytes): &mut (Record, usize)| record.value.len() == *bytes;
        self.records.pop_front_if(is_loaded).map(|it| it.0)
    }

    /// Makes sure that the next record has its value. Call it whenever the client can take more.
    /// Returns false if that value has been compacted, and could not be retained.
    pub async fn load(&mut self) -> Result<bool, NodeError> {
        let now = Instant::now();
        let shared = &self.node.shared;
        self.retained
            .take_if(|(_, until)| *until <= now || shared.capacity.is_disk_low());
        if self.has_become_slow(now) {
            self.drop_values();
        }
        let is_loaded = |(record, bytes): (&Record, usize)| record.value.len() == bytes;
        if self.records().next().is_none_or(is_loaded) {
            return Ok(true);
        }
        let mut positions = Vec::new();
        let mut batch_bytes = 0;
        for (record, bytes) in self.records() {
            if batch_bytes > 0 && batch_bytes + bytes > BATCH_BYTES {
                break;
            }
            batch_bytes += RECORD_BYTES + bytes;
            if !is_loaded((record, bytes)) {
                positions.push(record.meta.position());
            }
        }
        let deadline = now + BATCH_TIMEOUT;
        self.batch_permit = None;
        // The holder of the overflow waits for nothing, so the lists cannot block each other.
        if !self.permit.overflows() {
            let permit = self.node.waiting_permit(deadline, None);
            let reserve =
                || (permit.take(batch_bytes) || permit.exceeded_limit().is_some()).then_some(());
            permit.build(reserve).await?;
            self.batch_permit = Some(permit);
        }
        let retained = self.retained.as_ref().map(|it| Arc::clone(&it.0));
        let read = move |store: &Store| store.values(&positions, retained.as_deref());
        let read = self.node.shared.read_short(deadline, read);
        let Some(values) = self.client.scope(read).await? else {
            return Ok(false);
        };
        let omitted = self
            .records
            .iter_mut()
            .filter(|it| it.0.value.len() != it.1);
        for (value, (record, _bytes)) in values.into_iter().zip(omitted) {
            record.value = value;
        }
        Ok(true)
    }

    fn has_become_slow(&mut self, now: Instant) -> bool {
        let Some((since, len)) = self.pace.filter(|it| now >= it.0 + PACE_INTERVAL) else {
            return false;
        };
        let intervals = (now - since).div_duration_f32(PACE_INTERVAL) as usize;
        let remaining = self.records.len();
        let is_slow = remaining * intervals > SLOW_INTERVALS * (len - remaining);
        self.pace = (!is_slow).then_some((now, remaining));
        is_slow
    }

    /// Returns whether the store will keep the values that may be omitted.
    fn retain(&mut self) -> bool {
        if self.retained.is_none() {
            let large = self.records().filter(|it| it.1 >= OMITTED_BYTES_MIN);
            let positions = large.map(|(record, _)| record.meta.position()).collect();
            let retained = self
                .node
                .shared
                .store()
                .retain_values(self.revision, positions);
            self.retained = retained.map(|it| (it, Instant::now() + RETENTION_MAX));
        }
        self.retained.is_some()
    }

    /// Frees the values that can be read again, if they are most of the list's charge.
    fn drop_values(&mut self) {
        let size = |(record, bytes): (&Record, usize)| {
            RECORD_BYTES + record.key.len() + if bytes < OMITTED_BYTES_MIN { bytes } else { 0 }
        };
        let kept_bytes: usize = self.records().map(size).sum();
        let freed_bytes = self.permit.charged_bytes().saturating_sub(kept_bytes);
        if freed_bytes <= kept_bytes || !self.permit.allows_omissions() || !self.retain() {
            return;
        }
        for (record, bytes) in &mut self.records {
            record.value = if *bytes >= OMITTED_BYTES_MIN {
                Bytes::new()
            } else {
                // It may share its buffer with the others.
                Bytes::copy_from_slice(&record.value)
            };
        }
        self.records.shrink_to_fit();
        self.permit.release(freed_bytes);
    }
}
