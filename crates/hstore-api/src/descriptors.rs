//! Divides the open file limit of the process among its consumers (docs/limits.md).
//!
//! Every kind of connection except the clients' has a fixed fraction. All other descriptors, such
//! as files and connections to peers or a backup target, are measured and get room to grow. Clients
//! get the rest. Until [`budget_descriptors`] is called, only the upper bounds apply.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hstore_doctor::problem::{self, NodeProblem, ProblemCode};
use hstore_runtime::telemetry::metrics::Counter;
use hstore_runtime::telemetry::process::{open_files, open_files_max};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);

/// Each kind of connection logs its limit at most once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How long a limit is reported as a problem after it was logged.
const PROBLEM_DURATION: Duration = Duration::from_mins(1);

/// Clients keep this many connections, so that they can still delete data.
const CLIENTS_MIN: usize = 8;

/// The least number of descriptors that is kept free for storage.
pub(crate) const HEADROOM_MIN: usize = 32;

/// Allows four traffic classes per peer, for more peers than any cluster has.
pub(crate) const PEERS_MAX: usize = 1024;

const SMALL_SHARE_MAX: usize = 128;

pub(crate) static CLIENTS: Share = Share::new("client", usize::MAX);
pub(crate) static PEERS: Share = Share::new("peer", PEERS_MAX);
pub(crate) static METRICS: Share = Share::new("metrics", SMALL_SHARE_MAX);
/// Connections that this node opens for its clients.
pub(crate) static FORWARDED: Share = Share::new("forwarded", SMALL_SHARE_MAX);
pub(crate) static SHARES: [&Share; 4] = [&CLIENTS, &PEERS, &METRICS, &FORWARDED];

/// The connections that the client port accepts beyond its limit.
pub(crate) static SPARE: AtomicUsize = AtomicUsize::new(SMALL_SHARE_MAX);

/// Notified while the clients hold more than their share.
pub(crate) static SHORTAGE: Notify = Notify::const_new();

/// The value of `--max-connections`.
static CONFIGURED: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The descriptors that are left for clients.
static REST: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The open descriptors outside the shares, or 0 if they were never measured.
static OTHERS: AtomicUsize = AtomicUsize::new(0);

/// The descriptors of one kind of connection.
#[derive(Debug)]
pub(crate) struct Share {
    pub(crate) kind: &'static str,
    pub(crate) hits: Counter,
    open: AtomicUsize,
    max: AtomicUsize,
    warned_at: Mutex<Option<Instant>>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Descriptor(&'static Share);

impl Share {
    pub(crate) const fn new(kind: &'static str, max: usize) -> Share {
        Share {
            kind,
            hits: Counter::new(),
            open: AtomicUsize::new(0),
            max: AtomicUsize::new(max),
            warned_at: Mutex::new(None),
        }
    }

    pub(crate) fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    pub(crate) fn max(&self) -> usize {
        self.max.load(Relaxed)
    }

    /// Counts a connection whose limit the caller enforces.
    pub(crate) fn take(&'static self) -> Descriptor {
        self.open.fetch_add(1, Relaxed);
        Descriptor(self)
    }

    /// Counts a connection, unless that exceeds the share by more than `borrowed`.
    pub(crate) fn try_take(&'static self, borrowed: usize) -> Option<Descriptor> {
        let descriptor = self.take();
        if self.open() > self.max() + borrowed {
            self.record_hit();
            return None;
        }
        Some(descriptor)
    }

    /// Records that the limit refused a request or closed a connection.
    pub(crate) fn record_hit(&self) {
        self.hits.add_one();
        let mut warned_at = self
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                total = self.hits.get(),
                "{}",
                problem::sentence(&self.describe())
            );
        }
    }

