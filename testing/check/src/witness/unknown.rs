//! Indexes writes with an unknown outcome by their possible effects, and matches them to revisions.
//!
//! If several writes could have produced a logged revision, one is chosen. If a later revision
//! needs that write, they are reassigned along an augmenting path, as in bipartite matching.
//!
//! Invariants:
//!
//! - Each write is matched to at most one revision.
//! - Candidates are returned in invocation order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;

use super::order::Order;
use crate::history::{Call, History, LogRecord, Moment, Part};

/// Maximum candidates considered among writes of the same record.
const CANDIDATES_MAX: usize = 64;

/// The writes with an unknown outcome, identified by their index in the history.
pub(super) struct UnknownWrites<'h> {
    history: &'h History,
    /// Writes by the records they may produce. Range deletes are in `dynamic` instead.
    by_record: BTreeMap<(Bytes, Option<Bytes>), Vec<u32>>,
    /// Writes by each key they name. Those that include ranges are also in `dynamic`.
    by_key: BTreeMap<Bytes, Vec<u32>>,
    /// Writes whose records cannot be determined from the call alone.
    dynamic: Vec<u32>,
    /// An exclusive lower bound on each write's revision: the highest one observed before its
    /// invocation.
    pub(super) after: BTreeMap<u32, Revision>,
    /// An inclusive upper bound on each write's revision. Writes without an entry are unbounded.
    until: BTreeMap<u32, Revision>,
    /// The revision assigned to each write that was applied.
    pub(super) resolved: BTreeMap<u32, Revision>,
    /// The possible writers of each unattributed log revision.
    writers: BTreeMap<Revision, Vec<u32>>,
    /// Resolved writes whose revision could also belong to another write.
    exchangeable: Vec<u32>,
}

/// A record that a revision is known to have written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SeenWrite {
    pub(super) key: Bytes,
    pub(super) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Value(Bytes),
    Tombstone,
    /// The key exists, but its value was not returned.
    Presence,
}

impl Content {
    /// Returns whether this is consistent with `value`, where `None` is a tombstone.
    fn matches(&self, value: Option<&Bytes>) -> bool {
        match self {
            Content::Value(own) => value == Some(own),
            Content::Tombstone => value.is_none(),
            Content::Presence => value.is_some(),
        }
    }
}

impl From<&LogRecord> for SeenWrite {
    fn from(record: &LogRecord) -> SeenWrite {
        SeenWrite {
            key: record.key.clone(),
            content: record
                .value
                .clone()
                .map_or(Content::Tombstone, Content::Value),
        }
    }
}

