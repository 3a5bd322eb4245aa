//! The request kinds of a control connection. Numbers are never reused.

pub(crate) const VOTE: u32 = 1;
pub(crate) const PRE_VOTE: u32 = 2;
pub(crate) const HEARTBEAT: u32 = 3;
pub(crate) const TRANSFER: u32 = 4;
/// Requests a read index. Leader only.
pub(crate) const READ_INDEX: u32 = 5;
/// Requests the peer's status.
pub(crate) const STATUS: u32 = 6;
/// Performs the next step of a node's join. Leader only.
pub(crate) const ADVANCE_JOIN: u32 = 7;
/// Removes a member. Leader only.
pub(crate) const REMOVE: u32 = 8;
/// Requests a leadership transfer. Leader only.
pub(crate) const MOVE_LEADER: u32 = 9;
/// Updates a member's addresses. Leader only.
pub(crate) const UPDATE_MEMBER: u32 = 10;
/// Requests confirmation that the leader's process has exited; see `fast_failover`.
pub(crate) const LEADER_DOWN: u32 = 11;
/// Checks whether a member can be added. Leader only.
pub(crate) const CHECK_ADD: u32 = 12;
/// Promotes a learner. Leader only.
pub(crate) const PROMOTE: u32 = 13;
/// Checks whether a member can become a voter or a learner. Leader only.
pub(crate) const CHECK_TYPE: u32 = 14;
/// Makes a member a voter or a learner. Leader only.
pub(crate) const SET_TYPE: u32 = 15;
/// Tests the link and requests the peer's version and connectivity.
pub(crate) const PROBE: u32 = 16;
/// Asks the peer to send its next probes at once.
pub(crate) const PROBE_NOW: u32 = 30;
/// Requests the state of continuous backup.
pub(crate) const ARCHIVE: u32 = 20;
/// Requests the hashes of the peer's data, for a scrub.
pub(crate) const DIGEST: u32 = 21;
/// Asks whether the peer is in service, before a departure.
pub(crate) const IN_SERVICE: u32 = 22;
/// Renews a batch of leases without waiting for the log. Leader only.
pub(crate) const RENEW_LEASES: u32 = 23;
/// Requests the time since a lease's latest renewal, which may be unlogged. Leader only.
pub(crate) const LEASE_AGE: u32 = 24;
/// Requests the leader that the peer follows, and its term.
pub(crate) const FOLLOWER_TERM: u32 = 25;
/// Requests an empty response from a leader whose heartbeat is overdue.
pub(crate) const PING: u32 = 40;
/// Requests confirmation that the leader is silent; see `silence`.
pub(crate) const LEADER_SILENT: u32 = 41;
/// Makes the peer sync its WAL and grade its disk.
pub(crate) const TEST_DISK: u32 = 42;
/// Requests the peer's records in a range of positions, to repair a segment.
pub(crate) const RECORDS: u32 = 43;
/// Requests the lag of each learner. Leader only.
pub(crate) const LEARNER_LAGS: u32 = 44;
/// Requests the state hash at an index; see `read::leader_client`.
pub(crate) const STATE_HASH: u32 = 45;
/// Asks a leader whose history is in doubt to scrub its data.
pub(crate) const SCRUB: u32 = 46;
/// Requests the list of the segments that a new member has converted itself.
pub(crate) const SEGMENT_OFFER: u32 = 47;
/// Requests the state of an upgrade. Leader only.
pub(crate) const UPGRADE_STATUS: u32 = 48;
/// Ends the rollback window. Leader only.
pub(crate) const FINISH_UPGRADE: u32 = 49;
/// Makes a possible successor test whether it could replicate to a majority.
pub(crate) const TEST_LINKS: u32 = 50;
