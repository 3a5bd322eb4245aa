//! The state behind `top`: the latest cluster description, recent history and the user's selection.
//! It does no I/O, and callers pass in the current time.
//!
//! Invariant: history is bounded by `SAMPLES_MAX` and `EVENTS_MAX`.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use hstore_client::health::is_in_standby;
use hstore_client::v1::{ClusterDescription, MemberStatus, NodeStats, Timing};

use crate::nodes::{self, id, name_of};
use crate::report::load::Load;
use crate::text;

/// Five minutes at one sample per second.
const SAMPLES_MAX: usize = 300;

const EVENTS_MAX: usize = 100;

/// An update within this interval of the last sample replaces that sample.
const SAMPLE_SPAN: Duration = Duration::from_millis(700);

/// The sort column of the node table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sort {
    #[default]
    Name,
    Lag,
    Sync,
    Requests,
    Latency,
    Memory,
    Store,
}

impl Sort {
    /// The order in which the arrow keys cycle through the columns.
    const ALL: [Sort; 7] = [
        Sort::Name,
        Sort::Lag,
        Sort::Sync,
        Sort::Requests,
        Sort::Latency,
        Sort::Memory,
        Sort::Store,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Sort::Name => "name",
            Sort::Lag => "lag",
            Sort::Sync => "sync p99",
            Sort::Requests => "requests",
            Sort::Latency => "request p99",
            Sort::Memory => "memory",
            Sort::Store => "store",
        }
    }

    fn next(self, steps: usize) -> Sort {
        let index = Sort::ALL.iter().position(|sort| *sort == self);
        Sort::ALL[(index.unwrap_or(0) + steps) % Sort::ALL.len()]
    }
}

/// A keyboard action that changes the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Up,
    Down,
    SortNext,
    SortPrevious,
    Reverse,
    Help,
}

/// One data point of the cluster-wide charts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    /// The KV request rate, summed over all nodes.
    pub(crate) requests_per_second: f64,
    /// The highest p99 request latency of any node.
    pub(crate) request_p99_us: u64,
}

/// An entry in the event pane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// Time since `top` started.
    pub(crate) at: Duration,
    pub(crate) text: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TopState {
    pub(crate) cluster: Option<ClusterDescription>,
    /// When `cluster` was received, relative to the start of `top`.
    pub(crate) updated_at: Duration,
    /// The last connection error, or empty while connected.
    pub(crate) error: String,
    pub(crate) load: Load,
    /// Oldest first.
    pub(crate) samples: VecDeque<Sample>,
    sampled_at: Duration,
    /// Newest first.
    pub(crate) events: VecDeque<Event>,
    /// The number of elections observed since `top` started.
    pub(crate) elections: u64,
    pub(crate) sort: Sort,
    pub(crate) reversed: bool,
    /// Index of the selected node in `rows`.
    pub(crate) selected: usize,
    pub(crate) show_help: bool,
}

impl TopState {
    /// Applies a new cluster description, recording a sample and any events.
    pub(crate) fn update(&mut self, now: Duration, cluster: ClusterDescription) {
        let selected = self.selected_id();
        if let Some(before) = self.cluster.take() {
            for text in changes(&before, &cluster) {
                self.push_event(now, text);
            }
            if cluster.leader != 0 && cluster.term > before.term {
                self.elections += 1;
            }
        }
        let sample = sample(&cluster);
        match self.samples.back_mut() {
            Some(last) if now < self.sampled_at + SAMPLE_SPAN => *last = sample,
            _ => {
                if self.samples.len() == SAMPLES_MAX {
                    self.samples.pop_front();
                }
                self.samples.push_back(sample);
                self.sampled_at = now;
            }
        }
        self.cluster = Some(cluster);
        self.reselect(selected);
        self.updated_at = now;
        self.error.clear();
    }

    /// Records a connection error. Only the first of consecutive errors adds an event.
    pub(crate) fn record_error(&mut self, now: Duration, reason: String) {
        if self.error.is_empty() {
            let source = self.cluster.as_ref().map(|it| name_of(it, it.node_id));
            let source = source.unwrap_or_else(|| "the cluster".to_owned());
            self.push_event(now, format!("lost connection to {source}: {reason}"));
        }
        self.error = reason;
    }

    pub(crate) fn apply(&mut self, action: Action) {
        let selected = self.selected_id();
        match action {
            Action::Up => self.selected = self.selected.saturating_sub(1),
            Action::Down => self.selected = (self.selected + 1).min(self.last_index()),
            Action::SortNext => self.sort = self.sort.next(1),
            Action::SortPrevious => self.sort = self.sort.next(Sort::ALL.len() - 1),
            Action::Reverse => self.reversed = !self.reversed,
            Action::Help => self.show_help = !self.show_help,
        }
        if !matches!(action, Action::Up | Action::Down) {
            self.reselect(selected);
        }
    }

