//! The settings of one node. Every bound of the node that a person may want to move is here.

use std::path::PathBuf;
use std::time::Duration;

use hstore_storage::store::StoreOptions;

/// How much history stays: what is older than the one or beyond the other is compacted. Neither
/// is everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeepHistory {
    /// What was written within this time.
    pub age: Option<Duration>,
    /// So many revisions.
    pub revisions: Option<u64>,
}

/// From so much memory on, a node is bounded as [`NodeConfig::new`] says.
const MEMORY_BYTES_FULL: u64 = 2 * 1024 * 1024 * 1024;

/// What the cache holds then.
const CACHE_BYTES: usize = 64 * 1024 * 1024;

/// How many bytes of answers to reads of ranges may be in the making in a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswerBytes {
    /// Of all together, one that is larger aside; a read more is refused as overloaded.
    pub all: usize,
    /// Of that one. A read that finds more is refused as too large.
    pub one: usize,
}

/// The settings of one node, beside its ports.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data folder. The identity must be in it before the node starts.
    pub data_dir: PathBuf,
    /// The name a person gave the node.
    pub name: String,
    /// Where peers reach it, `host:port`.
    pub peer_address: String,
    /// Where clients reach it, `host:port`.
    pub client_address: String,
    /// The version of the program, for screens.
    pub version: String,
    /// How often a leader shows that it is alive.
    pub heartbeat: Duration,
    /// The election timeout. A leader and its followers give up on each other after twice this time.
    pub election_min: Duration,
    /// Extends that time if it is more than twice `election_min`.
    pub election_max: Duration,
    /// How many bytes the cache of values holds.
    pub cache_bytes: u64,
    /// How many bytes of records may wait to be written down; then apply waits for the flusher.
    pub recent_bytes_max: usize,
    /// The size of a block of records.
    pub block_bytes: usize,
    /// The size of a segment of the log.
    pub segment_bytes: u32,
    /// How many bytes of the newest log entries stay in memory.
    pub log_tail_bytes_max: usize,
    /// A snapshot is due when the log since the last one is larger than this and than half of
    /// the data, and later on members with a higher id, so that they take turns.
    pub snapshot_log_bytes_min: u64,
    /// How many entries below the newest snapshot stay in the log for followers that are slow.
    pub log_keep_entries_max: u64,
    /// How many bytes of log below the newest snapshot stay for followers that are slow.
    pub log_keep_bytes_max: u64,
    /// How many bytes the store may take on the disk of this node; beyond it the node raises an
    /// alarm, and nobody writes. None is no bound.
    pub quota_bytes: Option<u64>,
    /// How much history stays.
    pub keep_history: KeepHistory,
    /// How many proposals may wait in this node; one more is refused as overloaded.
    pub proposals_max: usize,
    /// How many bytes of proposals may wait in this node; more is refused as overloaded.
    pub proposal_bytes_max: usize,
    /// How many reads may wait in this node; one more is refused as overloaded.
    pub reads_max: usize,
    /// How many bytes of answers to reads of ranges may be in the making in this node.
    pub answer_bytes_max: AnswerBytes,
    /// How many watches this node may serve; one more is refused.
    pub watches_max: usize,
    /// How many bytes of events may wait in this node for those who watch; then a stream is told
    /// more only when it has read what waits for it.
    pub watch_bytes_max: usize,
    /// Whether time passes for leases while this node leads. It does not while a store follows another
    /// one, which says by itself which keys go.
    pub lease_clock_runs: bool,
    /// Whether requests may be followed on their way: then the node writes down when each entry of
    /// the log was where.
    pub follows_requests: bool,
    /// How often a quiet watch that asked for it hears how far it is.
    pub watch_progress_interval: Duration,
}

impl NodeConfig {
    /// The least memory that a node plans with: its queue then has room for the largest proposal, of
    /// 8 MiB, and no more.
    pub const MEMORY_BYTES_MIN: u64 = 256 * 1024 * 1024;

