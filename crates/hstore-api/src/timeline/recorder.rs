//! Derives events from successive observations of the cluster. Times are this node's uptime.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

use hstore_core::id::{NodeId, Term};
use hstore_core::membership::Membership;
use hstore_node::{MemberStatus, NodeStatus};
use prost::Message;

use super::event::{Event, Kind, TOLERANCE_MS, merge};

/// Older events are dropped.
pub(super) const EVENTS_MAX: usize = 200;

/// The part of the 16 KiB status note that events may take.
pub(super) const NOTE_BYTES_MAX: usize = 4096;

/// How long a peer's events are copied again, since it needs a few seconds to publish the latest.
const INHERIT_FOR_MS: i64 = 15_000;

/// Follows `NodeStats` in a member's status note, as a field that its readers skip.
#[derive(Message)]
struct Published {
    #[prost(message, repeated, tag = "2046")]
    events: Vec<Event>,
}

#[derive(Debug, Default)]
pub(super) struct Recorder {
    own: Vec<Event>,
    /// A peer's events from before `since_ms`.
    inherited: Vec<Event>,
    inherited_at_ms: Option<i64>,
    /// When this node first saw itself as a member.
    since_ms: Option<i64>,
    membership: Membership,
    term: Term,
    /// `None` until the node first has quorum.
    quorum: Option<bool>,
    alarms: BTreeSet<(NodeId, &'static str)>,
    contacts: BTreeMap<NodeId, Contact>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Contact {
    down_since_ms: Option<i64>,
    /// The time of the last report, and the uptime in it.
    last: Option<(i64, i64)>,
}

impl Recorder {
    /// Records changes of the membership, the leader and the alarms.
    pub(super) fn observe_status(&mut self, status: &NodeStatus) {
        let now_ms = status.uptime.as_millis() as i64;
        let state = &status.leader_state;
        let current = &state.membership;
        if self.since_ms.is_none() {
            // A joining node first replays the memberships of the past.
            if !current.members.contains_key(&status.node) {
                return;
            }
            self.since_ms = Some(now_ms);
            self.membership = current.clone();
        }
        let former = self.membership.clone();
        for &node in former.members.keys() {
            if !current.members.contains_key(&node) {
                self.record(now_ms, Kind::Left, node, "");
                self.contacts.remove(&node);
            }
        }
        self.membership.clone_from(current);
        for &node in current.members.keys() {
            if !former.members.contains_key(&node) {
                self.record(now_ms, Kind::Joined, node, "");
            }
            match (former.is_voter(node), current.is_voter(node)) {
                (false, true) => self.record(now_ms, Kind::Promoted, node, ""),
                (true, false) => self.record(now_ms, Kind::Demoted, node, ""),
                _ => {}
            }
        }
        if let Some(leader) = state.leader.filter(|_| state.term > self.term) {
            self.term = state.term;
            self.record(now_ms, Kind::Elected, leader, &state.term.0.to_string());
        }
        let alarms = status.alarms.iter().map(|it| (it.node, it.kind.as_str()));
        let former = mem::replace(&mut self.alarms, alarms.collect());
        for (node, alarm) in &self.alarms - &former {
            self.record(now_ms, Kind::AlarmRaised, node, alarm);
        }
        for (node, alarm) in &former - &self.alarms {
            self.record(now_ms, Kind::AlarmCleared, node, alarm);
        }
    }

    /// Records the results of a survey that began at `sent_ms` and ended just before `status`.
    pub(super) fn observe_members(
        &mut self,
        sent_ms: i64,
        members: &[MemberStatus],
        status: &NodeStatus,
    ) {
        self.observe_status(status);
        let survey = sent_ms..status.uptime.as_millis() as i64;
        for member in members {
            if self.membership.members.contains_key(&member.node) {
                self.observe_member(&survey, member);
            }
        }
        // Sampled, because every election interrupts the quorum for a moment.
        let quorum = status.leader_state.quorum;
        if self.quorum == Some(!quorum) {
            let kind = if quorum {
                Kind::QuorumRestored
            } else {
                Kind::QuorumLost
            };
            self.record(survey.end, kind, status.node, "");
        }
        self.quorum = (quorum || self.quorum.is_some()).then_some(quorum);
        self.inherit(sent_ms, members, status);
    }

    fn observe_member(&mut self, survey: &Range<i64>, member: &MemberStatus) {
        let node = member.node;
        let contact = self.contacts.entry(node).or_default();
        let Some(report) = &member.answer else {
            if contact.down_since_ms.is_none() {
                contact.down_since_ms = Some(survey.start);
                self.record(survey.start, Kind::Down, node, "");
            }
            return;
        };
        let uptime_ms = report.uptime.as_millis() as i64;
        let started_ms = survey.start.saturating_sub(uptime_ms);
        let down_since_ms = contact.down_since_ms.take();
        match contact.last.replace((survey.end, uptime_ms)) {
            Some((seen_ms, former_ms)) if uptime_ms < former_ms || started_ms > seen_ms => {
                // A starting node does not respond at once.
                let at_ms = started_ms.max(down_since_ms.unwrap_or(started_ms));
                return self.record(at_ms, Kind::Restarted, node, "");
            }
            Some(_) => {}
            None => self.record(started_ms, Kind::Started, node, ""),
        }
        if down_since_ms.is_some_and(|down_ms| started_ms < down_ms) {
            self.record(survey.start, Kind::Up, node, "");
        }
    }

    /// Corrects the record of a member's current absence. It reports its standby only after it has
    /// stopped responding.
    pub(super) fn observe_standby(&mut self, node: NodeId) {
        let since_ms = self.contacts.get(&node).and_then(|it| it.down_since_ms);
        for event in &mut self.own {
            if (event.kind(), event.node, Some(event.at_ms)) == (Kind::Down, node.0, since_ms) {
                event.set_kind(Kind::Standby);
            }
        }
    }

    /// Copies the earlier events from the peer that has run the longest.
    fn inherit(&mut self, now_ms: i64, members: &[MemberStatus], status: &NodeStatus) {
        let is_due = self
            .inherited_at_ms
            .is_none_or(|at_ms| now_ms < at_ms + INHERIT_FOR_MS);
        let Some(since_ms) = self.since_ms.filter(|_| is_due) else {
            return;
        };
        let published = members.iter().filter_map(|member| {
            let report = member
                .answer
                .as_ref()
                .filter(|it| it.uptime > status.uptime)?;
            let events = Published::decode(report.note.clone()).ok()?.events;
            (!events.is_empty()).then_some((report.uptime, events))
        });
        let Some((uptime, mut events)) = published.max_by_key(|(uptime, _)| *uptime) else {
            return;
        };
        let peer_started_ms = now_ms.saturating_sub(uptime.as_millis() as i64);
        events.retain_mut(|event| {
            event.at_ms = event.at_ms.saturating_add(peer_started_ms);
            // The peer may have missed this node while it was starting.
            if event.node == status.node.0 && event.kind() == Kind::Down && event.at_ms >= 0 {
                return false;
            }
            event.kind() != Kind::Unknown && event.at_ms < since_ms + TOLERANCE_MS
        });
        self.inherited = events;
        self.inherited_at_ms.get_or_insert(now_ms);
    }

    fn record(&mut self, at_ms: i64, kind: Kind, node: NodeId, detail: &str) {
        if self.own.len() == EVENTS_MAX {
            self.own.remove(0);
        }
        let member = self.membership.members.get(&node);
        self.own.push(Event {
            at_ms,
            kind: kind.into(),
            node: node.0,
            name: member.map_or_else(|| format!("node {node}"), |member| member.name.clone()),
            detail: detail.to_owned(),
        });
    }

    /// Returns the newest events, oldest first.
    pub(super) fn events(&self) -> Vec<Event> {
        let mut events = merge(&self.inherited, &self.own);
        events.split_off(events.len().saturating_sub(EVENTS_MAX))
    }

    /// Encodes the newest events that fit in the status note.
    pub(super) fn note(&self) -> Vec<u8> {
        let mut published = Published {
            events: self.events(),
        };
        while published.encoded_len() > NOTE_BYTES_MAX {
            published.events.drain(..published.events.len().div_ceil(8));
        }
        published.encode_to_vec()
    }
}
