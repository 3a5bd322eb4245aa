//! Injects watch violations by corrupting one valid watch of a generated history.
//!
//! Whenever an injection succeeds, the result is a violation of the declared kind.

use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;

use super::watches::EventLog;
use crate::history::{Event, Moment, Stream, Watch, WatchMessage};

violations! {
    /// A watch violation that can be injected.
    PlantedWatch:
    /// An event precedes the requested start revision.
    BeforeStart, WatchBeforeStart;
    /// A watch without a start revision receives past events.
    BeforeNow, WatchBeforeStart;
    /// An event follows a progress notification that covers it.
    BehindProgress, WatchBehindProgress;
    /// A progress notification is behind a delivered event.
    ProgressGoesBack, WatchBehindProgress;
    /// A watch on a future revision receives a progress notification before its start.
    EarlyNotice, WatchEarlyNotice;
    /// A watch is canceled without a client request.
    EndedUnasked, WatchWrongEnd;
    /// A watch is canceled for a compaction that never happened.
    EndedForNothing, WatchWrongEnd;
    /// A watch is canceled for a compaction that does not affect it.
    EndedNeedlessly, WatchWrongEnd;
    /// An event arrives before its write is invoked.
    Foreseen, WatchForeseen;
    /// A revision in the middle of the stream is skipped.
    Missed, WatchMissed;
    /// The start revision is skipped.
    MissedAtStart, WatchMissed;
    /// The last revision before a progress notification is skipped.
    MissedBeforeProgress, WatchMissed;
    /// A revision between two streams is skipped.
    MissedBetweenStreams, WatchMissed;
    /// One of a revision's events is skipped.
    MissedPart, WatchMissed;
    /// Two revisions are swapped.
    OutOfOrder, WatchOutOfOrder;
    /// A response's header revision is behind its events.
    HeadBehind, WatchOutOfOrder;
    /// The `Created` message is missing.
    NeverMade, WatchPairing;
    /// The `Created` message is duplicated.
    MadeTwice, WatchPairing;
    /// A message follows the cancellation.
    AfterEnd, WatchPairing;
    /// An event has a value that was never written.
    PhantomValue, WatchPhantom;
    /// A delete is reported as a put.
    PhantomPut, WatchPhantom;
    /// An event has a key that was never written.
    PhantomKey, WatchPhantom;
    /// A revision is split across two responses.
    Split, WatchSplit;
    /// A response is fragmented although `fragment` is not set.
    UnaskedPieces, WatchSplit;
    /// A progress notification arrives between two fragments.
    BetweenPieces, WatchSplit;
    /// An event is duplicated.
    ToldTwice, WatchToldTwice;
    /// An event is outside the watched range.
    UnwantedKey, WatchUnwanted;
    /// A delete is delivered despite `no_delete`.
    UnwantedDelete, WatchUnwanted;
    /// A put is delivered despite `no_put`.
    UnwantedPut, WatchUnwanted;
    /// A creation is reported as an update.
    WrongOrigin, WatchWrongOrigin;
    /// The version is one too high.
    WrongVersion, WatchWrongOrigin;
    /// The previous record is a copy of the new record.
    PreviousIsNew, WatchWrongPrevious;
    /// The previous record is missing.
    PreviousMissing, WatchWrongPrevious;
    /// The previous record is included although `prev_kv` is not set.
    PreviousUnasked, WatchWrongPrevious;
    /// A newly created key has a previous record.
    PreviousOfNothing, WatchWrongPrevious;
}

/// Index of the first `Events` message in the stream.
const FIRST_EVENTS: usize = 1;

