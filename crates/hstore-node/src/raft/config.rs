//! The openraft configuration.

use openraft::{Config, SnapshotPolicy, StepDownPolicy};

use crate::error::StartError;
use crate::timing::Timing;

/// Builds openraft's configuration. There is no `..Default::default()`, so an option added by an
/// openraft upgrade does not compile until it has been reviewed.
pub(super) fn raft_config(cluster_name: &str, timing: &Timing) -> Result<Config, StartError> {
    let lease_ms = timing.lease.as_millis() as u64;
    Config {
        cluster_name: cluster_name.to_owned(),

        // openraft uses its intervals as RPC timeouts too, which ties failure detection to link
        // latency. `election` and `leadership` run the timers instead, leaving these three values
        // as the leader lease, the vote timeout and the heartbeat timeout. They must be decreasing.
        enable_elect: false,
        enable_heartbeat: false,
        election_timeout_max: lease_ms,
        election_timeout_min: lease_ms.saturating_sub(1),
        heartbeat_interval: lease_ms.saturating_sub(2),
        enable_tick: true,
        // Heartbeats also detect lost log entries, so replication does not suppress them.
        heartbeat_min_interval: Some(0),
        // A leader without quorum steps down instead, which frees its followers a lease sooner.
        quorum_loss_probe_interval: None,

        enable_pre_vote: Some(true),
        // A restarted leader campaigns only after `fast_failover` has polled the voters.
        enable_leader_restore: Some(false),
        // Every read uses ReadIndex, and waits for the commit index.
        enable_local_lease_read: Some(false),
        enable_relaxed_read: Some(false),
        // A follower that lost entries may also have lost a vote; see `replacement`.
        allow_log_reversion: Some(false),
        // A fallback: a leader normally transfers leadership before it is removed.
        removed_leader_step_down: StepDownPolicy::After(150),
        backoff: Some("20ms 50ms 100ms 200ms ...1s".to_owned()),
        reset_backoff_on_transfer_leader: Some(true),

        // `background::checkpoints` triggers snapshots and purges by bytes, and `snapshot_sender`
        // sizes its own chunks.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        snapshot_max_chunk_size: 3 << 20,
        // Bounds each wait for the receiver, not the whole transfer.
        install_snapshot_timeout: 10_000,
        // Only openraft's blocking `add_learner` reads it, which is not used.
        replication_lag_threshold: 5000,

        // The log reader bounds appends in bytes, and the proposal queue bounds the channels' use.
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        api_channel_size: Some(65_536),
        notification_channel_size: Some(65_536),
        state_machine_channel_size: Some(1024),
        enable_unbounded_state_machine_buffer: Some(false),
        // Proposals are batched before they reach openraft, and a lone request never waits.
        api_batch_capacity: Some(4096),
        api_batch_linger_ms: Some(0),
        broadcast_submitted_on_append: Some(false),
        log_stage_capacity: None,
    }
    .validate()
    .map_err(|error| StartError::Config(error.to_string()))
}
