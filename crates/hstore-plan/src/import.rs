//! The changes that an import makes.

use std::future::ready;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, KeyRange, KeyValue, Revision};

use crate::compare::{Differences, LOOKUP_KEYS_MAX, differences, existing, keep_expiry, stored};
use crate::cursor::Cursor;
use crate::difference::{Difference, Skip};
use crate::error::PlanError;
use crate::input::Input;

/// The number of concurrent lookups, which hide the latency of the cluster.
const LOOKUPS_MAX: usize = 4;

/// With more top-level directories, the undo names shorter prefixes.
const DIRECTORIES_MAX: usize = 16;

/// How an import treats the keys that exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportMode {
    /// An existing key is never written, even if it appears after the preview.
    Absent,
    /// Like `Sync`, but no key is deleted.
    Merge,
    /// The keys under this prefix become equal to the input, so the others are deleted.
    Sync(Bytes),
}

impl ImportMode {
    /// Returns whether `prefix` may be synchronized. `app` would select the keys of `apple/` too.
    pub fn may_sync(prefix: &[u8]) -> bool {
        prefix.last().is_some_and(|it| !it.is_ascii_alphanumeric())
    }
}

/// Writes the records of an input.
pub struct Import {
    input: Input,
    pub(crate) mode: ImportMode,
    pub(crate) ranges: Vec<KeyRange>,
}

impl Import {
    /// Creates an import. If possible, it reads only ranges for which `may_read` holds.
    pub fn new(input: Input, mode: ImportMode, may_read: impl Fn(&KeyRange) -> bool) -> Import {
        let ranges = match &mode {
            ImportMode::Sync(prefix) => vec![KeyRange::prefix(prefix)],
            _ => cover(&input.keys().collect::<Vec<_>>(), may_read),
        };
        Import {
            input,
            mode,
            ranges,
        }
    }

    pub(crate) fn changes<'a>(&'a self, client: &'a Client, base: Revision) -> Differences<'a> {
        match &self.mode {
            ImportMode::Absent => self.absent(client, base),
            ImportMode::Merge => self.merge(client, base),
            ImportMode::Sync(prefix) => {
                differences(stored(client, &self.ranges[0], base), self.input.pairs())
                    .try_filter_map(|change| ready(Ok(self.adjust(change, prefix))))
                    .boxed()
            }
        }
    }

    /// Looks up only the keys of the input, so the cost does not grow with the cluster's other keys.
    fn absent<'a>(&'a self, client: &'a Client, base: Revision) -> Differences<'a> {
        let look_up = move |keys: Vec<Bytes>| async move {
            let found = existing(client, &keys, base).await?;
            let exists = keys.into_iter().map(move |key| Ok(found.contains(&key)));
            Ok::<_, PlanError>(stream::iter(exists))
        };
        let batches = stream::iter(self.input.keys().cloned()).chunks(LOOKUP_KEYS_MAX);
        let exists = batches.map(look_up).buffered(LOOKUPS_MAX).try_flatten();
        let change = |(exists, pair): (Result<bool, PlanError>, Result<KeyValue, PlanError>)| {
            let pair = pair?;
            Ok(Difference {
                ttl: self.input.ttl(&pair.key),
                skip: exists?.then_some(Skip::Exists),
                ..Difference::new(pair.key.clone(), None, Some(pair))
            })
        };
        exists.zip(self.input.pairs()).map(change).boxed()
    }

    fn merge<'a>(&'a self, client: &'a Client, base: Revision) -> Differences<'a> {
        let state = (self.input.pairs(), Cursor::new(client, &self.ranges, base));
        let changes = stream::try_unfold(state, move |(mut pairs, mut cursor)| async move {
            let Some(new) = pairs.try_next().await? else {
                return Ok(None);
            };
            let old = cursor.get(&new.key).await?;
            let change = Difference::new(new.key.clone(), old, Some(new));
            Ok(Some((change, (pairs, cursor))))
        });
        changes
            .try_filter_map(|it| ready(Ok(self.adjust(it, b""))))
            .boxed()
    }