impl PlantedWatch {
    /// Corrupts a watch built by `watch_all`. `written` is the revision and invocation time of an
    /// acknowledged write. Returns `None` if the violation cannot be injected into this run.
    pub(super) fn inject(
        self,
        mut watch: Watch,
        log: &EventLog,
        written: Option<(Revision, Moment)>,
    ) -> Option<Watch> {
        let options = &mut watch.request;
        let stream = watch.streams.first_mut()?;
        let middle = stream.messages.len() / 2;
        if stream.messages.len() < 8 {
            return None;
        }
        let last = stream.messages.len() - 1;
        match self {
            PlantedWatch::BeforeStart => stream.start = stream.start.next(),
            PlantedWatch::BeforeNow => stream.start = Revision(0),
            PlantedWatch::BehindProgress => {
                let notice = progress(&stream.messages[middle]);
                stream.messages.insert(middle, notice);
            }
            PlantedWatch::ProgressGoesBack => {
                let notice = progress(&stream.messages[middle - 1]);
                stream
                    .messages
                    .insert(middle + 1, with_time(notice, stream.messages[middle].at()));
            }
            PlantedWatch::EarlyNotice => {
                stream.messages.truncate(FIRST_EVENTS);
                let at = stream.messages[0].at();
                let revision = log.last;
                stream
                    .messages
                    .push(WatchMessage::Progress { at, revision });
                stream.start = Revision(log.last.0 + 2);
            }
            PlantedWatch::EndedUnasked => stream.messages.push(canceled(stream, Revision(0))),
            PlantedWatch::EndedForNothing => {
                stream.messages.truncate(middle);
                stream
                    .messages
                    .push(canceled(stream, Revision(log.last.0 + 5)));
            }
            PlantedWatch::EndedNeedlessly => {
                let compacted = Some(log.compacted).filter(|at| *at > Revision(1))?;
                stream.messages.push(canceled(stream, compacted));
            }
            PlantedWatch::Foreseen => {
                let (revision, invoked) = written?;
                let early = Moment(invoked.0.checked_sub(1)?);
                stream.invoked = early;
                for message in &mut stream.messages {
                    *message = with_time(message.clone(), early);
                    if message.revision() == revision && !message.events().is_empty() {
                        break;
                    }
                }
            }
            PlantedWatch::Missed => drop(stream.messages.remove(middle)),
            PlantedWatch::MissedAtStart => drop(stream.messages.remove(FIRST_EVENTS)),
            PlantedWatch::MissedBeforeProgress => drop(stream.messages.remove(last - 1)),
            PlantedWatch::MissedBetweenStreams => {
                let rest = stream.messages.split_off(middle);
                let lost = rest.first()?;
                let opened_at = lost.at();
                let created = WatchMessage::Created {
                    at: opened_at,
                    revision: log.last,
                };
                let messages = [created].into_iter().chain(rest[1..].iter().cloned());
                let next = Stream {
                    invoked: opened_at,
                    start: lost.revision().next(),
                    ended: None,
                    messages: messages.collect(),
                };
                watch.streams.push(next);
            }
            PlantedWatch::MissedPart => {
                batches(stream).find(|events| events.len() > 1)?.pop();
            }
            PlantedWatch::OutOfOrder => {
                let one = stream.messages[middle].at();
                let two = stream.messages[middle + 1].at();
                stream.messages.swap(middle, middle + 1);
                stream.messages[middle] = with_time(stream.messages[middle].clone(), one);
                stream.messages[middle + 1] = with_time(stream.messages[middle + 1].clone(), two);
                if !matches!(stream.messages[middle], WatchMessage::Events { .. }) {
                    return None;
                }
            }
            PlantedWatch::HeadBehind => {
                if let WatchMessage::Events { revision, .. } = &mut stream.messages[middle] {
                    revision.0 -= 1;
                }
            }
            PlantedWatch::NeverMade => drop(stream.messages.remove(0)),
            PlantedWatch::MadeTwice => {
                let duplicate = with_time(stream.messages[0].clone(), stream.messages[middle].at());
                stream.messages.insert(middle, duplicate);
            }
            PlantedWatch::AfterEnd => {
                stream.ended = Some(stream.invoked);
                let end = canceled(stream, Revision(0));
                stream
                    .messages
                    .insert(last, with_time(end, stream.messages[last].at()));
            }
            PlantedWatch::PhantomValue => {
                let event = find(stream, |event| !event.record.meta.is_tombstone())?;
                event.record.value = "nobody".into();
            }
            PlantedWatch::PhantomPut => {
                let event = find(stream, |event| event.record.meta.is_tombstone())?;
                event.record.meta.version = 1;
                event.record.meta.create_revision = event.record.meta.mod_revision;
            }
            PlantedWatch::PhantomKey => {
                let event = find(stream, |_| true)?;
                event.record.key = "nobody".into();
            }
            PlantedWatch::Split => {
                let index = stream
                    .messages
                    .iter()
                    .position(|message| message.events().len() > 1)?;
                let WatchMessage::Events { events, .. } = &mut stream.messages[index] else {
                    return None;
                };
                let rest = vec![events.pop()?];
                let mut second = stream.messages[index].clone();
                if let WatchMessage::Events { events, .. } = &mut second {
                    *events = rest;
                }
                stream.messages.insert(index + 1, second);
            }
            PlantedWatch::UnaskedPieces => {
                if let WatchMessage::Events { more, .. } = &mut stream.messages[middle] {
                    *more = true;
                }
            }
            PlantedWatch::BetweenPieces => {
                options.fragment = true;
                let notice = progress(&stream.messages[middle - 1]);
                if let WatchMessage::Events { more, .. } = &mut stream.messages[middle] {
                    *more = true;
                }
                let now = stream.messages[middle].at();
                stream.messages.insert(middle + 1, with_time(notice, now));
            }
            PlantedWatch::ToldTwice => {
                if let WatchMessage::Events { events, .. } = &mut stream.messages[middle] {
                    let duplicate = events.first()?.clone();
                    events.push(duplicate);
                }
            }
            PlantedWatch::UnwantedKey => options.keys = KeyRange::One("nobody".into()),
            PlantedWatch::UnwantedDelete => {
                find(stream, |event| event.record.meta.is_tombstone())?;
                options.no_delete = true;
            }
            PlantedWatch::UnwantedPut => {
                find(stream, |event| !event.record.meta.is_tombstone())?;
                options.no_put = true;
            }
            PlantedWatch::WrongOrigin => {
                let event = find(stream, |event| event.record.meta.version == 1)?;
                event.record.meta.version = 2;
                event.record.meta.create_revision.0 -= 1;
            }
            PlantedWatch::WrongVersion => {
                let event = find(stream, |event| !event.record.meta.is_tombstone())?;
                event.record.meta.version += 1;
            }
            PlantedWatch::PreviousIsNew => {
                let event = find(stream, |event| event.previous.is_some())?;
                event.previous = Some(event.record.clone());
            }
            PlantedWatch::PreviousMissing => {
                // After a possible compaction, omitting the previous record is legal.
                let event = find(stream, |event| log.uncompacted && event.previous.is_some())?;
                event.previous = None;
            }
            PlantedWatch::PreviousUnasked => {
                find(stream, |event| event.previous.is_some())?;
                options.prev_kv = false;
            }
            PlantedWatch::PreviousOfNothing => {
                let event = find(stream, |event| event.record.meta.version == 1)?;
                event.previous = Some(Record {
                    value: "before".into(),
                    ..event.record.clone()
                });
            }
        }
        Some(watch)
    }
}

