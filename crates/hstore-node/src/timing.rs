//! The timers of elections, replication and health, and what each must exceed.
//!
//! No timer affects safety: a wrong one can only cause or delay an election, a retry or a report.
//! A *round trip* is the longest supported one, three quarters of the election timeout. The test
//! checks every relation that a field states.
//!
//! The fields assume fast disks. A wait that includes syncs passes its field through
//! [`Timing::with_sync`] or [`Timing::with_election`], which add the time that the fastest majority
//! of the voters needs for them.

use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::config::NodeConfig;
use crate::sync::Mutex;

/// The longest sync for which the timers allow. A slower disk counts as hung.
pub(crate) const SYNC_MAX: Duration = Duration::from_secs(5);

/// A sync may wait for one in progress, and either may be slower than the recent ones.
const SYNC_FACTOR: u32 = 3;

/// An election and its first commit take three syncs in a row, of which two may wait for another.
const ELECTION_FACTOR: u32 = 6;

/// How long the fastest majority of the voters needs for a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncTime {
    Reported(Duration),
    /// No majority reports it, as in a large cluster or beside the previous release.
    Guessed(Duration),
}

impl SyncTime {
    pub(crate) fn bounded(self) -> Duration {
        let (SyncTime::Reported(time) | SyncTime::Guessed(time)) = self;
        time.min(SYNC_MAX)
    }
}

/// The timers of one node. They follow from its heartbeat interval, its election timeout and the
/// voters' disks.
#[derive(Debug)]
pub(crate) struct Timing {
    /// The time from which all ticks are counted.
    origin: Instant,
    sync_time: Mutex<SyncTime>,
    /// The interval between heartbeats, unless a runtime setting overrides it.
    pub(crate) heartbeat: Duration,
    /// How late a heartbeat or a timer may be before a voter pings its leader.
    pub(crate) overdue: Duration,
    /// The shortest time allowed for that ping. Exceeds the 100 ms for which a CPU quota suspends a
    /// container.
    pub(crate) ping_min: Duration,
    /// The time after which a candidate tries again. Exceeds a round trip.
    pub(crate) election: Duration,
    /// The bound of the random delay of each campaign.
    pub(crate) election_jitter: Duration,
    /// The limit to which `election` grows while elections fail. Exceeds a pre-vote and a vote.
    election_backoff_max: Duration,
    /// How long a candidate accepts a vote. Only the election timer ends a campaign.
    pub(crate) vote: Duration,
    /// The wait for a campaign after the leader has resigned. With the jitter, it is less than
    /// `election`, after which the former leader campaigns.
    pub(crate) after_resignation: Duration,
    /// The timeout for asking the voters whether the leader is down. An election by timeout
    /// replaces this shortcut on a link that is too slow for it.
    pub(crate) voter_poll: Duration,
    /// How long contact with a leader, a quorum or a peer stays valid. Reads never rely on it.
    ///
    /// openraft has one heartbeat in flight per follower and dates an acknowledgment from when the
    /// heartbeat was requested, so this covers two round trips and one heartbeat interval.
    pub(crate) lease: Duration,
    /// The interval at which a leader checks its quorum, and how long it waits before it steps
    /// down. Less than `lease`.
    pub(crate) leader_check: Duration,
    /// How long a leader stays while a majority responds to probes but acknowledges nothing. That
    /// points at slow disks, which an election would not cure. Exceeds `append`.
    pub(crate) slow_quorum_grace: Duration,
    /// How long a stream of appends may make no progress. Exceeds `lease`, so that a slow sync on a
    /// follower does not fail a healthy stream.
    pub(crate) append: Duration,
    /// How long a new connection may take, including its TLS handshake. Exceeds `append`.
    pub(crate) connect: Duration,
    /// How long a responding voter may receive none of the entries that it lacks. Reads then stop
    /// relying on replication. Exceeds a round trip.
    pub(crate) voter_stall: Duration,
    /// How long a majority may do so before the leader gives way. Exceeds `append`, after which a
    /// stream is reopened, and `connect`. With the default timing, a new leader serves within 5 s.
    pub(crate) commit_stall: Duration,
    /// The interval at which voters test whether their links carry large packets.
    pub(crate) link_test_interval: Duration,
    /// The time limit of one such test. Exceeds `connect` and a slow response.
    pub(crate) link_test: Duration,
    /// How long a leader that has given way, or a successor that has failed to take over, is not
    /// chosen again. Exceeds the replacement of a lost leader.
    pub(crate) successor_pause: Duration,
    /// The timeout of one round of reads. A follower's round may wait for a connection, the
    /// leader's round in progress and the leader's next round, so it covers three leases.
    pub(crate) read_round: Duration,
    /// The interval between probes. `lease` covers three, so that one lost probe cuts no link.
    pub(crate) probe_interval: Duration,
    /// The interval at which the disk is sampled.
    pub(crate) disk_sample: Duration,
    /// The timeout for a successor's test of its disk. Exceeds a round trip and an operation that
    /// makes the disk unhealthy, so that a slow disk is graded and not taken for a silent member.
    pub(crate) disk_test: Duration,
    /// The interval at which a member tests whether it has caught up.
    pub(crate) catch_up_interval: Duration,
    /// The time limit of that test. Exceeds the replacement of a lost leader, which must not make
    /// every member count as behind.
    pub(crate) catch_up: Duration,
    /// The interval at which a member without a leader looks for a copy of itself. Exceeds the
    /// replacement of a lost leader.
    pub(crate) duplicate_check: Duration,
    /// How long a stopping leader waits for its successor. Exceeds the test of that successor and
    /// its election, which take a round trip each.
    pub(crate) transfer_at_stop: Duration,
}

