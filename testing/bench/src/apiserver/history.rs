//! Checks the lists and watch events of one resource against its acknowledged writes.
//!
//! The checks run after the load, when every write is known, so that they are exact and take no CPU
//! from the servers.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::wire::Object;

/// Everything that the clients of one resource have observed.
#[derive(Default)]
pub(super) struct History {
    /// The acknowledged writes by resource version.
    writes: BTreeMap<u64, Object>,
    /// The newest acknowledged version of each object.
    versions: BTreeMap<String, u64>,
    pub(super) lists: Vec<List>,
    /// The version that the watch started after.
    pub(super) watched_from: u64,
    pub(super) events: Vec<Object>,
}

/// All pages of one list.
#[derive(Clone)]
pub(super) struct List {
    /// The list covers the objects whose names start with this.
    pub(super) prefix: String,
    /// The newest write that was acknowledged before the list was requested.
    pub(super) version_min: u64,
    pub(super) version: u64,
    pub(super) objects: Vec<Object>,
}

impl History {
    pub(super) fn record_write(&mut self, object: Object) -> Result<()> {
        let previous = self.versions.insert(object.name.clone(), object.version);
        ensure!(
            previous < Some(object.version) && !self.writes.contains_key(&object.version),
            "a write did not create a new version: {object:?}"
        );
        self.writes.insert(object.version, object);
        Ok(())
    }

    pub(super) fn version_of(&self, name: &str) -> Option<u64> {
        self.versions.get(name).copied()
    }

    pub(super) fn newest_version(&self) -> u64 {
        self.writes.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the mean size of the written objects.
    pub(super) fn mean_bytes(&self) -> usize {
        let total: usize = self.writes.values().map(|object| object.bytes).sum();
        total / self.writes.len().max(1)
    }

    /// Checks that the watch has delivered every write exactly once, unchanged and in order.
    pub(super) fn check_watch(&self) -> Result<()> {
        let expected = self.writes.range(self.watched_from + 1..);
        ensure!(
            expected.map(|(_, object)| object).eq(&self.events),
            "the {} watch events differ from the writes",
            self.events.len()
        );
        Ok(())
    }

    /// Checks that every list is fresh, and holds exactly the objects of its version.
    pub(super) fn check_lists(&self) -> Result<()> {
        for list in &self.lists {
            let prefix = &list.prefix;
            let version = list.version;
            ensure!(
                version >= list.version_min,
                "the list of `{prefix}` at version {version} is stale"
            );
            let expected: BTreeMap<_, _> = self
                .writes
                .range(..=version)
                .filter(|(_, object)| object.name.starts_with(prefix))
                .map(|(_, object)| (&object.name, object))
                .collect();
            ensure!(
                expected.into_values().eq(&list.objects),
                "the list of `{prefix}` at version {version} differs from the writes"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, version: u64) -> Object {
        Object {
            name: name.to_owned(),
            version,
            bytes: 1,
            digest: version,
        }
    }

    fn history() -> History {
        let mut history = History::default();
        for (version, name) in (1..).zip(["a2", "a1", "b1", "a2", "a3"]) {
            history.record_write(object(name, version)).unwrap();
        }
        history
    }

    #[test]
    fn write_must_create_a_new_version() {
        history().record_write(object("a2", 4)).unwrap_err();
        history().record_write(object("c1", 5)).unwrap_err();
    }

    #[test]
    fn watch_must_deliver_each_write_once_in_order() {
        let check = |events: &[&Object]| {
            let mut history = history();
            history.watched_from = 3;
            history.events = events.iter().copied().cloned().collect();
            history.check_watch().is_ok()
        };
        let first = &object("a2", 4);
        let second = &object("a3", 5);
        let mut changed = second.clone();
        changed.digest += 1;
        assert!(check(&[first, second]));
        assert!(!check(&[first]) && !check(&[second, first]));
        assert!(!check(&[first, first, second]) && !check(&[first, &changed]));
    }

    #[test]
    fn list_must_be_fresh_and_match_its_version() {
        let check = |version_min, objects: &[(&str, u64)]| {
            let mut history = history();
            history.lists.push(List {
                prefix: "a".to_owned(),
                version_min,
                version: 4,
                objects: objects.iter().map(|it| object(it.0, it.1)).collect(),
            });
            history.check_lists().is_ok()
        };
        assert!(check(4, &[("a1", 2), ("a2", 4)]));
        assert!(!check(5, &[("a1", 2), ("a2", 4)]));
        assert!(!check(4, &[("a1", 2), ("a2", 1)]) && !check(4, &[("a2", 4)]));
    }
}