/// Returns a progress notification with the message's time and revision.
fn progress(message: &WatchMessage) -> WatchMessage {
    WatchMessage::Progress {
        at: message.at(),
        revision: message.revision(),
    }
}

fn with_time(mut message: WatchMessage, now: Moment) -> WatchMessage {
    let (WatchMessage::Created { at, .. }
    | WatchMessage::Events { at, .. }
    | WatchMessage::Progress { at, .. }
    | WatchMessage::Canceled { at, .. }) = &mut message;
    *at = now;
    message
}

/// Returns a cancellation to follow the stream's last message.
fn canceled(stream: &Stream, compacted: Revision) -> WatchMessage {
    let last = stream.messages.last();
    WatchMessage::Canceled {
        at: last.map_or(stream.invoked, WatchMessage::at),
        revision: last.map_or(Revision::EMPTY, WatchMessage::revision),
        compacted,
        denied: false,
    }
}

fn find(stream: &mut Stream, predicate: impl Fn(&Event) -> bool) -> Option<&mut Event> {
    batches(stream).flatten().find(|event| predicate(event))
}

fn batches(stream: &mut Stream) -> impl Iterator<Item = &mut Vec<Event>> {
    stream
        .messages
        .iter_mut()
        .filter_map(|message| match message {
            WatchMessage::Events { events, .. } => Some(events),
            _ => None,
        })
}