impl Timing {
    pub(crate) fn new(config: &NodeConfig) -> Timing {
        let ms = Duration::from_millis;
        let election = config.election_min;
        let lease = config.election_max.max(2 * election);
        let disk_sample = ms(100).max(lease / 10);
        let connect = ms(3000).max(2 * lease);
        Timing {
            origin: Instant::now(),
            sync_time: Mutex::new(SyncTime::Guessed(Duration::ZERO)),
            heartbeat: config.heartbeat,
            overdue: ms(10),
            ping_min: ms(120),
            election,
            election_jitter: election / 4,
            election_backoff_max: 2 * lease,
            vote: lease + SYNC_FACTOR * SYNC_MAX,
            after_resignation: election / 8,
            voter_poll: ms(300).max(lease / 3),
            lease,
            leader_check: election / 4,
            slow_quorum_grace: 10 * lease,
            append: 2 * lease,
            connect,
            voter_stall: lease,
            commit_stall: connect,
            link_test_interval: ms(10_000).max(4 * connect),
            link_test: connect + 2 * lease,
            successor_pause: 5 * lease,
            read_round: ms(1000).max(3 * lease),
            probe_interval: lease / 4,
            disk_sample,
            disk_test: 20 * disk_sample,
            catch_up_interval: ms(500),
            catch_up: ms(2000).max(3 * config.election_max),
            duplicate_check: 2 * lease,
            transfer_at_stop: 2 * config.election_max,
        }
    }

    pub(crate) fn set_sync_time(&self, time: SyncTime) {
        *self.sync_time.lock() = time;
    }

    pub(crate) fn sync_time(&self) -> SyncTime {
        *self.sync_time.lock()
    }

    /// Extends a timer that waits for one sync of a majority.
    pub(crate) fn with_sync(&self, timer: Duration) -> Duration {
        timer + SYNC_FACTOR * self.sync_time().bounded()
    }

    /// Extends a timer that waits for an election and the new leader's first commit.
    pub(crate) fn with_election(&self, timer: Duration) -> Duration {
        timer + ELECTION_FACTOR * self.sync_time().bounded()
    }

    /// Returns the timeout of the election that follows a failed one. Unless the voters report their
    /// disks, only its growth can make room for their syncs.
    pub(crate) fn back_off(&self, timeout: Duration) -> Duration {
        let limit = match self.sync_time() {
            SyncTime::Reported(_) => self.election_backoff_max,
            SyncTime::Guessed(_) => self.election_backoff_max.max(self.vote),
        };
        (timeout * 3 / 2).min(limit)
    }

    /// Returns the next multiple of `period` since the node started, which is at most `period` away.
    ///
    /// Periodic tasks wait for it, so that they share one wakeup. A wakeup costs more than most of
    /// them do.
    pub(crate) fn next_tick(&self, period: Duration) -> Instant {
        let now = Instant::now();
        let past_ns = (now - self.origin).as_nanos() % period.as_nanos().max(1);
        now + period.saturating_sub(Duration::from_nanos(past_ns as u64))
    }

