//! A set of keys stored as half-open ranges, which may be unbounded above.
//!
//! Invariant: ranges neither overlap nor touch, so a coverage check needs to examine only one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::key::KeyRange;

/// The exclusive end of a range.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<'a> {
    At(&'a [u8]),
    Unbounded,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RangeSet(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl RangeSet {
    pub(crate) fn add(&mut self, keys: &KeyRange) {
        match keys {
            KeyRange::One(key) => {
                let next = [key, &[0][..]].concat();
                self.insert(key.to_vec(), Some(next));
            }
            KeyRange::Span { start, end } if start < end => {
                self.insert(start.to_vec(), Some(end.to_vec()));
            }
            KeyRange::Span { .. } => {}
            KeyRange::From(start) => self.insert(start.to_vec(), None),
        }
    }

    pub(crate) fn merge(&mut self, other: RangeSet) {
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }

    fn insert(&mut self, mut start: Vec<u8>, mut end: Option<Vec<u8>>) {
        if let Some((prev, prev_end)) = self.0.range(..=start.clone()).next_back()
            && prev_end.as_ref().is_none_or(|prev_end| *prev_end >= start)
        {
            start.clone_from(prev);
        }
        loop {
            let next = self.0.range(start.clone()..).next();
            let Some((next, next_end)) = next.map(|(next, end)| (next.clone(), end.clone())) else {
                break;
            };
            if end.as_ref().is_some_and(|end| next > *end) {
                break;
            }
            self.0.remove(&next);
            end = end.zip(next_end).map(|(a, b)| a.max(b));
        }
        self.0.insert(start, end);
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.end_of(key).is_some()
    }

    pub(crate) fn into_ranges(self) -> impl Iterator<Item = KeyRange> {
        self.0.into_iter().map(|(start, end)| match end {
            Some(end) => KeyRange::Span {
                start: start.into(),
                end: end.into(),
            },
            None => KeyRange::From(start.into()),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        self.0.iter().any(|(start, end)| {
            let from_start = (Bound::Included(&start[..]), Bound::Unbounded);
            let first = keys.range::<[u8], _>(from_start).next();
            first.is_some_and(|key| end.as_ref().is_none_or(|end| *key < &end[..]))
        })
    }

    /// Returns the end of the range that contains `key`.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<End<'_>> {
        let to_key = (Bound::Unbounded, Bound::Included(key));
        let (_, end) = self.0.range::<[u8], _>(to_key).next_back()?;
        let end = end.as_deref().map_or(End::Unbounded, End::At);
        (End::At(key) < end).then_some(end)
    }
}

/// Returns whether the ranges that `end_of` finds contain all of `keys`. An empty range is covered
/// only if its start key is, so that requesting one reveals nothing to an unauthorized user.
pub(crate) fn covers<'a>(keys: &KeyRange, end_of: impl Fn(&[u8]) -> Option<End<'a>>) -> bool {
    let wanted = match keys {
        KeyRange::One(end) | KeyRange::Span { end, .. } => End::At(end),
        KeyRange::From(_) => End::Unbounded,
    };
    let mut reached = end_of(keys.start());
    while let Some(End::At(end)) = reached
        && End::At(end) < wanted
    {
        reached = end_of(end);
    }
    reached.is_some()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    impl RangeSet {
        fn covers(&self, keys: &KeyRange) -> bool {
            covers(keys, |key| self.end_of(key))
        }
    }

    fn one(key: &'static str) -> KeyRange {
        KeyRange::One(Bytes::from_static(key.as_bytes()))
    }

    fn span(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::Span {
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
        }
    }

    fn from(start: &'static str) -> KeyRange {
        KeyRange::From(Bytes::from_static(start.as_bytes()))
    }

    #[test]
    fn partial_overlap_is_not_coverage() {
        let mut set = RangeSet::default();
        for keys in [span("b", "d"), span("d", "f"), one("k"), from("t")] {
            set.add(&keys);
        }
        let covered = [
            one("b"),
            one("e"),
            one("k"),
            one("tt"),
            span("b", "f"),
            span("c", "e"),
            span("k", "k\0"),
            span("t", "z"),
            from("t"),
            from("z"),
            span("c", "a"),
        ];
        for keys in covered {
            assert!(set.covers(&keys), "{keys:?}");
        }
        let uncovered = [
            one("a"),
            one("f"),
            one("k\0"),
            span("a", "c"),
            span("e", "g"),
            span("k", "l"),
            span("s", "u"),
            from("b"),
            from("s"),
            span("a", "a"),
        ];
        for keys in uncovered {
            assert!(!set.covers(&keys), "{keys:?}");
        }
    }

    #[test]
    fn full_range_covers_smallest_key() {
        let mut set = RangeSet::default();
        set.add(&KeyRange::all());
        assert!(set.covers(&KeyRange::all()) && set.covers(&one("\0")) && set.covers(&one("x")));
        assert!(!RangeSet::default().covers(&one("x")));
    }
}