    fn last_index(&self) -> usize {
        let members = self.cluster.as_ref().map_or(0, |it| it.members.len());
        members.saturating_sub(1)
    }

    fn selected_id(&self) -> Option<u64> {
        self.rows().get(self.selected).map(|row| id(row))
    }

    /// Keeps the same node selected after reordering. If it was removed, keeps the row position.
    fn reselect(&mut self, selected: Option<u64>) {
        let index = self.rows().iter().position(|row| Some(id(row)) == selected);
        self.selected = index.unwrap_or(self.selected).min(self.last_index());
    }

    /// Returns the sorted members. Unless reversed, names ascend and metrics descend.
    pub(crate) fn rows(&self) -> Vec<&MemberStatus> {
        let members = self.cluster.iter().flat_map(|it| &it.members);
        let mut rows: Vec<&MemberStatus> = members.collect();
        rows.sort_by_cached_key(|row| sort_key(self.sort, row));
        if self.reversed {
            rows.reverse();
        }
        rows
    }

    fn push_event(&mut self, at: Duration, text: String) {
        self.events.truncate(EVENTS_MAX - 1);
        self.events.push_front(Event { at, text });
    }
}

fn sort_key(sort: Sort, row: &MemberStatus) -> (Reverse<u64>, (String, u64), u64) {
    let stats = row.stats.clone().unwrap_or_default();
    let p99 = |timing: Option<Timing>| timing.unwrap_or_default().p99_us;
    let metric = match sort {
        Sort::Name => 0,
        Sort::Lag => row.lag,
        Sort::Sync => p99(stats.log_sync),
        Sort::Requests => (stats.requests_per_second * 1e3) as u64,
        Sort::Latency => p99(stats.requests),
        Sort::Memory => stats.resident_bytes,
        Sort::Store => stats.engine_bytes,
    };
    (Reverse(metric), natural_key(&nodes::name(row)), id(row))
}

/// Splits off a name's numeric suffix, so that n10 sorts after n9.
fn natural_key(name: &str) -> (String, u64) {
    let stem = name.trim_end_matches(|ch: char| ch.is_ascii_digit());
    let number = name[stem.len()..].parse().unwrap_or(0);
    (stem.to_owned(), number)
}

fn sample(cluster: &ClusterDescription) -> Sample {
    let stats = cluster.members.iter().filter_map(|row| row.stats.as_ref());
    Sample {
        requests_per_second: stats.clone().map(|it| it.requests_per_second).sum(),
        request_p99_us: stats
            .filter_map(|it: &NodeStats| it.requests)
            .map(|timing| timing.p99_us)
            .max()
            .unwrap_or(0),
    }
}

/// Returns an event message for each change between two descriptions.
fn changes(before: &ClusterDescription, after: &ClusterDescription) -> Vec<String> {
    let mut events = Vec::new();
    if before.node_id != after.node_id {
        events.push(format!("connected to {}", name_of(after, after.node_id)));
    }
    for row in &after.members {
        let name = nodes::name(row);
        let Some(previous) = nodes::find(before, id(row)) else {
            events.push(format!("{name} joined"));
            continue;
        };
        match (previous.reachable, row.reachable) {
            _ if is_in_standby(row) && !is_in_standby(previous) => {
                events.push(format!("{name} entered standby"));
            }
            (true, false) => events.push(format!("{name} is unreachable")),
            (false, false) if is_in_standby(previous) && !is_in_standby(row) => {
                events.push(format!("{name} left standby"));
            }
            (false, true) => events.push(format!("{name} is reachable again")),
            (true, true) if row.uptime_ms < previous.uptime_ms => {
                events.push(format!("{name} restarted"));
            }
            (true, true) | (false, false) => {}
        }
        match (previous.voter, row.voter) {
            (false, true) => events.push(format!("{name} was promoted to voter")),
            (true, false) => events.push(format!("{name} was demoted to learner")),
            (true, true) | (false, false) => {}
        }
    }
    for row in &before.members {
        if nodes::find(after, id(row)).is_none() {
            events.push(format!("{} was removed", nodes::name(row)));
        }
    }
    if (before.leader, before.term) != (after.leader, after.term) {
        let term = after.term;
        events.push(match after.leader {
            0 => format!("no leader in term {term}"),
            leader => format!("{} is leader in term {term}", name_of(after, leader)),
        });
    }
    let [old, new] = [before, after].map(|view| nodes::alarms(view).collect::<BTreeSet<_>>());
    events.extend(new.difference(&old).map(|alarm| format!("alarm {alarm}")));
    events.extend(
        old.difference(&new)
            .map(|alarm| format!("alarm {alarm} cleared")),
    );
    events
}

impl Event {
    pub(crate) fn age(&self, now: Duration) -> String {
        text::duration(now.saturating_sub(self.at).as_millis() as u64)
    }
}
