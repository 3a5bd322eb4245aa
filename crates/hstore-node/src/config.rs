//! Node configuration, including every tunable limit.

use std::path::PathBuf;
use std::time::Duration;

use hstore_core::id::{ClusterId, Revision};
use hstore_core::settings::QUOTA_BYTES_MIN;
use hstore_core::topology::Urls;
use hstore_storage::store::{SEGMENT_BYTES, StoreLimits};

use crate::memory_plan::{MEMORY_BYTES_MIN, MemoryPlan};

/// The history retention policy. History beyond either limit is compacted. With neither set, all
/// history is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeepHistory {
    /// The maximum age of retained history.
    pub age: Option<Duration>,
    /// The number of revisions to retain.
    pub revisions: Option<u64>,
}

/// Limits, in bytes, on the range responses that a node holds in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseLimits {
    /// The shared budget. One response may overflow it; further reads wait.
    pub total: usize,
    /// The limit for a single response. A read that exceeds it is rejected as too large.
    pub single: usize,
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory. It must contain an identity before the node starts.
    pub data_dir: PathBuf,
    /// The human-readable node name.
    pub name: String,
    /// The address advertised to peers, as `host:port`.
    pub peer_address: String,
    /// The address advertised to clients, as `host:port`.
    pub client_address: String,
    /// The program version, for display.
    pub version: String,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The election timeout. A leader and its followers give up on each other after twice this
    /// time.
    pub election_min: Duration,
    /// Extends that time if it is more than twice `election_min`.
    pub election_max: Duration,
    /// The capacity of the value cache.
    pub cache_bytes: u64,
    /// The write buffer limit. Above it, apply waits for a flush.
    pub write_buffer_bytes_max: usize,
    /// The size of a block of records.
    pub block_bytes: usize,
    /// The size of a WAL segment.
    pub segment_bytes: u32,
    /// The size of the in-memory cache of recent log entries.
    pub log_tail_bytes_max: usize,
    /// A snapshot is due once the log since the last one exceeds this size. Below cluster version
    /// 3, it must also exceed half the data size, and members with higher IDs wait longer.
    pub snapshot_log_bytes_min: u64,
    /// The maximum number of entries before the latest snapshot to retain for slow followers.
    pub log_keep_entries_max: u64,
    /// The maximum size of the log before the latest snapshot to retain for slow followers.
    pub log_keep_bytes_max: u64,
    /// The maximum store size on this node, or `None` for no limit. Above it, the node raises an
    /// alarm that blocks writes cluster-wide.
    pub quota_bytes: Option<u64>,
    /// The history retention policy.
    pub keep_history: KeepHistory,
    /// The maximum number of pending proposals. Further ones are rejected as overloaded.
    pub proposals_max: usize,
    /// The maximum total size of pending proposals. Further ones are rejected as overloaded.
    pub proposal_bytes_max: usize,
    /// The maximum number of pending reads. Further ones are rejected as overloaded.
    pub reads_max: usize,
    /// The memory limits for range responses.
    pub response_limits: ResponseLimits,
    /// The maximum number of watches. Further ones are rejected.
    pub watches_max: usize,
    /// The maximum total size of queued watch events. Above it, a stream only receives more events
    /// once it has drained its queue.
    pub watch_bytes_max: usize,
    /// Whether lease time advances while this node leads. Disabled while mirroring another store,
    /// which expires the keys itself.
    pub lease_clock_runs: bool,
    /// Whether request tracing is enabled. If so, the node records timestamps for each log entry.
    pub is_tracing: bool,
    /// The interval between progress notifications for idle watches that requested them.
    pub watch_progress_interval: Duration,
    /// The memory that the node may use, if that is known.
    pub memory_bytes: Option<u64>,
    /// The size at which a segment of the store is sealed.
    pub data_segment_bytes: u64,
    /// A quota below this size works as in etcd: new data counts with its uncompressed size, and an
    /// alarm lasts until it is disarmed.
    pub strict_quota_below_bytes: Option<u64>,
    /// The clusters that this one has replaced. Their members are told that they were removed when
    /// they connect. They then stop, instead of forming a second quorum.
    pub replaced_clusters: Vec<ClusterId>,
    /// Whether the node is never promoted automatically, and never holds up the voters' writes.
    pub is_replica: bool,
    /// Whether the API serves all requests while the node is a learner.
    pub serves_as_learner: bool,
    /// See [`MemoryPlan::index`].
    pub index_bytes_max: usize,
    /// Whether nobody chose `keep_history`, so that it yields to `index_bytes_max`.
    pub has_default_retention: bool,
    /// All advertised URLs, if the operator has listed them.
    pub urls: Urls,
    /// The voters that a forming cluster needs before it leaves the previous release's version.
    pub initial_voters: usize,
    /// The revision at which a restored cluster continues, if this is its first start.
    pub first_revision: Option<Revision>,
}