    /// Returns the change that removes a difference under `prefix`, unless none is needed.
    fn adjust(&self, mut change: Difference, prefix: &[u8]) -> Option<Difference> {
        match (&change.old, &mut change.new, self.input.ttl(&change.key)) {
            // No input can hold the folder of the prefix itself.
            (Some(old), None, _) if old.key == prefix && old.value.is_empty() => return None,
            (Some(old), Some(new), Some(_)) => new.lease = old.lease,
            (None, _, ttl) => change.ttl = ttl,
            _ => {}
        }
        change.differs().then(|| keep_expiry(change))
    }
}

/// Returns a few disjoint prefixes that cover the ascending `keys`. They are narrow, because a
/// restricted user needs permission for each of them. If no prefix will do, returns the single keys.
fn cover(keys: &[&Bytes], may_read: impl Fn(&KeyRange) -> bool) -> Vec<KeyRange> {
    let singles = || keys.iter().map(|it| KeyRange::One((*it).clone())).collect();
    if keys.len() <= 1 {
        return singles();
    }
    let directory_len = |key: &[u8]| Some(key.iter().position(|it| *it == b'/')? + 1);
    let mut pending = groups(keys, directory_len)
        .filter(|it| it.len() <= DIRECTORIES_MAX)
        .or_else(|| groups(keys, |_key| Some(1)))
        .unwrap_or_default();
    let mut ranges = Vec::new();
    while let Some(group) = pending.pop() {
        let last = group[group.len() - 1];
        let len = group[0]
            .iter()
            .zip(last)
            .take_while(|(a, b)| a == b)
            .count();
        let range = KeyRange::prefix(&last.slice(..len));
        if may_read(&range) {
            ranges.push(range);
        } else if let Some(parts) = groups(group, |key| (key.len() > len).then_some(len + 1)) {
            pending.extend(parts);
        } else {
            return singles();
        }
    }
    ranges.reverse();
    ranges
}

/// Groups the keys by their first `group_len` bytes, if each of them has that many.
fn groups<'a, 'k>(
    keys: &'a [&'k Bytes],
    group_len: impl Fn(&[u8]) -> Option<usize>,
) -> Option<Vec<&'a [&'k Bytes]>> {
    let name = |key: &'k Bytes| key.get(..group_len(key)?);
    let has_names = keys.iter().all(|key| name(key).is_some());
    has_names.then(|| keys.chunk_by(|a, b| name(a) == name(b)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(keys: &'static str, readable: &[&str]) -> Vec<KeyRange> {
        let keys: Vec<_> = keys.split(' ').map(Bytes::from).collect();
        let may_read = |range: &KeyRange| {
            let mut prefixes = readable.iter();
            prefixes.any(|it| range.start().starts_with(it.as_bytes()))
        };
        cover(&keys.iter().collect::<Vec<_>>(), may_read)
    }

    #[test]
    fn undo_names_narrow_and_disjoint_ranges() {
        assert_eq!(ranges("app/a", &[""]), [KeyRange::One("app/a".into())]);
        for (keys, readable, prefixes) in [
            ("app/db/a app/db/b", &[""][..], "app/db/"),
            ("app/a app/b auth/x/1 auth/x/2", &[""], "app/ auth/x/"),
            ("app app/a db_host db_port", &[""], "app db_"),
            ("t/a/1 t/a/2 t/b/1 t/b/2", &["t/a/", "t/b/"], "t/a/ t/b/"),
        ] {
            let prefixes = prefixes.split(' ').map(|it| KeyRange::prefix(&it.into()));
            assert_eq!(ranges(keys, readable), prefixes.collect::<Vec<_>>());
        }
    }

    #[test]
    fn keys_without_a_readable_prefix_are_named_singly() {
        let singles = ["t/a", "t/b"].map(|it| KeyRange::One(it.into()));
        assert_eq!(ranges("t/a t/b", &["t/b"]), singles);
    }
}
