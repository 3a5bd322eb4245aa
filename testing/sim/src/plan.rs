//! The parameters of a run: cluster size, node limits, workload and fault schedule. All are derived
//! from the seed before the run starts.

use std::time::Duration;

use hstore_node::NodeConfig;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::nemesis::{FaultEvent, Kind};
use crate::net::LinkSpec;
use crate::workload::Mix;

/// The name of the scenario whose clients send atomic changes.
pub(crate) const CHANGES_SCENARIO: &str = "changes";

/// The name of the scenario whose clients depend on unlogged lease renewals.
pub(crate) const RENEWALS_SCENARIO: &str = "renewals";

/// The name of the scenario in which nodes are damaged and repair themselves.
pub(crate) const REPAIR_SCENARIO: &str = "repair";

/// The name of the scenario in which many small segments are rewritten and removed.
pub(crate) const SEGMENTS_SCENARIO: &str = "segments";

/// The name of the scenario in which faulty leaders must be replaced within a deadline.
pub(crate) const PARTIAL_FAILURES_SCENARIO: &str = "partial-failures";

/// The name of the scenario in which members are promoted and demoted throughout.
pub(crate) const LEARNERS_SCENARIO: &str = "learners";

/// The name of the scenario in which links and disks differ in their latency.
pub(crate) const UNEQUAL_LINKS_SCENARIO: &str = "unequal-links";

/// The name of the scenario in which followers that defer their syncs lose power.
pub(crate) const DEFERRED_SYNCS_SCENARIO: &str = "deferred-syncs";

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The scenario's name.
    pub scenario: String,
    /// The initial number of nodes.
    pub nodes: usize,
    /// The number of key-value clients.
    pub clients: usize,
    /// The workload.
    pub mix: Mix,
    /// The nodes' limits.
    pub knobs: Knobs,
    /// The duration of the fault phase.
    pub storm: Duration,
    /// The fault schedule.
    pub strikes: Vec<FaultEvent>,
    /// The minimum number of acknowledged writes for a valid run.
    pub writes_min: u64,
    /// The minimum number of authorization failures for a valid run.
    pub denied_min: u64,
    /// The minimum number of quota rejections for a valid run.
    pub full_min: u64,
    /// The minimum number of committed settings changes for a valid run.
    pub settings_min: u64,
    /// Whether this is a negative control, which passes only if the history checker finds a
    /// violation.
    pub must_fail: bool,
}

/// Node limits, set low so that a short run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct Knobs {
    /// The log size that triggers a snapshot.
    pub snapshot_log_bytes: u64,
    /// The maximum number of log entries retained below a snapshot.
    pub keep_entries: u64,
    /// The maximum log size retained below a snapshot.
    pub keep_bytes: u64,
    /// The size of the in-memory log tail.
    pub tail_bytes: usize,
    /// The size of the write buffer.
    pub write_buffer_bytes: usize,
    /// The size of a block, which determines that of a segment: 256 bytes give 8 KiB.
    pub block_bytes: usize,
    /// The size of the cache.
    pub cache_bytes: u64,
    /// The maximum number of pending proposals.
    pub proposals: usize,
    /// The maximum size of buffered watch events.
    pub watch_bytes: usize,
    /// The interval between progress notifications on an idle watch.
    pub watch_progress: Duration,
    /// The heartbeat interval, from which the election timeouts are derived.
    pub heartbeat: Duration,
    /// The maximum size of a node's store on disk.
    pub quota_bytes: Option<u64>,
}

impl Default for Knobs {
    fn default() -> Knobs {
        Knobs {
            snapshot_log_bytes: 32 * 1024,
            keep_entries: 64,
            keep_bytes: 16 * 1024,
            tail_bytes: 64 * 1024,
            write_buffer_bytes: 256 * 1024,
            block_bytes: 4 * 1024,
            cache_bytes: 64 * 1024,
            proposals: 256,
            watch_bytes: 16 * 1024,
            watch_progress: Duration::from_secs(2),
            heartbeat: Duration::from_millis(100),
            quota_bytes: None,
        }
    }
}

impl Knobs {
    /// Applies the limits to a node's configuration.
    pub fn apply(&self, config: &mut NodeConfig) {
        config.snapshot_log_bytes_min = self.snapshot_log_bytes;
        config.log_keep_entries_max = self.keep_entries;
        config.log_keep_bytes_max = self.keep_bytes;
        config.log_tail_bytes_max = self.tail_bytes;
        config.write_buffer_bytes_max = self.write_buffer_bytes;
        config.block_bytes = self.block_bytes;
        config.cache_bytes = self.cache_bytes;
        config.proposals_max = self.proposals;
        config.watch_bytes_max = self.watch_bytes;
        config.watch_progress_interval = self.watch_progress;
        config.quota_bytes = self.quota_bytes;
        config.heartbeat = self.heartbeat;
        // The ratio of the server's defaults.
        config.set_election_timeout(4 * self.heartbeat);
    }
}

impl Plan {
    /// Enables authentication, with `admins` clients that change permissions.
    #[must_use]
    pub fn with_users(mut self, admins: u32) -> Plan {
        self.mix.auth_admins = admins;
        // Many writes will be denied.
        self.writes_min = self.writes_min.min(20);
        self.with_retained_log()
    }

