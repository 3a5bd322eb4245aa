//! Checks reads and watch events against the writes that the API server acknowledged.
//!
//! Objects are never deleted, and every update increments a counter in the object. A read must
//! reflect each write that was acknowledged before the read began. It may also reflect writes that
//! timed out or are still in flight.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};

/// The state of an object after one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) name: String,
    /// The resource version, which is the store's revision.
    pub(super) version: u64,
    pub(super) counter: u64,
}

impl Object {
    /// Fails if this state is older than, or contradicts, an acknowledged one.
    fn check(&self, acknowledged: &Object) -> Result<()> {
        let newer = self.version > acknowledged.version && self.counter > acknowledged.counter;
        ensure!(
            newer || self == acknowledged,
            "stale object: read {self:?} after {acknowledged:?} was acknowledged"
        );
        Ok(())
    }
}

/// Objects by name.
pub(super) type Objects = BTreeMap<String, Object>;

/// The result of a consistent list.
pub(super) struct List {
    pub(super) version: u64,
    pub(super) objects: Objects,
}

impl List {
    /// Checks the list against the writes that were acknowledged before it was requested.
    pub(super) fn check(&self, acknowledged: &Objects) -> Result<()> {
        let version = self.version;
        for (name, expected) in acknowledged {
            ensure!(
                version >= expected.version,
                "stale list: got version {version} after {expected:?} was acknowledged"
            );
            self.objects
                .get(name)
                .with_context(|| format!("lost object: list {version} lacks {expected:?}"))?
                .check(expected)?;
        }
        Ok(())
    }
}

/// The acknowledged writes and the watch events of one resource.
#[derive(Default)]
pub(super) struct Checker {
    /// The last acknowledged state of each object.
    pub(super) acknowledged: Objects,
    pub(super) writes: Vec<Object>,
    /// Watch events by resource version.
    pub(super) events: BTreeMap<u64, Object>,
    /// The version up to which the watch is complete, apart from `skipped`.
    pub(super) watch_version: u64,
    /// Versions that the watch skipped because the API server made it list again.
    skipped: Vec<RangeInclusive<u64>>,
}

impl Checker {
    pub(super) fn record_write(&mut self, object: Object) {
        self.writes.push(object.clone());
        self.acknowledged.insert(object.name.clone(), object);
    }

    pub(super) fn newest_version(&self) -> u64 {
        self.writes
            .iter()
            .map(|write| write.version)
            .max()
            .unwrap_or(0)
    }

    /// Moves the watch to the version of a list.
    pub(super) fn restart_watch(&mut self, version: u64) -> Result<()> {
        let previous = std::mem::replace(&mut self.watch_version, version);
        ensure!(
            version >= previous,
            "stale list: got version {version} after watching {previous}"
        );
        self.skipped.push(previous + 1..=version);
        Ok(())
    }

    /// Returns whether the watch has had to start from a new list.
    pub(super) fn has_relisted(&self) -> bool {
        self.skipped.len() > 1
    }

    pub(super) fn record_event(&mut self, object: Object) -> Result<()> {
        let previous = std::mem::replace(&mut self.watch_version, object.version);
        ensure!(
            object.version > previous,
            "watch out of order: got {object:?} after version {previous}"
        );
        self.events.insert(object.version, object);
        Ok(())
    }

    /// Checks that the watch has delivered an event at or after `version`, and missed none before.
    pub(super) fn check_watched(&self, version: u64) -> Result<()> {
        ensure!(
            self.events.range(version..).next().is_some(),
            "the watch stalled before version {version}"
        );
        for write in self.writes.iter().filter(|write| write.version <= version) {
            let skipped = self
                .skipped
                .iter()
                .any(|range| range.contains(&write.version));
            ensure!(
                skipped || self.events.get(&write.version) == Some(write),
                "the watch missed {write:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type State = (&'static str, u64, u64);

    const WRITES: [State; 3] = [("a", 2, 0), ("b", 3, 0), ("a", 4, 1)];

    fn object((name, version, counter): State) -> Object {
        Object {
            name: name.to_owned(),
            version,
            counter,
        }
    }

    fn checker() -> Checker {
        let mut checker = Checker::default();
        for write in WRITES {
            checker.record_write(object(write));
        }
        checker
    }

    fn check_list(version: u64, states: &[State]) -> Result<()> {
        let objects = states
            .iter()
            .map(|state| (state.0.to_owned(), object(*state)))
            .collect();
        List { version, objects }.check(&checker().acknowledged)
    }

    fn check_watch(from: u64, events: &[State]) -> Result<()> {
        let mut checker = checker();
        checker.restart_watch(from)?;
        for event in events {
            checker.record_event(object(*event))?;
        }
        checker.check_watched(checker.newest_version())
    }

    #[track_caller]
    fn assert_rejected(result: Result<()>, reason: &str) {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }

    #[test]
    fn list_may_include_unacknowledged_writes() {
        check_list(4, &WRITES[1..]).unwrap();
        check_list(6, &[("a", 5, 2), ("b", 3, 0), ("c", 6, 0)]).unwrap();
    }

    #[test]
    fn lost_object_is_rejected() {
        assert_rejected(check_list(9, &WRITES[2..]), "lost object");
    }

    #[test]
    fn stale_list_is_rejected() {
        assert_rejected(check_list(3, &WRITES[..2]), "stale list");
    }

    #[test]
    fn lost_update_is_rejected() {
        for state in [("a", 2, 0), ("a", 4, 0), ("a", 8, 1)] {
            assert_rejected(check_list(9, &[state, WRITES[1]]), "stale object");
        }
    }

    #[test]
    fn watch_must_deliver_every_write_after_its_list_once() {
        let [first, second, third] = WRITES;
        check_watch(1, &WRITES).unwrap();
        check_watch(3, &[third]).unwrap();
        assert_rejected(check_watch(2, &[third]), "missed");
        assert_rejected(check_watch(1, &[first, second]), "stalled");
        assert_rejected(check_watch(4, &[]), "stalled");
        assert_rejected(check_watch(1, &[first, first]), "out of order");
    }
}
