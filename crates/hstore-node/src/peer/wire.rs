//! The peer protocol encoding of member reports, join progress and read indexes.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::{LogIndex, NodeId, Revision, Term};
use hstore_core::renewals::LeaderId;
use hstore_core::settings::SettingsVersion;

use super::frame::{decode, encode};
use crate::status::{JoinProgress, MemberReport, Role};

#[derive(Clone, PartialEq, prost::Message)]
struct ReportWire {
    #[prost(uint32, tag = "1")]
    role: u32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, optional, tag = "3")]
    leader: Option<u64>,
    #[prost(uint64, tag = "4")]
    applied: u64,
    #[prost(uint64, tag = "5")]
    committed: u64,
    #[prost(uint64, tag = "6")]
    last: u64,
    #[prost(int64, tag = "7")]
    revision: i64,
    #[prost(fixed64, tag = "8")]
    state_hash: u64,
    #[prost(string, tag = "9")]
    version: String,
    #[prost(uint64, tag = "10")]
    uptime_ms: u64,
    #[prost(bytes = "bytes", tag = "11")]
    note: Bytes,
    #[prost(uint64, tag = "12")]
    settings: u64,
}

const ROLES: [Role; 5] = [
    Role::Candidate,
    Role::Follower,
    Role::Leader,
    Role::Learner,
    Role::Stopped,
];

pub(crate) fn encode_report(report: &MemberReport) -> Bytes {
    let role = ROLES.iter().position(|role| *role == report.role);
    encode(&ReportWire {
        role: role.map_or(0, |index| index as u32 + 1),
        term: report.term.0,
        leader: report.leader.map(|leader| leader.0),
        applied: report.applied.0,
        committed: report.committed.0,
        last: report.last.0,
        revision: report.revision.0,
        state_hash: report.state_hash,
        version: report.version.clone(),
        uptime_ms: report.uptime.as_millis() as u64,
        note: report.note.clone(),
        settings: report.settings.0,
    })
}

pub(crate) fn decode_report(bytes: &Bytes) -> Option<MemberReport> {
    let wire: ReportWire = decode(bytes)?;
    let role = (wire.role as usize).checked_sub(1)?;
    Some(MemberReport {
        role: *ROLES.get(role)?,
        term: Term(wire.term),
        leader: wire.leader.map(NodeId),
        applied: LogIndex(wire.applied),
        committed: LogIndex(wire.committed),
        last: LogIndex(wire.last),
        revision: Revision(wire.revision),
        state_hash: wire.state_hash,
        version: wire.version,
        uptime: Duration::from_millis(wire.uptime_ms),
        note: wire.note,
        settings: SettingsVersion(wire.settings),
    })
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ProgressWire {
    #[prost(uint32, tag = "1")]
    step: u32,
    #[prost(uint64, tag = "2")]
    behind: u64,
}

pub(crate) fn encode_progress(progress: JoinProgress) -> Bytes {
    let (step, behind) = match progress {
        JoinProgress::Learner => (1, 0),
        JoinProgress::CatchingUp { behind } => (2, behind),
        JoinProgress::Voter => (3, 0),
        JoinProgress::AwaitingPromotion => (4, 0),
    };
    encode(&ProgressWire { step, behind })
}

pub(crate) fn decode_progress(bytes: &Bytes) -> Option<JoinProgress> {
    let wire: ProgressWire = decode(bytes)?;
    match wire.step {
        1 => Some(JoinProgress::Learner),
        2 => Some(JoinProgress::CatchingUp {
            behind: wire.behind,
        }),
        3 => Some(JoinProgress::Voter),
        4 => Some(JoinProgress::AwaitingPromotion),
        _ => None,
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct IndexWire {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
}

/// Carries the term in which the sender follows the recipient, or 0 if it does not.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReadIndexRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// The end of the sender's log.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) last_index: Option<u64>,
    /// The process whose history the sender has verified in that term; see `read::leader_client`.
    #[prost(fixed64, optional, tag = "3")]
    pub(crate) verified_process: Option<u64>,
    /// The voters whose confirmations the sender collects itself; see `read::confirm`.
    #[prost(fixed64, repeated, tag = "4")]
    pub(crate) witnesses: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct ReadIndexResponse {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// Set if the follower has yet to verify it.
    #[prost(message, optional, tag = "2")]
    pub(crate) history: Option<HistoryWire>,
    /// The leader that appended the entry at `index`, if it may never commit.
    #[prost(message, optional, tag = "3")]
    pub(crate) uncommitted_of: Option<LeaderWire>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct LeaderWire {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(fixed64, tag = "2")]
    node: u64,
}

impl From<LeaderId> for LeaderWire {
    fn from(LeaderId { term, node }: LeaderId) -> LeaderWire {
        LeaderWire {
            term: term.0,
            node: node.0,
        }
    }
}

impl From<LeaderWire> for LeaderId {
    fn from(LeaderWire { term, node }: LeaderWire) -> LeaderId {
        LeaderId {
            term: Term(term),
            node: NodeId(node),
        }
    }
}

/// The ID of a leader's last applied entry, and the state hash after it.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct HistoryWire {
    #[prost(fixed64, tag = "1")]
    pub(crate) process: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) leader: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) index: u64,
    #[prost(fixed64, tag = "5")]
    pub(crate) state_hash: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct TermResponse {
    /// The term in which the sender follows the recipient, or 0 if it does not.
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// The leader that the sender follows.
    #[prost(message, optional, tag = "2")]
    pub(crate) leader: Option<LeaderWire>,
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn member_report_round_trips() {
        for role in ROLES {
            let report = MemberReport {
                role,
                term: Term(3),
                leader: Some(NodeId(2)),
                applied: LogIndex(7),
                committed: LogIndex(8),
                last: LogIndex(9),
                revision: Revision(5),
                state_hash: 77,
                version: "1".to_owned(),
                uptime: Duration::from_millis(1500),
                note: Bytes::from_static(b"note"),
                settings: SettingsVersion(6),
            };
            assert_eq!(decode_report(&encode_report(&report)), Some(report));
        }
        assert_eq!(decode_report(&Bytes::from_static(&[1, 8, 9])), None);
        assert_eq!(decode_report(&Bytes::new()), None);
    }

    #[test]
    fn join_progress_round_trips() {
        for progress in [
            JoinProgress::Learner,
            JoinProgress::CatchingUp { behind: 4 },
            JoinProgress::Voter,
            JoinProgress::AwaitingPromotion,
        ] {
            assert_eq!(decode_progress(&encode_progress(progress)), Some(progress));
        }
        assert_eq!(decode_progress(&Bytes::from_static(&[1, 8, 9])), None);
    }
}
