//! Raft consensus. Only this module uses openraft, apart from the async runtime in
//! `runtime::seeded`. The rest of the node calls [`Consensus`] with `hstore_core` types.
//!
//! Each part owns its state, and uses only the parts before it:
//! - `log`: the entries, the vote and the snapshots on this node's disk.
//! - `apply`: the state machine, and its published state.
//! - `replica`: the handle to openraft, with the term and the membership.
//! - `election`: the current leader, and this node's campaigns.
//! - `replication` and `follower`: the two ends of the leader's appends.
//! - `reconfiguration`: changes of the membership.
//!
//! Invariants (ADR 0001):
//! - A vote is durable before its response is sent. Whether its candidate has won need not be.
//! - All log changes go through a single writer.
//! - An append completes only after it is synced.
//! - A read is confirmed by a quorum contacted after the read began, never by a lease.

mod applied;
mod apply;
mod codec;
mod config;
mod consensus;
mod election;
mod fence;
mod follower;
mod key_removal;
mod lineage;
mod log;
mod open;
mod quorum;
mod reconfiguration;
mod recovery;
mod replay;
mod replica;
mod replication;
mod snapshot;
#[cfg(test)]
mod storage_tests;
mod types;
pub(crate) mod wire;

pub(crate) use applied::AppliedState;
pub use apply::archive::CommittedEntry;
pub(crate) use apply::hold::ApplyHold;
pub(crate) use apply::lease_clock::{LeaseClock, STAMP_INTERVAL};
pub(crate) use apply::local_outcomes::LocalOutcomes;
pub(crate) use codec::encode_payload;
pub use codec::{encoded_proposals, entry_times, without_signing_keys};
pub(crate) use consensus::Consensus;
pub(crate) use election::fast_failover::FastFailover;
pub(crate) use fence::Fence;
pub use follower::commit::FOLLOWER_COMMIT;
pub(crate) use follower::snapshot_inbox::SnapshotInbox;
pub use key_removal::remove_keys;
pub(crate) use lineage::{Lineage, Tenure};
pub(crate) use log::admission::{Refused, Room};
pub(crate) use log::backlog::Hold;
pub use log::disk_health::DiskProblem;
pub(crate) use log::disk_health::Grade;
#[cfg(test)]
pub(crate) use log::disk_health::UNHEALTHY as UNHEALTHY_SAMPLES;
pub(crate) use open::ConsensusBuilder;
pub(crate) use quorum::Quorum;
pub(crate) use reconfiguration::ChangeError;
pub use recovery::is_vote_outdated;
pub(crate) use recovery::{Storage, recover};
pub use replay::{Replay, ReplayError, ReplayTarget};
pub(crate) use replica::StateChanges;
pub(crate) use replication::ProposeError;
pub(crate) use replication::purge::{LearnerProgress, LogRetention};
pub(crate) use replication::read_index::{ReadIndex, View};
pub(crate) use snapshot::snapshot_code;
