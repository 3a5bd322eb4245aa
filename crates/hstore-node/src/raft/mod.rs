//! Raft consensus. Only this module uses openraft, apart from the async runtime in
//! `runtime::seeded`. The rest of the node calls [`Consensus`] with `hstore_core` types.
//!
//! Invariants (ADR 0001):
//! - A vote is durable before its response is sent. Whether its candidate has won need not be.
//! - All log changes go through a single writer.
//! - An append completes only after it is synced.
//! - A read is confirmed by a quorum contacted after the read began, never by a lease.

mod admission;
mod announcer;
mod append_connection;
mod applied;
mod apply_hold;
mod archive;
mod backlog;
mod changes;
mod codec;
mod config;
mod consensus;
mod detector;
mod disk_health;
mod election;
mod fast_failover;
mod fence;
mod fitness;
mod follower_commit;
mod followers;
mod handlers;
mod inflight_appends;
mod key_removal;
mod leader_log;
mod lease_clock;
mod lineage;
mod local_outcomes;
mod log;
mod log_damage;
mod log_writer;
mod maintenance;
mod membership;
mod network;
mod open;
mod pacer;
mod purge;
mod quorum;
mod read_index;
mod recovery;
mod replay;
mod reply_budget;
mod silence;
mod snapshot;
mod snapshot_inbox;
mod state_machine;
#[cfg(test)]
mod storage_tests;
mod sync_times;
mod types;
pub(crate) mod wire;

pub(crate) use admission::{Refused, Room};
pub(crate) use applied::AppliedState;
pub(crate) use apply_hold::ApplyHold;
pub use archive::CommittedEntry;
pub(crate) use backlog::Hold;
pub(crate) use changes::StateChanges;
pub(crate) use codec::encode_payload;
pub use codec::{encoded_proposals, entry_times, without_signing_keys};
pub(crate) use consensus::{Consensus, ProposeError};
pub(crate) use disk_health::Grade;
#[cfg(test)]
pub(crate) use disk_health::UNHEALTHY as UNHEALTHY_SAMPLES;
pub(crate) use fast_failover::FastFailover;
pub(crate) use fence::Fence;
pub use follower_commit::FOLLOWER_COMMIT;
pub use key_removal::remove_keys;
pub(crate) use lease_clock::{LeaseClock, STAMP_INTERVAL};
pub(crate) use lineage::{Lineage, Tenure};
pub(crate) use local_outcomes::LocalOutcomes;
pub(crate) use membership::ChangeError;
pub(crate) use open::ConsensusBuilder;
pub(crate) use purge::{LearnerProgress, LogRetention};
pub(crate) use quorum::Quorum;
pub(crate) use read_index::{ReadIndex, View};
pub use recovery::is_vote_outdated;
pub(crate) use recovery::{Storage, recover};
pub use replay::{Replay, ReplayError, ReplayTarget};
pub(crate) use snapshot::snapshot_code;
pub(crate) use snapshot_inbox::SnapshotInbox;
