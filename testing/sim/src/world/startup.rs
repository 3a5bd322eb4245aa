//! Starts a node as the server does, with sizes and intervals that a short run reaches.
//!
//! Invariant: a simulated node differs from a server's only in the values that this module and the
//! caller's hook set. It runs the same tasks.

use std::time::Duration;

use hstore_node::{Env, Node, NodeConfig, REPLACEMENTS_PER_DAY_MAX, RepairConfig, StartError};

/// The memory that a node reports to the others.
const MEMORY_BYTES: u64 = 2 << 30;

/// WAL segments and quotas are smaller than the server's by this factor.
const SIZE_DIVISOR: u32 = 128;

/// Each process uses one of these. The first is the shortest that the server accepts.
const SCRUB_INTERVALS_S: [u64; 3] = [5, 10, 20];

/// The lowest rate that the server accepts, so that faults can interrupt a scrub.
const SCRUB_BYTES_PER_SECOND: u64 = 1 << 20;

/// The parameters of one process.
#[derive(Clone, Debug)]
pub struct Startup {
    pub(super) options: NodeConfig,
    pub(super) has_adaptive_failover: bool,
    pub(super) replace_voter_after: Option<Duration>,
}

impl Startup {
    /// Applies the server's defaults to `config`, scales them down, and then calls `hook`.
    pub fn new(config: NodeConfig, hook: impl FnOnce(&mut NodeConfig)) -> Startup {
        let mut options = config.for_server(Some(MEMORY_BYTES));
        options.segment_bytes /= SIZE_DIVISOR;
        if let Some(bytes) = &mut options.strict_quota_below_bytes {
            *bytes /= u64::from(SIZE_DIVISOR);
        }
        let timing = |config: &NodeConfig| (config.heartbeat, config.election_min);
        let default_timing = timing(&options);
        hook(&mut options);
        // Segments shrink faster than blocks, so that a run with little data has several.
        options.data_segment_bytes = (options.block_bytes as u64).clamp(256, 16 << 10).pow(2) / 8;
        Startup {
            // As in the server, explicit timing disables it.
            has_adaptive_failover: timing(&options) == default_timing,
            replace_voter_after: None,
            options,
        }
    }

    /// Reports a quarter of the usual memory, and sets the budget of the index.
    pub(super) fn with_less_memory(mut self, index_bytes_max: usize) -> Startup {
        // The other budgets keep the sizes that the hook has chosen.
        self.options.memory_bytes = Some(MEMORY_BYTES / 4);
        self.options.index_bytes_max = index_bytes_max;
        self
    }

    /// Starts the node. The caller must restart it after a halt.
    pub async fn start(self, env: Env) -> Result<Node, StartError> {
        let mut repair = RepairConfig::default();
        let interval_s = SCRUB_INTERVALS_S[env.seed as usize % SCRUB_INTERVALS_S.len()];
        repair.scrub_interval = Some(Duration::from_secs(interval_s));
        repair.scrub_bytes_per_second = SCRUB_BYTES_PER_SECOND;
        repair.replace_voter_after = self.replace_voter_after;
        // A run has the damage of many years.
        repair.replacements_per_day = REPLACEMENTS_PER_DAY_MAX;
        let node = Node::start(self.options, env, Some(Box::new(move |_options| repair))).await?;
        // The server suspends it while the host is short of CPU, which a simulated one never is.
        node.set_adaptive_failover(self.has_adaptive_failover);
        Ok(node)
    }
}
