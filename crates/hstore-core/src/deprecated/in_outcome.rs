//! The released outcome types. They have no deprecation warning, because reads and the API of the
//! history checkers use them.
//!
//! Invariant: a converted outcome of cluster version 2 or earlier encodes to the same bytes.

use std::fmt;

use crate::alarm::Alarm;
use crate::auth::AuthRefusal;
use crate::codec;
use crate::error::ErrorCode;
use crate::id::{NodeId, Revision};
use crate::outcome::LeaseReply;
use crate::range::RangeResult;
use crate::record::Record;
use crate::reply;
use crate::settings::SettingsVersion;

/// An outcome in the terms of cluster version 1. New code uses [`reply::Outcome`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub revision: Revision,
    pub result: Result<Reply, Refusal>,
}

impl From<Outcome> for reply::Outcome {
    fn from(Outcome { revision, result }: Outcome) -> Self {
        Self::new(revision, result.map(Into::into).map_err(Into::into))
    }
}

impl From<reply::Outcome> for Outcome {
    fn from(reply::Outcome { revision, result }: reply::Outcome) -> Self {
        let result = result.map(Reply::from).map_err(Refusal::closest);
        Outcome { revision, result }
    }
}

/// The replies of cluster version 1. New code uses [`reply::Reply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Alarms(Vec<Alarm>),
    Auth,
    Compact,
    Delete {
        deleted: u64,
        previous: Vec<Record>,
    },
    Lease(LeaseReply),
    Node(NodeId),
    Put {
        previous: Option<Record>,
    },
    Range(RangeResult),
    Settings(SettingsVersion),
    Txn {
        succeeded: bool,
        replies: Vec<Reply>,
    },
    Untold,
}

impl From<Reply> for reply::Reply {
    fn from(released: Reply) -> Self {
        match released {
            Reply::Alarms(alarms) => Self::Alarms(alarms),
            Reply::Auth => Self::Auth,
            Reply::Compact => Self::Compact,
            Reply::Delete { deleted, previous } => Self::Delete { deleted, previous },
            Reply::Lease(reply) => Self::Lease(reply),
            Reply::Node(node) => Self::Node(node),
            Reply::Put { previous } => codec::put_or_change_reply(previous),
            Reply::Range(result) => Self::Range(result),
            Reply::Settings(version) => Self::Settings(version),
            Reply::Txn { succeeded, replies } => Self::Txn {
                succeeded,
                replies: replies.into_iter().map(Self::from).collect(),
            },
            Reply::Untold => Self::TooLarge,
        }
    }
}

impl From<reply::Reply> for Reply {
    fn from(current: reply::Reply) -> Self {
        match current {
            reply::Reply::Alarms(alarms) => Self::Alarms(alarms),
            reply::Reply::Auth => Self::Auth,
            reply::Reply::Change(reply) => Self::Put {
                previous: Some(codec::change_reply_record(&reply)),
            },
            reply::Reply::Compact => Self::Compact,
            reply::Reply::Delete { deleted, previous } => Self::Delete { deleted, previous },
            reply::Reply::Function { version } | reply::Reply::Trust { version } => {
                Self::Settings(SettingsVersion(version))
            }
            reply::Reply::Lease(reply) => Self::Lease(reply),
            reply::Reply::Node(node) => Self::Node(node),
            reply::Reply::Put { previous } => Self::Put { previous },
            reply::Reply::Range(result) => Self::Range(result),
            reply::Reply::Renewals => Self::Lease(LeaseReply::Renewed { ttl: 0 }),
            reply::Reply::Settings(version) => Self::Settings(version),
            reply::Reply::Txn { succeeded, replies } => Self::Txn {
                succeeded,
                replies: replies.into_iter().map(Self::from).collect(),
            },
            _too_large => Self::Untold,
        }
    }
}

/// The refusals of cluster version 1, and of reads. Commands use [`reply::Refusal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    AddressReserved,
    Auth(AuthRefusal),
    Compacted { compacted: Revision },
    Corrupt,
    FutureRevision { current: Revision },
    Malformed,
    KeyNotFound,
    LeaseExists,
    LeaseNotFound,
    NameTaken,
    NoSuchNode,
    NotReserved,
    NoSpace,
    OutcomeForgotten,
    RevisionsExhausted,
    SessionExpired,
    SessionFull,
    SettingsChanged { version: SettingsVersion },
    TooManyAlarms,
    TooManyLeases,
    TooManyReserved,
    TooManySettings,
}

shared_variants! {
    Refusal, reply::Refusal:
    AddressReserved, Auth(refusal), Compacted { compacted }, Corrupt, FutureRevision { current },
    KeyNotFound, LeaseExists, LeaseNotFound, Malformed, NameTaken, NoSpace, NoSuchNode, NotReserved,
    OutcomeForgotten, RevisionsExhausted, SessionExpired, SessionFull, SettingsChanged { version },
    TooManyAlarms, TooManyLeases, TooManyReserved, TooManySettings,
}

impl Refusal {
    /// Returns the error code reported to clients.
    pub fn code(&self) -> ErrorCode {
        reply::Refusal::from(self.clone()).code()
    }

    fn closest(current: reply::Refusal) -> Refusal {
        Refusal::try_from(current).unwrap_or_else(|later| match later {
            reply::Refusal::EntryFull => Refusal::SessionFull,
            reply::Refusal::FunctionsFull => Refusal::TooManySettings,
            reply::Refusal::TrustChanged { version } => Refusal::SettingsChanged {
                version: SettingsVersion(version),
            },
            _ => Refusal::Malformed,
        })
    }
}

impl From<AuthRefusal> for Refusal {
    fn from(refusal: AuthRefusal) -> Self {
        Refusal::Auth(refusal)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&reply::Refusal::from(self.clone()), f)
    }
}

impl std::error::Error for Refusal {}