impl<'h> UnknownWrites<'h> {
    pub(super) fn new(history: &'h History, order: &Order) -> UnknownWrites<'h> {
        let mut unknown = UnknownWrites {
            history,
            by_record: BTreeMap::new(),
            by_key: BTreeMap::new(),
            dynamic: Vec::new(),
            after: BTreeMap::new(),
            until: BTreeMap::new(),
            resolved: BTreeMap::new(),
            writers: BTreeMap::new(),
            exchangeable: Vec::new(),
        };
        let mut indexes: Vec<u32> = (0u32..)
            .zip(&history.operations)
            .filter(|(_, operation)| operation.is_unknown() && operation.call.may_write())
            .map(|(index, _)| index)
            .collect();
        indexes.sort_by_key(|index| history.operations[*index as usize].invoked);
        for index in indexes {
            let operation = &history.operations[index as usize];
            let after = order.before(operation.invoked).revision;
            unknown.after.insert(index, after);
            if let (Some(returned), Some(max_delay)) = (operation.returned, history.max_delay) {
                let deadline = Moment(returned.0.saturating_add(max_delay));
                unknown.until.insert(index, order.upper_bound(deadline));
            }
            unknown.insert(index, &operation.call);
        }
        unknown
    }

    fn insert(&mut self, index: u32, call: &Call) {
        let mut is_dynamic = false;
        effects(call, &mut |effect| match effect {
            Effect::Record(key, value) => {
                let record = (key.clone(), value.cloned());
                push_dedup(self.by_record.entry(record).or_default(), index);
                push_dedup(self.by_key.entry(key.clone()).or_default(), index);
            }
            Effect::Key(key) => {
                is_dynamic = true;
                push_dedup(self.by_key.entry(key.clone()).or_default(), index);
            }
            Effect::Keys(_) => is_dynamic = true,
        });
        if is_dynamic {
            self.dynamic.push(index);
        }
    }

    /// Assigns a write to a revision.
    pub(super) fn resolve(&mut self, index: u32, revision: Revision) {
        self.resolved.insert(index, revision);
        let history: &'h History = self.history;
        effects(&history.operations[index as usize].call, &mut |effect| {
            if let Effect::Record(key, value) = effect
                && let Some(indexes) = self.by_record.get_mut(&(key.clone(), value.cloned()))
                && let Some(position) = indexes.iter().position(|other| *other == index)
            {
                indexes.remove(position);
            }
        });
    }

    /// Matches one of `writers` to revision `at`, reassigning other revisions if necessary. Returns
    /// the chosen write, or `None` if no matching exists.
    pub(super) fn assign(&mut self, at: Revision, writers: Vec<u32>) -> Option<u32> {
        let is_unique = writers.len() == 1;
        self.writers.insert(at, writers);
        let path = self.augmenting_path(at)?;
        let (first, _) = *path.first()?;
        let (last, _) = *path.last()?;
        for (index, revision) in path {
            self.resolve(index, revision);
        }
        if !is_unique || first != last {
            self.exchangeable.push(first);
        }
        Some(last)
    }

    /// Finds the assignments needed to match revision `at`. The path starts with an unmatched write
    /// and ends with the write for `at`.
    fn augmenting_path(&self, at: Revision) -> Option<Vec<(u32, Revision)>> {
        // Maps each visited write to the revision it would take and that revision's current holder.
        let mut parents: BTreeMap<u32, (Revision, Option<u32>)> = BTreeMap::new();
        let mut queue = VecDeque::from([(at, None)]);
        while let Some((revision, holder)) = queue.pop_front() {
            for index in self.writers.get(&revision).into_iter().flatten() {
                if parents.contains_key(index) {
                    continue;
                }
                parents.insert(*index, (revision, holder));
                if let Some(held) = self.resolved.get(index) {
                    queue.push_back((*held, Some(*index)));
                    continue;
                }
                let mut path = Vec::new();
                let mut next = Some(*index);
                while let Some(index) = next {
                    let (revision, holder) = parents[&index];
                    path.push((index, revision));
                    next = holder;
                }
                return Some(path);
            }
        }
        None
    }

    /// Returns the resolved but reassignable writes that may have produced all of `seen`.
    pub(super) fn exchangeable(&self, seen: &[SeenWrite], at: Revision) -> Vec<u32> {
        let mut matches = self.exchangeable.clone();
        matches.retain(|index| !seen.is_empty() && !self.is_expired(*index, at));
        matches.retain(|index| seen.iter().all(|seen| self.may_write(*index, seen)));
        matches
    }

    /// Returns the unresolved writes that may have produced all of `seen` at revision `at`, in
    /// invocation order.
    pub(super) fn candidates(&self, seen: &[SeenWrite], at: Revision) -> Vec<u32> {
        let Some(first) = seen.first() else {
            return Vec::new();
        };
        let writers_of = |value: Option<Bytes>| {
            let indexes = self.by_record.get(&(first.key.clone(), value));
            let is_pending = |index: &u32| !self.is_expired(*index, at);
            let indexes = indexes.into_iter().flatten().copied().filter(is_pending);
            indexes.take(CANDIDATES_MAX).collect::<Vec<u32>>()
        };
        let mut matches: Vec<u32> = match &first.content {
            Content::Value(value) => writers_of(Some(value.clone())),
            Content::Tombstone => writers_of(None),
            Content::Presence => self.by_key.get(&first.key).cloned().unwrap_or_default(),
        };
        matches.extend(&self.dynamic);
        matches.retain(|index| !self.resolved.contains_key(index) && !self.is_expired(*index, at));
        matches.retain(|index| seen.iter().all(|seen| self.may_write(*index, seen)));
        matches.sort_by_key(|index| (self.history.operations[*index as usize].invoked, *index));
        matches.dedup();
        matches
    }

    fn may_write(&self, index: u32, seen: &SeenWrite) -> bool {
        may_write(&self.history.operations[index as usize].call, seen)
    }

    /// Returns whether the write was invoked before revision `at` was observed.
    pub(super) fn invoked_before(&self, index: u32, at: Revision) -> bool {
        self.after.get(&index).is_some_and(|after| *after < at)
    }

    /// Returns whether the write was applied before revision `at` or never will be.
    fn is_expired(&self, index: u32, at: Revision) -> bool {
        self.until.get(&index).is_some_and(|until| *until < at)
    }

    /// Returns whether the write is a put whose effect does not depend on the state.
    pub(super) fn is_plain_put(&self, index: u32) -> bool {
        match &self.history.operations[index as usize].call {
            Call::Put(put) => !put.ignore_value && !put.ignore_lease && put.lease == 0,
            Call::Compact(_) | Call::Delete(_) | Call::Range { .. } | Call::Txn(_) => false,
        }
    }

    /// Returns whether an unresolved write may have changed `key` by revision `before`.
    pub(super) fn may_have_touched(&self, key: &Bytes, before: Revision) -> bool {
        let is_pending =
            |index: &u32| !self.resolved.contains_key(index) && self.invoked_before(*index, before);
        let named = self
            .by_key
            .get(key)
            .is_some_and(|indexes| indexes.iter().any(is_pending));
        named
            || self
                .dynamic
                .iter()
                .any(|index| is_pending(index) && self.covers(*index, key))
    }

    fn covers(&self, index: u32, key: &Bytes) -> bool {
        let mut covers = false;
        effects(
            &self.history.operations[index as usize].call,
            &mut |effect| {
                covers |= match effect {
                    Effect::Record(own, _) | Effect::Key(own) => own == key,
                    Effect::Keys(keys) => keys.contains(key),
                }
            },
        );
        covers
    }

    /// Returns the keys in the range that an unknown write names.
    pub(super) fn keys(&self, keys: &KeyRange) -> impl Iterator<Item = &Bytes> {
        let from = (Bound::Included(&keys.start()[..]), Bound::Unbounded);
        let within = |key: &&Bytes| keys.contains(key);
        let all = self.by_key.range::<[u8], _>(from).map(|(key, _)| key);
        all.take_while(within)
    }
}

/// Returns whether the call could produce `seen` in some state.
pub(super) fn may_write(call: &Call, seen: &SeenWrite) -> bool {
    let mut possible = false;
    effects(call, &mut |effect| {
        possible |= match effect {
            Effect::Record(key, value) => *key == seen.key && seen.content.matches(value),
            Effect::Key(key) => *key == seen.key && seen.content != Content::Tombstone,
            Effect::Keys(keys) => seen.content == Content::Tombstone && keys.contains(&seen.key),
        };
    });
    possible
}

/// A possible effect of a call.
enum Effect<'c> {
    /// Writes this value, or a tombstone if `None`.
    Record(&'c Bytes, Option<&'c Bytes>),
    /// Writes this key with a value that depends on the state.
    Key(&'c Bytes),
    /// Deletes the existing keys in this range.
    Keys(&'c KeyRange),
}

fn effects<'c>(call: &'c Call, visit: &mut impl FnMut(Effect<'c>)) {
    call.visit(&mut |part| match part {
        Part::Delete(delete) => visit(match &delete.keys {
            KeyRange::One(key) => Effect::Record(key, None),
            keys => Effect::Keys(keys),
        }),
        Part::Put(put) if put.ignore_value => visit(Effect::Key(&put.key)),
        Part::Put(put) => visit(Effect::Record(&put.key, Some(&put.value))),
        Part::Compare(_) | Part::Range(_) => {}
    });
}

fn push_dedup(indexes: &mut Vec<u32>, index: u32) {
    if indexes.last() != Some(&index) {
        indexes.push(index);
    }
}
