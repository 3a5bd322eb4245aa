//! Verifies the events of one prefix watch and measures their latency.
//!
//! Each value starts with the scheduled time of its write, so a watcher needs no state from the
//! writers.

use std::ops::Add;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hstore_proto::mvccpb::Event;

/// Converts between instants and the stamps in values. One clock serves all runs on a cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(pub(super) Instant);

impl Clock {
    pub(super) fn stamp(self, time: Instant) -> u64 {
        time.duration_since(self.0).as_nanos() as u64
    }

    fn read(self, value: &[u8]) -> Option<Instant> {
        let stamp = u64::from_le_bytes(*value.first_chunk()?);
        self.0.checked_add(Duration::from_nanos(stamp))
    }
}

/// Summarizes a set of writes, so that acknowledged and delivered writes can be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) writes: u64,
    revision_sum: i64,
}

impl Tally {
    pub(super) fn record(&mut self, revision: i64) {
        self.writes += 1;
        self.revision_sum += revision;
    }
}

impl Add for Tally {
    type Output = Tally;

    fn add(self, other: Tally) -> Tally {
        Tally {
            writes: self.writes + other.writes,
            revision_sum: self.revision_sum + other.revision_sum,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Watcher {
    pub(super) delivered: Tally,
    last_revision: i64,
}

impl Watcher {
    /// Verifies an update and returns the scheduled time of its write. Returns `None` for a write
    /// from before `start`, which an overloaded store may apply long after rejecting it.
    pub(super) fn on_event(
        &mut self,
        event: &Event,
        value_bytes: usize,
        clock: Clock,
        start: Instant,
    ) -> Result<Option<Instant>> {
        let (Some(pair), Some(previous)) = (&event.kv, &event.prev_kv) else {
            bail!("a watch event lacks its new or previous value");
        };
        ensure!(
            pair.mod_revision > self.last_revision,
            "a watch repeated or reordered revision {}",
            pair.mod_revision
        );
        ensure!(
            previous.key == pair.key
                && previous.version + 1 == pair.version
                && [previous.value.len(), pair.value.len()] == [value_bytes; 2],
            "a watch event has the wrong values for {:?}",
            pair.key
        );
        self.last_revision = pair.mod_revision;
        let due = clock.read(&pair.value).context("a value has no stamp")?;
        if due < start {
            return Ok(None);
        }
        self.delivered.record(pair.mod_revision);
        Ok(Some(due))
    }
}

#[cfg(test)]
mod tests {
    use hstore_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn only_correct_events_of_this_run_are_delivered() {
        let clock = Clock(Instant::now());
        let start = clock.0 + Duration::from_secs(1);
        let event = |mod_revision, previous_version, due| {
            let pair = |version| KeyValue {
                value: clock.stamp(due).to_le_bytes().to_vec().into(),
                mod_revision,
                version,
                ..KeyValue::default()
            };
            Event {
                kv: Some(pair(3)),
                prev_kv: (previous_version > 0).then(|| pair(previous_version)),
                ..Event::default()
            }
        };
        let mut watcher = Watcher::default();
        let mut deliver = |event| watcher.on_event(&event, 8, clock, start);
        assert_eq!(deliver(event(4, 2, clock.0)).unwrap(), None);
        assert_eq!(deliver(event(5, 2, start)).unwrap(), Some(start));
        for wrong in [event(5, 2, start), event(6, 1, start), event(6, 0, start)] {
            deliver(wrong).unwrap_err();
        }
        assert_eq!(watcher.delivered.writes, 1);
    }
}