    /// Waits for [`Self::next_tick`].
    pub(crate) fn tick(&self, period: Duration) -> Sleep {
        sleep_until(self.next_tick(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;
    use crate::raft::UNHEALTHY_SAMPLES;

    fn check(config: &NodeConfig) {
        let it = Timing::new(config);
        let round_trip = it.election * 3 / 4;
        // A pre-vote and a vote.
        let campaign = 2 * round_trip;
        let failover = it.lease + it.election_jitter + campaign;
        let unhealthy_disk = UNHEALTHY_SAMPLES * it.disk_sample;
        let resignation = it.after_resignation + it.election_jitter;
        for (name, timer, minimum) in [
            (
                "ping_min",
                it.ping_min,
                Duration::from_millis(100) + it.overdue,
            ),
            ("election", it.election, round_trip.max(resignation)),
            ("election_backoff_max", it.election_backoff_max, campaign),
            ("lease", it.lease, 2 * round_trip + it.heartbeat),
            ("lease", it.lease, 3 * it.probe_interval),
            ("lease", it.lease, 2 * it.leader_check),
            ("slow_quorum_grace", it.slow_quorum_grace, it.append),
            ("append", it.append, it.lease + round_trip),
            ("connect", it.connect, it.append),
            ("voter_stall", it.voter_stall, round_trip),
            ("commit_stall", it.commit_stall, it.append.max(it.connect)),
            (
                "link_test_interval",
                it.link_test_interval,
                it.lease + it.link_test,
            ),
            ("link_test", it.link_test, it.connect + it.lease),
            ("successor_pause", it.successor_pause, failover),
            ("read_round", it.read_round, 3 * it.lease),
            ("disk_test", it.disk_test, round_trip + unhealthy_disk),
            ("catch_up", it.catch_up, failover),
            ("duplicate_check", it.duplicate_check, failover),
            ("transfer_at_stop", it.transfer_at_stop, 2 * round_trip),
        ] {
            assert!(
                timer >= minimum,
                "{name} is less than {minimum:?} in {it:#?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_that_start_at_different_times_wake_together() {
        let ms = Duration::from_millis;
        let config = NodeConfig::new("data".into(), "n1".into(), String::new(), String::new());
        let timing = Timing::new(&config);
        let origin = Instant::now();
        for (delay_ms, period_ms, expected_ms) in [(0, 100, 100), (37, 100, 200), (1, 500, 500)] {
            tokio::time::advance(ms(delay_ms)).await;
            timing.tick(ms(period_ms)).await;
            assert_eq!(origin.elapsed(), ms(expected_ms));
        }
    }

    #[test]
    fn stalled_leader_is_replaced_within_five_seconds_by_default() {
        let config = NodeConfig::new("data".into(), "n1".into(), String::new(), String::new());
        let it = Timing::new(&config.for_server(None));
        let election = it.after_resignation + it.election_jitter + it.election;
        assert!(it.leader_check + it.commit_stall + election < Duration::from_secs(4));
    }

    #[test]
    fn timers_follow_the_disks_up_to_a_bound() {
        let config = NodeConfig::new("data".into(), "n1".into(), String::new(), String::new());
        let it = Timing::new(&config);
        let backoff_limit = || (0..20).fold(it.election, |timeout, _| it.back_off(timeout));
        assert_eq!(backoff_limit(), it.vote);
        it.set_sync_time(SyncTime::Reported(Duration::ZERO));
        assert_eq!(backoff_limit(), it.election_backoff_max);
        assert_eq!(it.with_election(it.lease), it.lease);
        it.set_sync_time(SyncTime::Reported(Duration::from_hours(1)));
        assert_eq!(it.with_sync(it.lease), it.vote);
    }

    #[test]
    fn each_timer_exceeds_what_it_waits_for() {
        let mut config = NodeConfig::new("data".into(), "n1".into(), String::new(), String::new());
        check(&config);
        check(&NodeConfig::for_server(config.clone(), None));
        for election_ms in [20, 100, 400, 500, 1_000, 5_000, 50_000] {
            config.set_election_timeout(Duration::from_millis(election_ms));
            for heartbeats in [2, 10] {
                config.heartbeat = config.election_min / heartbeats;
                check(&config);
            }
        }
    }
}
