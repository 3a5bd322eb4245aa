//! Status and response types of the node API.

use std::time::Duration;

use bytes::Bytes;
use hstore_core::alarm::Alarm;
use hstore_core::id::{ClusterId, Incarnation, LogId, LogIndex, NodeId, Revision, Term};
use hstore_core::membership::{Member, Membership};
use hstore_core::settings::SettingsVersion;

/// The metadata included in every response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The ID of the responding member.
    pub member: NodeId,
    /// The member's Raft term.
    pub term: Term,
    /// The store revision that the response reflects.
    pub revision: Revision,
}

/// The current state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// The time left until the lease expires.
    pub remaining: Duration,
    /// The attached keys in ascending order, if requested.
    pub keys: Vec<Bytes>,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Observes every write acknowledged before the read started.
    #[default]
    Linearizable,
    /// Observes this node's applied state, which may be stale.
    Serializable,
}

/// A member's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Campaigns for leadership.
    Candidate,
    /// Follows a leader and votes.
    Follower,
    /// Accepts proposals and replicates the log.
    Leader,
    /// Receives the log but does not vote.
    #[default]
    Learner,
    /// Has shut down.
    Stopped,
}

impl Role {
    /// Returns the lowercase name of the role.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Candidate => "candidate",
            Role::Follower => "follower",
            Role::Leader => "leader",
            Role::Learner => "learner",
            Role::Stopped => "stopped",
        }
    }
}

/// A node's view of leadership and membership. Changes are published to subscribers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    /// This node's role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The latest membership in this node's log, which may be uncommitted.
    pub membership: Membership,
    /// Whether a quorum is reachable. On the leader, a majority responded within the leader lease;
    /// on other nodes, a leader was heard from recently.
    pub quorum: bool,
}

/// The full status of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The cluster name.
    pub cluster_name: String,
    /// The node ID.
    pub node: NodeId,
    /// The ID of the data directory.
    pub incarnation: Incarnation,
    /// The node's name and addresses.
    pub member: Member,
    /// The role, term, leader and membership.
    pub leader_state: LeaderState,
    /// The program version.
    pub version: String,
    /// The time since the node started.
    pub uptime: Duration,
    /// The last log index.
    pub last: Option<LogIndex>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last entry covered by a snapshot file.
    pub snapshot: Option<LogId>,
    /// The last entry purged from the log.
    pub purged: Option<LogId>,
    /// Store statistics.
    pub store: StoreStatus,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The number of pending proposals.
    pub proposals_waiting: usize,
    /// The number of pending linearizable reads.
    pub reads_waiting: usize,
    /// Watch statistics.
    pub watches: WatchStatus,
    /// The maximum store size, or `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// The cluster's active alarms, ordered by kind and node.
    pub alarms: Vec<Alarm>,
    /// The applied settings version.
    pub settings: SettingsVersion,
}

/// A node's watch statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStatus {
    /// The number of open watch streams.
    pub streams: usize,
    /// The number of watches across all streams.
    pub watches: usize,
    /// The total size of queued events.
    pub waiting_bytes: usize,
}

/// A node's store statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// The current revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The number of records in the index.
    pub records: u64,
    /// The size of the write buffer.
    pub write_buffer_bytes: u64,
    /// The number of reads served from the cache or the write buffer.
    pub cache_hits: u64,
    /// The number of reads that missed the cache.
    pub cache_misses: u64,
    /// The current size of the cache.
    pub cache_bytes: u64,
    /// The capacity of the cache.
    pub cache_bytes_max: u64,
    /// The number of blocks.
    pub blocks: u64,
    /// The size of the engine's files on disk.
    pub engine_bytes: u64,
    /// The size of the stored data, which counts toward the quota. The engine's files are larger.
    pub logical_bytes: u64,
    /// The approximate part of `logical_bytes` that holds readable records.
    pub live_bytes: u64,
    /// The running hash of all applied entries. It is equal on all members at the same index.
    pub state_hash: u64,
}

/// An entry in the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's ID.
    pub node: NodeId,
    /// The member's name and addresses.
    pub member: Member,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's report, or `None` if it did not respond in time.
    pub answer: Option<MemberReport>,
}

/// The status that a member reports to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// The member's role.
    pub role: Role,
    /// The member's term.
    pub term: Term,
    /// The leader according to this member.
    pub leader: Option<NodeId>,
    /// The applied index.
    pub applied: LogIndex,
    /// The commit index.
    pub committed: LogIndex,
    /// The last log index.
    pub last: LogIndex,
    /// The store revision.
    pub revision: Revision,
    /// The running hash of all applied entries.
    pub state_hash: u64,
    /// The program version.
    pub version: String,
    /// The time since the member started.
    pub uptime: Duration,
    /// Opaque status data set by the host program.
    pub note: Bytes,
    /// The applied settings version.
    pub settings: SettingsVersion,
}

/// The progress of a node that is joining the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinProgress {
    /// The node was added as a learner.
    Learner,
    /// The node is catching up with the log.
    CatchingUp {
        /// The number of entries that the node still lacks.
        behind: u64,
    },
    /// The node is a voter. This is the last event.
    Voter,
    /// The node has caught up and remains a learner until it is promoted. This is the last event.
    AwaitingPromotion,
}

/// The result of allocating a node ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The cluster name.
    pub cluster_name: String,
    /// The node ID, permanently assigned to the data directory.
    pub node: NodeId,
    /// The current membership.
    pub membership: Membership,
}

/// The part of the applied state that is at least as new as anything this node has served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Recovered {
    Nothing,
    /// Users and roles. This suffices for diagnostics, which operators need during an outage.
    Auth,
    Everything,
}

/// A member that is behind, and receives less than clients write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowLink {
    /// The member's name.
    pub name: String,
    /// The rate at which the log grows.
    pub written_bytes_per_second: u64,
    /// The rate at which the member receives entries and snapshots.
    pub received_bytes_per_second: u64,
}
