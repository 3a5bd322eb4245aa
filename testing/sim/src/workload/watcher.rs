//! A client that runs one to three watches per stream, starting at current, past or future
//! revisions. It reads at varying speeds, requests progress, cancels watches, and resumes on
//! another node after a failure or at random.
//!
//! Deliveries are recorded in the history. After recovery, every watch must catch up in bounded
//! time.

use std::collections::VecDeque;
use std::time::Duration;

use hstore_check::history::{ClientId, Event, WatchId, WatchMessage, WatchSpec};
use hstore_core::auth::Principal;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_node::{CancelReason, Delivery, Node, WatchRefusal, WatchRequest, WatchStream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::learners::Served;
use super::login::Login;
use super::mix::key;
use super::{Clients, auth_admin};
use crate::ledger::{AccessRecord, AuthResult, WatchRecord, applied};

/// The parameters of the watch workload.
#[derive(Clone, Debug)]
pub struct WatchMix {
    /// The number of watchers.
    pub watchers: u32,
    /// The seed of the watchers' RNGs, which are independent of all others.
    pub salt: u64,
    /// The percentage of watches that start at a past revision.
    pub past_percent: u32,
    /// The percentage of watches that start exactly at the compacted revision.
    pub edge_percent: u32,
    /// The percentage of watches that start at a future revision.
    pub future_percent: u32,
    /// The percentage of streams that are read slowly.
    pub slow_percent: u32,
    /// The mean interval between progress requests.
    pub asks_every: Duration,
    /// The maximum lifetime of a watch.
    pub lasts: Duration,
}

impl Default for WatchMix {
    fn default() -> WatchMix {
        WatchMix {
            watchers: 1,
            salt: 0,
            past_percent: 35,
            edge_percent: 5,
            future_percent: 20,
            slow_percent: 25,
            asks_every: Duration::from_secs(1),
            lasts: Duration::from_secs(30),
        }
    }
}

const SLOW_READ_DELAY_MAX: Duration = Duration::from_millis(800);

const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(400);

/// How far in the past and in the future watches begin, in revisions.
const PAST_MAX: i64 = 60;
const FUTURE_MAX: i64 = 25;

/// Time for a watch to reach the final revision after recovery.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

const DRAIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Watcher {
    clients: Clients,
    id: ClientId,
    rng: StdRng,
    /// The final revision that all watches must reach, once it is known.
    finish: watch::Receiver<Option<Revision>>,
    /// Watches on the current stream that await a create response. Responses arrive in request
    /// order.
    pending: VecDeque<usize>,
    /// The events of a response whose last fragment has not arrived.
    fragments: Vec<Event>,
}

struct Watch {
    id: WatchId,
    options: WatchSpec,
    /// Whether the node sends periodic progress notifications.
    progress: bool,
    /// The first undelivered revision, or 0 to start at the current revision.
    next: Revision,
    /// Whether to resume after a response's header revision instead of after its last event.
    uses_header: bool,
    cancel_at: Instant,
    state: State,
    /// `None` for a watch that bypasses permission checks.
    login: Option<Login>,
    /// The principal used on the current stream.
    principal: Principal,
    /// The node's applied index when the watch was requested on the current stream.
    created_at: LogIndex,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Not yet requested, or awaiting the create response.
    Pending,
    Active,
    Closed,
}

impl Watch {
    /// Returns whether no events up to `upto` remain to be delivered.
    fn is_past(&self, upto: Revision) -> bool {
        self.state == State::Closed || self.next > upto
    }
}

impl Watcher {
    pub(super) fn new(
        clients: Clients,
        id: ClientId,
        nth: u32,
        finish: watch::Receiver<Option<Revision>>,
    ) -> Watcher {
        let salt = clients.shared.mix.watching.salt ^ (u64::from(nth) << 32);
        Watcher {
            rng: StdRng::seed_from_u64(salt ^ 0x7761_7463),
            clients,
            id,
            finish,
            pending: VecDeque::new(),
            fragments: Vec::new(),
        }
    }

    /// Watches until the final revision is reached. Returns a violation if that takes too long.
    pub(super) async fn run(mut self) -> Option<String> {
        loop {
            let mut watches = self.random_watches();
            loop {
                if let Some(violation) = self.run_stream(&mut watches).await {
                    return Some(violation);
                }
                if watches.iter().all(|watch| watch.state == State::Closed) {
                    break;
                }
                if self.is_drained(&watches) {
                    return None;
                }
                let pause = self.rng.random_range(Duration::ZERO..RECONNECT_DELAY_MAX);
                sleep(pause).await;
            }
            if self.finish.borrow().is_some() {
                return None;
            }
            let pause = self
                .rng
                .random_range(Duration::ZERO..2 * RECONNECT_DELAY_MAX);
            sleep(pause).await;
        }
    }

    fn is_drained(&self, watches: &[Watch]) -> bool {
        let finish = *self.finish.borrow();
        finish.is_some_and(|upto| watches.iter().all(|watch| watch.is_past(upto)))
    }

    fn random_watches(&mut self) -> Vec<Watch> {
        let count = [1, 1, 1, 2, 3][self.rng.random_range(0..5)];
        (0..count).map(|_nth| self.random_watch()).collect()
    }

    fn random_watch(&mut self) -> Watch {
        let clients = self.clients.clone();
        let mix = &clients.shared.mix;
        let rng = &mut self.rng;
        let keys = match rng.random_range(0..4) {
            0 => KeyRange::One(key(rng.random_range(0..mix.keys.max(1)))),
            1 => KeyRange::From(key(rng.random_range(0..mix.keys.max(1)))),
            _ => KeyRange::all(),
        };
        let options = WatchSpec {
            prev_kv: rng.random_bool(0.6),
            no_put: rng.random_bool(0.08),
            no_delete: rng.random_bool(0.15),
            ..WatchSpec::new(keys)
        };
        let lifetime = rng.random_range(Duration::from_secs(1)..mix.watching.lasts);
        let watch = Watch {
            id: clients.recorder().watch(self.id, options.clone()),
            options,
            progress: rng.random_bool(0.5),
            next: Revision(0),
            uses_header: rng.random_bool(0.5),
            cancel_at: Instant::now() + lifetime,
            state: State::Pending,
            login: (mix.auth_admins > 0 && rng.random_range(0..10) < 7)
                .then(|| Login::new(auth_admin::random_user(rng))),
            principal: Principal::Node,
            created_at: LogIndex(0),
        };
        let next = self.start_revision();
        Watch { next, ..watch }
    }

    /// Picks the start revision of a watch; 0 means the current one.
    fn start_revision(&mut self) -> Revision {
        let clients = self.clients.clone();
        let watching = &clients.shared.mix.watching;
        let now = clients.recorder().stats().newest;
        let roll = self.rng.random_range(0..100);
        let past = watching.past_percent;
        let edge = watching.edge_percent;
        if roll < past {
            Revision((now.0 - self.rng.random_range(0..PAST_MAX)).max(1))
        } else if roll < past + edge {
            clients.recorder().stats().compacted.max(Revision(1))
        } else if roll < past + edge + watching.future_percent {
            Revision(now.0 + self.rng.random_range(2..FUTURE_MAX))
        } else {
            Revision(0)
        }
    }

    /// Runs the open watches on one stream until they finish or the stream ends. Returns a
    /// violation if they do not reach the final revision in time.
    async fn run_stream(&mut self, watches: &mut [Watch]) -> Option<String> {
        let world = self.clients.shared.world.clone();
        let running = world.running_hosts();
        if running.is_empty() {
            sleep(RECONNECT_DELAY_MAX).await;
            return None;
        }
        let host = running[self.rng.random_range(0..running.len())];
        let node = world.node(host)?;
        let generation = world.generation(host);
        let mut stream = self.open(&node, watches)?;
        let is_slow = self.rng.random_range(0..100) < self.clients.shared.mix.watching.slow_percent;
        let mut reads_at = Instant::now();
        let mut acts_at = self.next_tick();
        let mut drain_deadline = None;
        loop {
            let finish = *self.finish.borrow();
            if let Some(upto) = finish {
                let until = *drain_deadline.get_or_insert_with(|| {
                    cancel_future_watches(upto, watches, &stream, &self.clients);
                    stream.request_progress();
                    acts_at = Instant::now() + DRAIN_PROGRESS_INTERVAL;
                    Instant::now() + DRAIN_TIMEOUT
                });
                if self.is_drained(watches) {
                    self.record_survivors(watches, &node);
                    return None;
                }
                if Instant::now() > until {
                    return Some(lag_violation(watches, upto));
                }
            }
            if watches.iter().all(|watch| watch.state == State::Closed) {
                return None;
            }
            let next = async {
                sleep_until(reads_at).await;
                // A paused process sends nothing.
                world.wait_unpaused(host).await;
                stream.next().await
            };
            tokio::select! {
                // Check for process exit first, because undelivered responses are lost with it.
                biased;
                () = world.wait_exit(host, generation) => return None,
                () = sleep_until(acts_at) => {
                    if finish.is_some() {
                        stream.request_progress();
                        acts_at = Instant::now() + DRAIN_PROGRESS_INTERVAL;
                    } else if self.tick(watches, &stream) {
                        acts_at = self.next_tick();
                    } else {
                        return None;
                    }
                }
                delivery = next => match delivery {
                    Ok(delivery) => {
                        self.on_delivery(delivery, watches, &node);
                        if is_slow && finish.is_none() {
                            reads_at = Instant::now()
                                + self.rng.random_range(Duration::ZERO..SLOW_READ_DELAY_MAX);
                        }
                    }
                    Err(_ended) => return None,
                },
            }
        }
    }

    /// Opens a stream and requests all watches that are not closed.
    fn open(&mut self, node: &Node, watches: &mut [Watch]) -> Option<WatchStream> {
        let stream = node.watch().ok()?;
        self.pending.clear();
        self.fragments.clear();
        for (nth, watch) in (1..).zip(watches) {
            if watch.state == State::Closed {
                continue;
            }
            self.pending.push_back(nth as usize - 1);
            watch.state = State::Pending;
            if let Some(login) = &mut watch.login {
                watch.principal = login.principal(node);
                watch.created_at = applied(node);
            }
            self.clients.recorder().open_stream(watch.id, watch.next);
            stream.create(WatchRequest {
                principal: watch.principal.clone(),
                keys: watch.options.keys.clone(),
                start: watch.next,
                id: nth,
                previous: watch.options.prev_kv,
                no_put: watch.options.no_put,
                no_delete: watch.options.no_delete,
                progress: watch.progress,
                fragment: false,
            });
        }
        Some(stream)
    }

    fn next_tick(&mut self) -> Instant {
        let mean = self.clients.shared.mix.watching.asks_every;
        Instant::now() + self.rng.random_range(Duration::ZERO..2 * mean)
    }

    /// Cancels expired watches and requests progress. Returns whether to keep the stream.
    fn tick(&mut self, watches: &mut [Watch], stream: &WatchStream) -> bool {
        let now = Instant::now();
        for (nth, watch) in (1..).zip(watches) {
            if watch.state == State::Active && watch.cancel_at < now {
                self.clients.recorder().cancel_stream(watch.id);
                stream.cancel(nth);
            }
        }
        stream.request_progress();
        self.rng.random_range(0..100) >= 4
    }

    fn on_delivery(&mut self, delivery: Delivery, watches: &mut [Watch], node: &Node) {
        let at = self.clients.recorder().now();
        let trace = self.clients.shared.world.trace.clone();
        let client = self.id;
        let log = |message: String| trace.record(&format!("{client} {message}"));
        match delivery {
            Delivery::Created { id, revision } => {
                self.pending.pop_front();
                let Some(watch) = find_watch(watches, id) else {
                    return;
                };
                log(format!("watch {} created at {revision}", watch.id));
                watch.state = State::Active;
                if watch.next == Revision(0) {
                    watch.next = revision.next();
                }
                // Permissions are checked when the watch is requested.
                self.record_access(watch, watch.created_at, watch.created_at, Ok(()));
                self.record_response(watch, WatchMessage::Created { at, revision });
            }
            Delivery::Events {
                id,
                revision,
                events,
                previous,
                ..
            } => {
                let Some(watch) = find_watch(watches, id) else {
                    return;
                };
                self.fragments.extend(events.iter().map(|event| Event {
                    record: event.record.clone(),
                    previous: event.previous().filter(|_| previous).cloned(),
                }));
                // A node that is short of memory sends fragments unasked. Clients join them.
                if events.last().is_some_and(|event| event.is_continued()) {
                    return;
                }
                let delivered = std::mem::take(&mut self.fragments);
                log(format!(
                    "watch {} received {} up to {revision}",
                    watch.id,
                    delivered.len()
                ));
                let newest = delivered.last().map(|event| event.record.meta.mod_revision);
                let newest = newest.filter(|_| !watch.uses_header).unwrap_or(revision);
                watch.next = watch.next.max(newest.next());
                self.record_events(watch, &delivered, node);
                self.clients.on_served(node, Served::WatchResponse);
                let response = WatchMessage::Events {
                    at,
                    revision,
                    events: delivered,
                    more: false,
                };
                self.record_response(watch, response);
            }
            Delivery::Progress { id, revision } => {
                for (nth, watch) in (1..).zip(watches) {
                    if watch.state == State::Active && id.is_none_or(|id| id == nth) {
                        watch.next = watch.next.max(revision.next());
                        self.record_response(watch, WatchMessage::Progress { at, revision });
                    }
                }
                log(format!("at {revision}"));
            }
            Delivery::Canceled {
                id,
                reason,
                revision,
            } => {
                let Some(watch) = find_watch(watches, id) else {
                    return;
                };
                log(format!("watch {} canceled: {reason:?}", watch.id));
                watch.state = State::Closed;
                let mut compacted = Revision(0);
                let mut denied = false;
                match reason {
                    CancelReason::Compacted { compacted: oldest } => compacted = oldest,
                    CancelReason::Denied(refusal) => {
                        denied = true;
                        let result = Err(refusal.code());
                        self.record_access(watch, watch.created_at, applied(node), result);
                    }
                    CancelReason::Requested => {}
                }
                let response = WatchMessage::Canceled {
                    at,
                    revision,
                    compacted,
                    denied,
                };
                self.record_response(watch, response);
            }
            Delivery::Refused { refusal, .. } => self.on_rejection(&refusal, watches),
        }
    }

    fn on_rejection(&mut self, refusal: &WatchRefusal, watches: &mut [Watch]) {
        let watch = self
            .pending
            .pop_front()
            .and_then(|nth| watches.get_mut(nth));
        match (refusal, watch) {
            (WatchRefusal::Denied(denied), Some(watch)) if watch.login.is_some() => {
                watch.state = State::Closed;
                let result = Err(denied.code());
                self.record_access(watch, watch.created_at, watch.created_at, result);
            }
            _ => {
                let message = format!("watch_creation: unexpected rejection: {refusal}");
                self.clients.recorder().report(message);
            }
        }
    }

    /// Records a watch's authorization result in the ledger.
    fn record_access(&self, watch: &Watch, from: LogIndex, upto: LogIndex, result: AuthResult) {
        if let (Some(ledger), Some(_)) = (self.clients.ledger(), &watch.login) {
            ledger.records().accesses.push(AccessRecord {
                what: "a watch",
                principal: watch.principal.clone(),
                keys: watch.options.keys.clone(),
                from,
                upto,
                result,
            });
        }
    }

    /// Records the watches still active at the end, which must still have read permission.
    fn record_survivors(&self, watches: &[Watch], node: &Node) {
        let active = watches.iter().filter(|watch| watch.state == State::Active);
        let now = applied(node);
        active.for_each(|watch| self.record_access(watch, now, now, Ok(())));
    }

    fn record_events(&self, watch: &Watch, delivered: &[Event], node: &Node) {
        if let (Some(ledger), Some(_)) = (self.clients.ledger(), &watch.login) {
            let written = delivered
                .iter()
                .filter(|event| !event.record.meta.is_tombstone());
            let values = written.map(|event| event.record.value.clone());
            ledger.records().deliveries.push(WatchRecord {
                principal: watch.principal.clone(),
                keys: watch.options.keys.clone(),
                made: watch.created_at,
                upto: applied(node),
                values: values.collect(),
            });
        }
    }

    fn record_response(&self, watch: &Watch, response: WatchMessage) {
        self.clients.recorder().watch_message(watch.id, response);
    }
}

fn find_watch(watches: &mut [Watch], id: i64) -> Option<&mut Watch> {
    let nth = usize::try_from(id.checked_sub(1)?).ok()?;
    watches.get_mut(nth)
}

/// Cancels watches that start beyond the final revision, because they would block progress
/// notifications for the whole stream.
fn cancel_future_watches(
    upto: Revision,
    watches: &[Watch],
    stream: &WatchStream,
    clients: &Clients,
) {
    for (nth, watch) in (1..).zip(watches) {
        if watch.state != State::Closed && watch.next > upto.next() {
            clients.recorder().cancel_stream(watch.id);
            stream.cancel(nth);
        }
    }
}

fn lag_violation(watches: &[Watch], upto: Revision) -> String {
    let watches = watches.iter().filter(|watch| !watch.is_past(upto));
    let lagging: Vec<String> = watches
        .map(|watch| format!("{} is at {}", watch.id, watch.next))
        .collect();
    format!(
        "watch_liveness: {} s after recovery at revision {upto}, watch {}",
        DRAIN_TIMEOUT.as_secs(),
        lagging.join(", watch ")
    )
}