    /// The defaults, for a node of this name at these addresses.
    pub fn new(
        data_dir: PathBuf,
        name: String,
        peer_address: String,
        client_address: String,
    ) -> NodeConfig {
        NodeConfig {
            data_dir,
            name,
            peer_address,
            client_address,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_secs(1),
            cache_bytes: CACHE_BYTES as u64,
            recent_bytes_max: 64 * 1024 * 1024,
            block_bytes: StoreOptions::default().block_bytes,
            segment_bytes: 64 * 1024 * 1024,
            log_tail_bytes_max: 8 * 1024 * 1024,
            snapshot_log_bytes_min: 64 * 1024 * 1024,
            log_keep_entries_max: 10_000,
            log_keep_bytes_max: 32 * 1024 * 1024,
            quota_bytes: None,
            keep_history: KeepHistory::default(),
            proposals_max: 16 * 1024,
            proposal_bytes_max: 64 * 1024 * 1024,
            reads_max: 64 * 1024,
            answer_bytes_max: AnswerBytes {
                all: 256 * 1024 * 1024,
                one: usize::MAX,
            },
            watches_max: 128 * 1024,
            watch_bytes_max: 256 * 1024 * 1024,
            lease_clock_runs: true,
            follows_requests: false,
            watch_progress_interval: Duration::from_mins(10),
        }
    }

    /// Shrinks the bounds of what the node holds in memory to their share of so much. The rest is left to
    /// the index and to the connections.
    pub fn fit(&mut self, memory_bytes: u64) {
        self.cache_bytes = NodeConfig::cache_share(memory_bytes);
        for bound in [
            &mut self.recent_bytes_max,
            &mut self.proposal_bytes_max,
            &mut self.answer_bytes_max.all,
            &mut self.watch_bytes_max,
        ] {
            *bound = NodeConfig::share(*bound, memory_bytes);
        }
        // Whoever asks for everything at once does not end the node.
        let memory_bytes = memory_bytes.max(NodeConfig::MEMORY_BYTES_MIN);
        self.answer_bytes_max.one = (memory_bytes / 4) as usize;
    }

    /// What the cache holds of so much memory.
    pub fn cache_share(memory_bytes: u64) -> u64 {
        NodeConfig::share(CACHE_BYTES, memory_bytes) as u64
    }

    /// What is left of a bound where the node may take so much memory.
    pub fn share(bound_bytes: usize, memory_bytes: u64) -> usize {
        let memory_bytes = memory_bytes.clamp(NodeConfig::MEMORY_BYTES_MIN, MEMORY_BYTES_FULL);
        // By whole MiB of memory, so that a person can read what comes out.
        (bound_bytes as u64 * (memory_bytes >> 20) / (MEMORY_BYTES_FULL >> 20)) as usize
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
    fn blocks_are_as_large_as_the_format_says() {
        assert_eq!(config().block_bytes, 16 * 1024);
    }

    #[test]
    fn little_memory_shrinks_what_is_held_as_far_as_the_largest_proposal_fits() {
        for (memory_mib, expected_mib) in [
            (65_536, [64, 64, 64, 256, 16_384, 256]),
            (2048, [64, 64, 64, 256, 512, 256]),
            (1024, [32, 32, 32, 128, 256, 128]),
            (512, [16, 16, 16, 64, 128, 64]),
            (256, [8, 8, 8, 32, 64, 32]),
            (64, [8, 8, 8, 32, 64, 32]),
        ] {
            let mut config = config();
            config.fit(memory_mib << 20);
            let bounds = [
                config.cache_bytes as usize,
                config.recent_bytes_max,
                config.proposal_bytes_max,
                config.answer_bytes_max.all,
                config.answer_bytes_max.one,
                config.watch_bytes_max,
            ];
            assert_eq!(bounds.map(|bytes| bytes >> 20), expected_mib);
        }
    }
}
