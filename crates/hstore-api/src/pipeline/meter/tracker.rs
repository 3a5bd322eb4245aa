//! The heaviest users, clients and prefixes of the current period and the previous one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use hstore_proto::hstore::v1::{LoadReport, LoadSource};
use tokio::time::Instant;

use super::summary::{Summary, Work};

const PERIOD: Duration = Duration::from_secs(5);

/// The length of each list in a report.
const LISTED_MAX: usize = 16;

/// Longer names are cut. Only a certificate can have one.
const NAME_BYTES_MAX: usize = hstore_core::auth::NAME_BYTES_MAX;
const PREFIX_BYTES_MAX: usize = 64;

/// The least time between two log lines about slow requests.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Period {
    cost: u64,
    /// Of users, clients and prefixes.
    summaries: [Summary; 3],
}

#[derive(Debug)]
pub(super) struct Tracker {
    previous: Period,
    current: Period,
    current_ends: Instant,
    next_log_at: Instant,
    /// The slow requests since the last log line.
    unlogged: u64,
}

impl Tracker {
    pub(super) fn new(now: Instant) -> Tracker {
        Tracker {
            previous: Period::default(),
            current: Period::default(),
            current_ends: now + PERIOD,
            next_log_at: now,
            unlogged: 0,
        }
    }

    /// Attributes `work` to a user, a client and a prefix.
    pub(super) fn add(&mut self, now: Instant, names: [Option<&[u8]>; 3], work: &Work) {
        if now >= self.current_ends {
            self.rotate(now);
        }
        self.current.cost += work.cost();
        for (summary, name) in self.current.summaries.iter_mut().zip(names) {
            if let Some(name) = name {
                summary.add(&name[..name.len().min(NAME_BYTES_MAX)], work);
            }
        }
    }

    pub(super) fn report(&mut self, now: Instant) -> LoadReport {
        if now >= self.current_ends {
            self.rotate(now);
        }
        let window = PERIOD + PERIOD.saturating_sub(self.current_ends - now);
        let rate = |count: u64| count as f64 / window.as_secs_f64();
        let [users, clients, prefixes] = std::array::from_fn(|kind| {
            let mut merged = BTreeMap::<_, Work>::new();
            for period in [&self.previous, &self.current] {
                for (name, work) in period.summaries[kind].iter() {
                    merged.entry(name).or_default().add(work);
                }
            }
            let mut merged = Vec::from_iter(merged);
            merged.sort_by_key(|(_, work)| Reverse(work.cost()));
            let listed = merged
                .iter()
                .take(LISTED_MAX)
                .map(|(name, work)| LoadSource {
                    name: Bytes::copy_from_slice(name),
                    cost: rate(work.cost()),
                    requests: rate(work.requests),
                    bytes: rate(work.bytes),
                    keys: rate(work.keys),
                    refused: rate(work.refused),
                });
            listed.collect()
        });
        let cost = rate(self.previous.cost + self.current.cost);
        LoadReport {
            cost,
            users,
            clients,
            prefixes,
        }
    }

    /// Counts a slow request. If it may be logged, returns the number omitted before it.
    pub(super) fn admit_log(&mut self, now: Instant) -> Option<u64> {
        if now < self.next_log_at {
            self.unlogged += 1;
            return None;
        }
        self.next_log_at = now + LOG_INTERVAL;
        Some(take(&mut self.unlogged))
    }

    #[cold]
    fn rotate(&mut self, now: Instant) {
        self.previous = take(&mut self.current);
        self.current_ends += PERIOD;
        if now >= self.current_ends {
            self.previous = Period::default();
            self.current_ends = now + PERIOD;
        }
    }
}

/// Returns the first two segments of a key. It stops before digits, because a prefix for each ID
/// would spread the load over many light entries.
pub(super) fn prefix_of(key: &[u8]) -> &[u8] {
    if key == [0] {
        return &[];
    }
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let is_separator = |byte: u8| matches!(byte, b'/' | b':');
    let Some(first) = (1..key.len()).find(|at| is_separator(key[*at])) else {
        let digit = (1..key.len()).find(|at| key[*at].is_ascii_digit());
        return &key[..digit.unwrap_or(key.len())];
    };
    let stop =
        (first + 1..key.len()).find(|at| is_separator(key[*at]) || key[*at].is_ascii_digit());
    &key[..=stop.filter(|at| is_separator(key[*at])).unwrap_or(first)]
}
