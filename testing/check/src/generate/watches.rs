//! Generates valid watches for a generated history.
//!
//! All watches start after the last operation, so every node they connect to already has part of
//! the history. A correct store can serve every watch generated here.

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;

use super::SplitMix64;
use crate::history::{
    Call, ClientId, Event, History, Moment, Outcome, Stream, Watch, WatchId, WatchMessage,
    WatchSpec,
};
use crate::model::Model;

/// All events of a run, as an unfiltered watch would deliver them.
pub(super) struct EventLog {
    pub(super) revisions: Vec<(Revision, Vec<Event>)>,
    pub(super) last: Revision,
    /// The highest revision of a successful compaction.
    pub(super) compacted: Revision,
    /// Whether no compaction was even attempted.
    pub(super) uncompacted: bool,
    /// The time at which the last operation ended.
    pub(super) end: u64,
}

impl EventLog {
    pub(super) fn new(history: &History) -> EventLog {
        let mut model = Model::new(Revision::EMPTY);
        let mut revisions = Vec::new();
        for entry in &history.log {
            let record = |model: &Model, key: &Bytes| {
                let cell = model.latest(key)?;
                Some(hstore_core::record::Record {
                    key: key.clone(),
                    value: cell.value.clone(),
                    meta: cell.meta,
                })
            };
            let keys = entry.records.iter().map(|record| &record.key);
            let before: Vec<_> = keys.clone().map(|key| record(&model, key)).collect();
            let pairs = entry.records.iter();
            model.apply_records(pairs.map(|record| (&record.key, record.value.as_ref())));
            let events = keys.zip(before).filter_map(|(key, before)| {
                Some(Event {
                    record: record(&model, key)?,
                    previous: before.filter(|before| !before.meta.is_tombstone()),
                })
            });
            revisions.push((entry.revision, events.collect()));
        }
        let compacted = history.operations.iter().filter_map(|operation| {
            let Call::Compact(compact) = &operation.call else {
                return None;
            };
            matches!(operation.outcome, Outcome::Answered { .. }).then_some(compact.revision)
        });
        let ends = history.operations.iter().map(|operation| {
            let returned = operation.returned.unwrap_or(operation.invoked);
            returned.0
        });
        EventLog {
            last: model.revision(),
            compacted: compacted.max().unwrap_or(Revision(0)),
            uncompacted: !history
                .operations
                .iter()
                .any(|operation| matches!(operation.call, Call::Compact(_))),
            end: ends.max().unwrap_or(0),
            revisions,
        }
    }

    /// Returns the events in `from..=to` that match `options`.
    pub(super) fn events(&self, options: &WatchSpec, from: Revision, to: Revision) -> Vec<Event> {
        let mut matching = Vec::new();
        for (_, events) in self
            .revisions
            .iter()
            .filter(|(at, _)| (from..=to).contains(at))
        {
            for event in events {
                let record = &event.record;
                if options.matches(&record.key, record.meta.is_tombstone()) {
                    let mut event = event.clone();
                    if !options.prev_kv {
                        event.previous = None;
                    }
                    matching.push(event);
                }
            }
        }
        matching
    }
}

/// Adds `count` watches to a valid history, which must include its log.
pub(super) fn add(history: &mut History, seed: u64, count: u64) {
    let log = EventLog::new(history);
    for number in 1..=count {
        let mut watcher = Watcher {
            rng: SplitMix64::new(seed.wrapping_mul(1000).wrapping_add(number)),
            now: log.end + 1,
            log: &log,
        };
        let (options, streams) = watcher.run();
        history.watches.push(Watch {
            id: WatchId(number),
            client: ClientId(100 + number),
            request: options,
            streams,
        });
    }
}

struct Watcher<'t> {
    rng: SplitMix64,
    now: u64,
    log: &'t EventLog,
}

