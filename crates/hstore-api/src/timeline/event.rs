//! A cluster event, and the merging of two members' reports of the same events.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};
use serde_json::{Value, json};

/// Two estimates of a member's start differ by less than this.
pub(super) const TOLERANCE_MS: i64 = 2_500;

/// The numbers are sent to peers, which skip unknown ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub(super) enum Kind {
    Unknown = 0,
    Started = 1,
    Restarted = 2,
    Down = 3,
    Up = 4,
    Joined = 5,
    Left = 6,
    Promoted = 7,
    Demoted = 8,
    Elected = 9,
    QuorumLost = 10,
    QuorumRestored = 11,
    AlarmRaised = 12,
    AlarmCleared = 13,
    Standby = 14,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Event {
    /// The uptime of the member that holds the event. Negative if it preceded that member's start.
    #[prost(sint64, tag = "1")]
    pub(super) at_ms: i64,
    #[prost(enumeration = "Kind", tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) node: u64,
    /// The node's name at that time.
    #[prost(string, tag = "4")]
    pub(super) name: String,
    /// The term of an election, or the kind of an alarm.
    #[prost(string, tag = "5")]
    pub(super) detail: String,
}

impl Event {
    /// `started_ms` is the Unix time of this member's start.
    pub(super) fn to_json(&self, started_ms: i64) -> Value {
        let (kind, verb) = match self.kind() {
            Kind::Unknown => ("unknown", ""),
            Kind::Started => ("started", "started"),
            Kind::Restarted => ("restarted", "restarted"),
            Kind::Down => ("down", "is unreachable"),
            Kind::Standby => ("standby", "entered standby"),
            Kind::Up => ("up", "is reachable again"),
            Kind::Joined => ("joined", "joined the cluster"),
            Kind::Left => ("left", "left the cluster"),
            Kind::Promoted => ("promoted", "promoted to voter"),
            Kind::Demoted => ("demoted", "demoted to learner"),
            Kind::Elected => ("elected", "elected leader in term "),
            Kind::QuorumLost => ("quorum_lost", "lost quorum"),
            Kind::QuorumRestored => ("quorum_restored", "regained quorum"),
            Kind::AlarmRaised => ("alarm_raised", "has the alarm "),
            Kind::AlarmCleared => ("alarm_cleared", "no longer has the alarm "),
        };
        json!({
            "at_ms": started_ms.saturating_add(self.at_ms),
            "kind": kind,
            "node": self.node,
            "text": format!("{} {verb}{}", self.name, self.detail),
        })
    }

    /// Identifies the state that the event changes.
    fn subject(&self) -> (Kind, u64, &str) {
        let group = match self.kind() {
            Kind::Restarted | Kind::Down | Kind::Standby | Kind::Up => Kind::Started,
            Kind::Demoted => Kind::Promoted,
            Kind::QuorumRestored => Kind::QuorumLost,
            Kind::AlarmCleared => Kind::AlarmRaised,
            kind => kind,
        };
        (group, self.node, &self.detail)
    }

    fn is_start(&self) -> bool {
        matches!(self.kind(), Kind::Started | Kind::Restarted)
    }
}

/// Returns the events of both lists in order of time, with those in both only once.
pub(super) fn merge(inherited: &[Event], own: &[Event]) -> Vec<Event> {
    let all = inherited.iter().map(|event| (event, false));
    let mut all: Vec<_> = all.chain(own.iter().map(|event| (event, true))).collect();
    all.sort_by_key(|(event, _)| event.at_ms);
    let mut merged = Vec::new();
    let mut latest = BTreeMap::new();
    for (event, is_own) in all {
        let mut kind = event.kind();
        if let Some((previous, was_own)) = latest.insert(event.subject(), (event, is_own)) {
            let is_repeated = if event.is_start() {
                kind = Kind::Restarted;
                previous.is_start()
                    && was_own != is_own
                    && event.at_ms.saturating_sub(previous.at_ms) < TOLERANCE_MS
            } else {
                previous.kind == event.kind
            };
            if is_repeated {
                continue;
            }
        }
        merged.push(Event {
            kind: kind.into(),
            ..event.clone()
        });
    }
    merged
}