impl NodeConfig {
    /// The smallest memory size that limits are scaled to.
    pub const MEMORY_BYTES_MIN: u64 = MEMORY_BYTES_MIN;

    /// Returns the default configuration for the given name and addresses.
    pub fn new(
        data_dir: PathBuf,
        name: String,
        peer_address: String,
        client_address: String,
    ) -> NodeConfig {
        let plan = MemoryPlan::new(None);
        NodeConfig {
            data_dir,
            name,
            peer_address,
            client_address,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_secs(1),
            cache_bytes: plan.cache as u64,
            write_buffer_bytes_max: plan.write_buffer,
            block_bytes: StoreLimits::default().block_bytes,
            segment_bytes: 32 * 1024 * 1024,
            log_tail_bytes_max: 8 * 1024 * 1024,
            snapshot_log_bytes_min: 64 * 1024 * 1024,
            log_keep_entries_max: 10_000,
            log_keep_bytes_max: 32 * 1024 * 1024,
            quota_bytes: None,
            keep_history: KeepHistory::default(),
            proposals_max: 16 * 1024,
            proposal_bytes_max: plan.proposals,
            reads_max: 64 * 1024,
            response_limits: ResponseLimits {
                total: plan.responses,
                single: plan.response_bytes_max,
            },
            watches_max: plan.watches_max,
            watch_bytes_max: plan.events,
            lease_clock_runs: true,
            is_tracing: false,
            watch_progress_interval: Duration::from_mins(10),
            memory_bytes: None,
            data_segment_bytes: SEGMENT_BYTES,
            strict_quota_below_bytes: None,
            replaced_clusters: Vec::new(),
            is_replica: false,
            serves_as_learner: false,
            index_bytes_max: usize::MAX,
            has_default_retention: false,
            urls: Urls::default(),
            initial_voters: 0,
            first_revision: None,
        }
    }

    /// Applies the defaults of a server. The server then applies its settings,
    /// and the simulators their smaller limits.
    #[must_use]
    pub fn for_server(self, memory_bytes: Option<u64>) -> NodeConfig {
        let mut config = self.with_memory(memory_bytes);
        config.set_election_timeout(Duration::from_millis(400));
        config.keep_history = KeepHistory {
            age: Some(Duration::from_hours(72)),
            revisions: Some(10_000_000),
        };
        // Such a quota tests etcd's alarm, typically with values that compress to nothing.
        config.strict_quota_below_bytes = Some(QUOTA_BYTES_MIN);
        config.serves_as_learner = true;
        config.has_default_retention = true;
        config
    }

    /// Replaces the memory limits with those for `memory_bytes`, which is `None` if it is unknown.
    #[must_use]
    pub fn with_memory(mut self, memory_bytes: Option<u64>) -> NodeConfig {
        let plan = MemoryPlan::new(memory_bytes);
        self.cache_bytes = plan.cache as u64;
        self.index_bytes_max = plan.index;
        self.write_buffer_bytes_max = plan.write_buffer;
        self.proposal_bytes_max = plan.proposals;
        self.response_limits.total = plan.responses;
        self.response_limits.single = plan.response_bytes_max;
        self.watches_max = plan.watches_max;
        self.watch_bytes_max = plan.events;
        self.memory_bytes = memory_bytes;
        self
    }

    /// Sets both election timeouts from the server's `election` setting.
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.election_min = timeout;
        self.election_max = timeout * 5 / 4;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> NodeConfig {
        let [name, peers, clients] = ["n1", "h:2380", "h:2379"].map(str::to_owned);
        NodeConfig::new(PathBuf::new(), name, peers, clients)
    }

    #[test]
    fn default_block_size_matches_format() {
        assert_eq!(config().block_bytes, 16 * 1024);
    }

    #[test]
    fn limits_scale_with_memory_down_to_the_minimum() {
        for (memory_mib, expected_mib) in [
            (65_536, [64, 64, 64, 4224, 16_384, 4224]),
            (2048, [64, 64, 64, 256, 512, 256]),
            (1024, [32, 32, 32, 128, 256, 128]),
            (512, [16, 16, 16, 64, 128, 64]),
            (256, [8, 8, 8, 32, 64, 32]),
            (64, [8, 8, 8, 32, 64, 32]),
        ] {
            let config = config().with_memory(Some(memory_mib << 20));
            let bounds = [
                config.cache_bytes as usize,
                config.write_buffer_bytes_max,
                config.proposal_bytes_max,
                config.response_limits.total,
                config.response_limits.single,
                config.watch_bytes_max,
            ];
            assert_eq!(bounds.map(|bytes| bytes >> 20), expected_mib);
        }
    }
}