impl Watcher<'_> {
    fn tick(&mut self) -> Moment {
        self.now += self.rng.below(5);
        Moment(self.now)
    }

    fn random_revision(&mut self, from: Revision, to: Revision) -> Revision {
        let width = (to.0 - from.0 + 1).max(1) as u64;
        Revision(from.0 + self.rng.below(width) as i64)
    }

    fn random_options(&mut self) -> WatchSpec {
        let key = super::calls::key(self.rng.below(4));
        let keys = match self.rng.below(3) {
            0 => KeyRange::One(key),
            1 => KeyRange::From(key),
            _ => KeyRange::all(),
        };
        WatchSpec {
            prev_kv: self.rng.percent(50),
            no_put: self.rng.percent(10),
            no_delete: self.rng.percent(10),
            fragment: self.rng.percent(40),
            ..WatchSpec::new(keys)
        }
    }

    fn run(&mut self) -> (WatchSpec, Vec<Stream>) {
        let options = self.random_options();
        let last = self.log.last;
        let oldest = self.log.compacted.max(Revision(1));
        let mut start = match self.rng.below(4) {
            0 => Revision(0),
            1 => Revision(last.0 + 1 + self.rng.below(5) as i64),
            2 => oldest,
            _ => self.random_revision(oldest, last),
        };
        let mut streams = Vec::new();
        loop {
            let (stream, next) = self.stream(&options, start);
            streams.push(stream);
            match next {
                Some(next) => start = next,
                None => return (options, streams),
            }
        }
    }

    /// Generates one stream. If it disconnects, also returns the revision to resume from.
    fn stream(&mut self, options: &WatchSpec, start: Revision) -> (Stream, Option<Revision>) {
        let last = self.log.last;
        let compacted = self.log.compacted;
        let opened_at = self.tick();
        // The node may lag. A watch without a start revision begins after the node's revision.
        let node_revision = self.random_revision(compacted.max(Revision(1)), last);
        let mut stream = Stream {
            invoked: opened_at,
            start,
            ended: None,
            messages: Vec::new(),
        };
        if self.rng.percent(10) {
            return (stream, Some(start));
        }
        let from = if start == Revision(0) {
            node_revision.next()
        } else {
            start
        };
        let at = self.tick();
        let revision = node_revision;
        stream.messages.push(WatchMessage::Created { at, revision });
        let mut delivered = Revision(from.0 - 1);
        while delivered < last {
            let to = self.random_revision(delivered.next(), last);
            if !self.deliver(options, &mut stream, delivered.next(), to) {
                // The stream disconnected between fragments.
                return (stream, Some(delivered.next()));
            }
            delivered = to;
            if self.rng.percent(20) {
                let at = self.tick();
                let revision = delivered;
                stream
                    .messages
                    .push(WatchMessage::Progress { at, revision });
            }
            if self.rng.percent(10) {
                return (stream, Some(delivered.next()));
            }
        }
        if self.rng.percent(30) {
            let ended = self.tick();
            stream.ended = Some(ended);
            let at = self.tick();
            stream.messages.push(WatchMessage::Canceled {
                at,
                revision: last,
                compacted: Revision(0),
                denied: false,
            });
        }
        (stream, None)
    }

    /// Delivers the events in `from..=to` as one response. Returns whether all its fragments
    /// arrived.
    fn deliver(
        &mut self,
        options: &WatchSpec,
        stream: &mut Stream,
        from: Revision,
        to: Revision,
    ) -> bool {
        let mut events = self.log.events(options, from, to);
        for event in &mut events {
            let was_compacted = event.record.meta.mod_revision <= self.log.compacted;
            if was_compacted && self.rng.percent(50) {
                event.previous = None;
            }
        }
        if events.is_empty() {
            return true;
        }
        while options.fragment && events.len() > 1 && self.rng.percent(50) {
            let rest = events.split_off(1 + self.rng.below(events.len() as u64 - 1) as usize);
            let at = self.tick();
            stream.messages.push(WatchMessage::Events {
                at,
                revision: to,
                events: std::mem::replace(&mut events, rest),
                more: true,
            });
            if self.rng.percent(10) {
                return false;
            }
        }
        let at = self.tick();
        stream.messages.push(WatchMessage::Events {
            at,
            revision: to,
            events,
            more: false,
        });
        true
    }
}

/// Returns a watch of all keys from the first write, with one response per revision and a final
/// progress notification.
pub(super) fn watch_all(log: &EventLog) -> Watch {
    let options = WatchSpec {
        prev_kv: true,
        ..WatchSpec::new(KeyRange::all())
    };
    let mut now = log.end + 1;
    let mut tick = || {
        now += 1;
        Moment(now)
    };
    let opened_at = tick();
    let last = log.last;
    let mut messages = vec![WatchMessage::Created {
        at: tick(),
        revision: last,
    }];
    for (revision, events) in &log.revisions {
        messages.push(WatchMessage::Events {
            at: tick(),
            revision: *revision,
            events: events.clone(),
            more: false,
        });
    }
    messages.push(WatchMessage::Progress {
        at: tick(),
        revision: last,
    });
    Watch {
        id: WatchId(1),
        client: ClientId(100),
        request: options,
        streams: vec![Stream {
            invoked: opened_at,
            start: Revision::EMPTY.next(),
            ended: None,
            messages,
        }],
    }
}
