//! A reference model of the store: the state machine over a view that retains every record.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::codec::Batch;
use hstore_core::id::{LogId, Revision};
use hstore_core::machine::{self, Machine};
use hstore_core::membership::Membership;
use hstore_core::outcome::{Outcome, Refusal};
use hstore_core::range::{Range, RangeResult};
use hstore_core::record::Record;
use hstore_core::testing::MemoryView;

use super::super::ApplyItem;

#[derive(Clone, Default)]
pub(super) struct Model {
    pub(super) view: MemoryView,
    pub(super) machine: Machine,
    pub(super) applied: Option<LogId>,
    pub(super) membership: Membership,
    /// The time of each revision that has one.
    pub(super) times_ms: BTreeMap<Revision, u64>,
}

impl Model {
    pub(super) fn apply(&mut self, id: LogId, item: &ApplyItem) -> Vec<Outcome> {
        self.applied = Some(id);
        match item {
            ApplyItem::Blank => Vec::new(),
            ApplyItem::Membership(membership) => {
                self.membership = membership.clone();
                Vec::new()
            }
            ApplyItem::Batch(bytes) => {
                let proposals = match Batch::decode(bytes.clone()) {
                    Ok(batch) => {
                        self.machine.advance(batch.time);
                        batch.proposals
                    }
                    Err(_malformed) => vec![Bytes::new()],
                };
                let mut outcomes = Vec::new();
                let time_ms = Batch::times(bytes).map(|it| self.machine.advance_stamp_clock(it));
                let first = self.machine.revision().0 + 1;
                for proposal in &proposals {
                    let Ok(outcome) = self.machine.apply(&mut self.view, id.index, proposal);
                    outcomes.push(outcome);
                }
                for revision in first..=self.machine.revision().0 {
                    self.times_ms
                        .extend(time_ms.map(|it| (Revision(revision), it)));
                }
                outcomes
            }
        }
    }

    pub(super) fn range(&self, range: &Range) -> Result<RangeResult, Refusal> {
        let machine = &self.machine;
        let Ok(result) = machine::read(&self.view, machine.readable(), range);
        result
    }

    /// Returns a key's history after compaction: all records at or above the compaction revision,
    /// plus the newest older record unless it is a tombstone or was superseded at that revision.
    pub(super) fn history(&self, key: &[u8], before: Revision) -> Vec<Record> {
        let compacted = self.machine.compacted();
        let mut history = Vec::new();
        let mut is_replaced = false;
        for record in self.view.history(key).iter().rev() {
            let meta = &record.meta;
            let is_below = meta.mod_revision < compacted;
            if is_below && (is_replaced || meta.is_tombstone()) {
                break;
            }
            if meta.mod_revision < before {
                history.push(record.clone());
            }
            if is_below {
                break;
            }
            is_replaced |= meta.mod_revision == compacted;
        }
        history
    }
}