    fn describe(&self) -> NodeProblem {
        let kind = self.kind;
        let max = self.max();
        let remedy = match kind {
            "client" if max >= CONFIGURED.load(Relaxed) => {
                "raise max-connections (HSTORE_MAX_CONNECTIONS)"
            }
            "client" => "raise the open file limit (LimitNOFILE)",
            _ => "find their source with `ss -tnp`",
        };
        let detail = format!("reached the maximum of {max} {kind} connections");
        NodeProblem {
            remedy: remedy.to_owned(),
            ..problem::new(ProblemCode::ConnectionLimit, detail)
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Limits the connections of this process by its open file limit, and those of clients also by
/// `connections_max`. The returned future never completes: it follows the limit and its use.
pub fn budget_descriptors(connections_max: usize) -> impl Future<Output = ()> + Send {
    CONFIGURED.store(connections_max, Relaxed);
    rebalance();
    if CLIENTS.max() < connections_max {
        tracing::info!(
            limit = limit(),
            connections = CLIENTS.max(),
            "the open file limit allows fewer clients than --max-connections"
        );
    }
    async {
        let mut was_short = false;
        loop {
            sleep(INTERVAL).await;
            rebalance();
            let problem = storage_problem();
            if !std::mem::replace(&mut was_short, problem.is_some())
                && let Some(problem) = problem
            {
                tracing::warn!("{}", problem::sentence(&problem));
            }
        }
    }
}

/// Returns whether [`budget_descriptors`] was called, which means that the process is one node.
pub(crate) fn is_budgeted() -> bool {
    OTHERS.load(Relaxed) > 0
}

fn limit() -> usize {
    open_files_max().map_or(usize::MAX, |limit| limit as usize)
}

fn rebalance() {
    let limit = limit();
    let counted = || SHARES.iter().map(|share| share.open()).sum::<usize>();
    // Connections that open or close during the measurement must not be taken for files.
    let before = counted();
    let open = open_files();
    let after = counted();
    let open = match open {
        Some(open) => open as usize,
        // Before Linux 6.2, the measurement itself needs a descriptor.
        None if OTHERS.load(Relaxed) > 0 => limit,
        None => 0,
    };
    let others = open.saturating_sub(before.max(after));
    OTHERS.store(others, Relaxed);
    let mut reserved = others + (limit / 8).clamp(HEADROOM_MIN, 256);
    for (share, max) in [
        (&PEERS.max, (limit / 16).clamp(40, PEERS_MAX)),
        (&SPARE, (limit / 16).clamp(4, SMALL_SHARE_MAX)),
        (&METRICS.max, (limit / 32).clamp(4, SMALL_SHARE_MAX)),
        (&FORWARDED.max, (limit / 32).clamp(4, SMALL_SHARE_MAX)),
    ] {
        share.store(max, Relaxed);
        reserved += max;
    }
    let rest = limit.saturating_sub(reserved).max(CLIENTS_MIN);
    REST.store(rest, Relaxed);
    CLIENTS
        .max
        .store(rest.min(CONFIGURED.load(Relaxed)), Relaxed);
    if CLIENTS.open() + FORWARDED.open() > rest {
        SHORTAGE.notify_waiters();
    }
}

/// Returns how many clients a member can serve if it opens a connection to etcd for each.
pub(crate) fn forwarding_clients_max() -> usize {
    REST.load(Relaxed) / 2
}

fn storage_problem() -> Option<NodeProblem> {
    let others = OTHERS.load(Relaxed);
    let limit = limit();
    (others > limit / 2).then(|| {
        let detail = format!("storage and peers use {others} of {limit} descriptors");
        NodeProblem {
            remedy: "raise the limit (LimitNOFILE) before the data grows further".to_owned(),
            ..problem::new(ProblemCode::FileLimit, detail)
        }
    })
}

/// Describes the limits that were reached recently.
pub(crate) fn problems() -> impl Iterator<Item = NodeProblem> {
    let reached = SHARES.iter().filter(|share| {
        let warned_at = share
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        is_budgeted() && warned_at.is_some_and(|at| at.elapsed() < PROBLEM_DURATION)
    });
    reached
        .map(|share| share.describe())
        .chain(storage_problem())
}