    /// Sets a small quota and a workload that repeatedly exceeds it and frees space.
    #[must_use]
    pub fn with_quota(mut self, bytes: u64) -> Plan {
        self.knobs.quota_bytes = Some(bytes);
        self.mix.rough = true;
        self.knobs.block_bytes = self.knobs.block_bytes.min(4 * 1024);
        self.knobs.write_buffer_bytes = self.knobs.write_buffer_bytes.min(32 * 1024);
        self.mix.value_bytes_max = self.mix.value_bytes_max.max(1_500);
        self.mix.compacts_permille = self.mix.compacts_permille.max(15);
        self.writes_min = self.writes_min.min(20);
        self.with_retained_log()
    }

    /// Adds clients that change cluster settings.
    #[must_use]
    pub fn with_settings(mut self, clients: u32) -> Plan {
        self.mix.settings_admins = clients;
        self.settings_min = 1;
        self.with_retained_log()
    }

    /// Retains log entries long enough for the observer to record them.
    fn with_retained_log(mut self) -> Plan {
        self.knobs.keep_entries = self.knobs.keep_entries.max(400);
        self.knobs.keep_bytes = self.knobs.keep_bytes.max(4 * 1024 * 1024);
        self
    }

    /// Returns whether responses are checked against the committed log, which is the case in runs
    /// with users, a quota or settings changes.
    pub fn checks_log(&self) -> bool {
        self.mix.auth_admins > 0 || self.mix.settings_admins > 0 || self.knobs.quota_bytes.is_some()
    }

    /// Returns the number of clients that send atomic changes. This is not a field because programs
    /// construct plans with struct expressions.
    pub(crate) fn change_clients(&self) -> usize {
        if self.scenario == CHANGES_SCENARIO {
            6
        } else {
            0
        }
    }

    /// Returns the number of clients that renew and abandon leases.
    pub(crate) fn renewal_clients(&self) -> usize {
        match self.scenario.as_str() {
            RENEWALS_SCENARIO => 40,
            LEARNERS_SCENARIO => 20,

            _ => 0,
        }
    }

    /// Returns whether the run is invalid unless learners serve every kind of request.
    pub(crate) fn requires_learners(&self) -> bool {
        self.scenario == LEARNERS_SCENARIO
    }

    /// Returns whether the operator keeps promoting and demoting members. In a random plan, that
    /// takes lease clients and a partition, and no other changes of members, disks or settings.
    pub(crate) fn rotates_voters(&self) -> bool {
        use Kind::{
            Bridge, Flap, FlipBits, Grow, Isolate, OneWay, Pair, Replace, Ring, Shrink, Split,
        };
        let has = |kinds: &[Kind]| self.strikes.iter().any(|event| kinds.contains(&event.kind));
        let is_suitable = self.mix.tenants > 0
            && has(&[Bridge, Flap, Isolate, OneWay, Pair, Ring, Split])
            && !has(&[FlipBits, Grow, Replace, Shrink])
            && !self.checks_log();
        self.requires_learners() || self.scenario == crate::scenario::DEFAULT && is_suitable
    }

    /// Returns whether the leader replaces dead voters. That is off by default in the server, and
    /// needs a learner.
    pub(crate) fn replaces_voters(&self) -> bool {
        self.rotates_voters()
    }

    /// Returns the host that is behind a slow link during the fault phase, in a third of the random
    /// plans.
    pub(crate) fn slow_link(&self, seed: u64) -> Option<(usize, LinkSpec)> {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6c69_6e6b);
        let link = LinkSpec {
            bytes_per_second: [2, 10, 100][rng.random_range(0..3)] * 125_000,
            queue: Duration::from_millis(rng.random_range(20..1_000)),
            round_trip: Duration::from_millis(rng.random_range(0..40)),
            loss_percent: rng.random_range(0..2),
        };
        let applies = self.scenario == crate::scenario::DEFAULT && rng.random_ratio(1, 3);
        applies.then(|| (rng.random_range(0..self.nodes), link))
    }

    /// Returns whether followers wait for the leader's commit. Every simulated link is slow enough
    /// for follower commit, during which no follower defers its syncs.
    pub(crate) fn disables_follower_commit(&self, seed: u64) -> bool {
        let is_random = self.scenario == crate::scenario::DEFAULT && !self.checks_log();
        self.scenario == DEFERRED_SYNCS_SCENARIO || is_random && seed % 5 < 2
    }

    /// Returns the host with the highest leader priority, in some of the random plans.
    pub(crate) fn preferred_leader(&self, seed: u64) -> Option<usize> {
        let applies = self.scenario == crate::scenario::DEFAULT && !self.checks_log();
        (applies && seed.is_multiple_of(4)).then(|| (seed / 4) as usize % self.nodes)
    }

    /// Returns whether [`crate::repair`] damages the nodes.
    pub(crate) fn damages_running_nodes(&self) -> bool {
        self.scenario == REPAIR_SCENARIO
    }

    /// Returns whether every removal of a file is checked, which is too slow for all runs.
    pub(crate) fn checks_removals(&self) -> bool {
        self.scenario == SEGMENTS_SCENARIO
    }

    /// Returns whether clients send late duplicates, which network faults alone rarely produce.
    pub(crate) fn repeats_writes(&self) -> bool {
        self.scenario == "c2n3k1.shuffling"
    }

    /// Returns the faults during which the cluster must make progress.
    pub(crate) fn progress_faults(&self) -> &[FaultEvent] {
        if self.scenario == PARTIAL_FAILURES_SCENARIO {
            &self.strikes
        } else {
            &[]
        }
    }

    /// Returns the distinct fault kinds in the schedule.
    pub fn kinds(&self) -> Vec<Kind> {
        let mut kinds: Vec<Kind> = self.strikes.iter().map(|event| event.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds
    }
}
