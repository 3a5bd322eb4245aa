//! A key-value client that retries across nodes, as the client library does. A retried write keeps
//! its request ID or idempotency key.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_check::history::{Call, ClientId, Consistency};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Proposal, RequestId};
use hstore_core::error::ErrorCode;
use hstore_core::id::{LogIndex, Revision};
use hstore_core::key::KeyRange;
use hstore_core::outcome::{Refusal, Reply};
use hstore_core::range::RangeResult;
use hstore_core::write_options::{IdempotencyKey, WriteOptions};
use hstore_node::{Header, Node, NodeError};
use hstore_workload::kv::KvClient;
use hstore_workload::{Response, Worker};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout_at};

use super::learners::Served;
use super::login::Login;
use super::mix::LastSeen;
use super::{Clients, REQUEST_TIMEOUT};
use crate::ledger::{AccessRecord, applied};

/// The minimum timeout of an attempt that may be retried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// How long the client waits beyond the node's deadline.
const MARGIN: Duration = Duration::from_millis(100);

const BACKOFF_MAX: Duration = Duration::from_millis(300);

/// The endpoint selection and deadline of a request.
pub(super) struct Route {
    /// The endpoint to try first.
    first: usize,
    /// Whether failover is disabled.
    pinned: bool,
    deadline: Instant,
}

impl Route {
    pub(super) fn any_node(first: usize, timeout: Duration) -> Route {
        Route {
            first,
            pinned: false,
            deadline: Instant::now() + timeout,
        }
    }

    pub(super) fn pinned(host: usize, timeout: Duration) -> Route {
        Route {
            first: host,
            pinned: true,
            deadline: Instant::now() + timeout,
        }
    }
}

/// A request that a [`Client`] can retry.
pub(super) trait Request {
    type Reply;

    fn is_read(&self) -> bool;

    /// Makes one attempt.
    async fn send(
        &self,
        client: &mut Client,
        node: &Node,
        deadline: Instant,
    ) -> Attempt<Self::Reply>;
}

impl Request for Call {
    type Reply = (Revision, Reply);

    fn is_read(&self) -> bool {
        matches!(self, Call::Range { .. })
    }

    async fn send(
        &self,
        client: &mut Client,
        node: &Node,
        deadline: Instant,
    ) -> Attempt<Self::Reply> {
        client.send(node, self, deadline).await
    }
}

/// The result of one attempt.
pub(super) enum Attempt<T> {
    Succeeded(T),
    /// The state machine rejected the request, which is final.
    Rejected(ErrorCode),
    /// The node returned an error or did not respond.
    Failed(ErrorCode),
    /// No node was running, so nothing was sent.
    NotSent,
}

pub(super) struct Client {
    clients: Clients,
    id: ClientId,
    /// Whether writes carry request IDs, which makes them safe to retry.
    idempotent: bool,
    /// Whether key-value writes send their request ID as an idempotency key instead.
    uses_keys: bool,
    session: Option<RequestId>,
    /// The last successful write, if writes are repeated.
    answered: Option<(Call, RequestId)>,
    rng: StdRng,
    last_seen: LastSeen,
    /// `None` for a client that bypasses permission checks.
    login: Option<Login>,
    successes: u32,
}

impl Client {
    pub(super) fn new(clients: Clients, id: ClientId, idempotent: bool, seed: u64) -> Client {
        Client {
            clients,
            id,
            idempotent,
            uses_keys: false,
            session: None,
            answered: None,
            rng: StdRng::seed_from_u64(seed),
            last_seen: LastSeen::default(),
            login: None,
            successes: 0,
        }
    }

    /// Makes the client act as a user. Enables request IDs so that its writes can be found in the
    /// log.
    pub(super) fn set_login(&mut self, login: Login) {
        self.login = Some(login);
        self.idempotent = true;
    }

    pub(super) fn id(&self) -> ClientId {
        self.id
    }

    pub(super) fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    pub(super) fn successes(&self) -> u32 {
        self.successes
    }

    pub(super) fn set_idempotent(&mut self, idempotent: bool) {
        self.idempotent = idempotent;
    }

    pub(super) fn last_seen(&self) -> LastSeen {
        self.last_seen
    }

    /// Executes a request and records it in the history. Returns whether it succeeded or failed
    /// with `Overloaded`, `Compacted` or `NoSpace`.
    pub(super) async fn call(&mut self, call: Call, route: Route) -> bool {
        use ErrorCode::{Compacted, NoSpace, Overloaded};
        matches!(
            self.request(call, route).await,
            Ok(_) | Err(Overloaded | Compacted | NoSpace)
        )
    }

    /// Executes a request and records it. An error is that of the last attempt.
    async fn request(&mut self, call: Call, route: Route) -> Response {
        let clients = self.clients.clone();
        let id = clients.recorder().invoke(self.id, self.as_recorded(&call));
        let (mut result, may_be_applied) = self.retry(&call, &route).await;
        let may_be_recalled = self.uses_keys && may_be_applied;
        if may_be_recalled && matches!(&result, Ok((_, reply)) if lacks_its_record(reply)) {
            // The history has no partial replies, so this counts as a result that was not kept.
            result = Err(ErrorCode::AnswerUntold);
        }
        let mut recorded = result.clone();
        let outcome = match &result {
            Ok((revision, reply)) => {
                self.remember(*revision, reply);
                self.successes += 1;
                format!("at {revision}: {}", summary(reply))
            }
            Err(code) => {
                if may_be_applied && !call.is_read() {
                    recorded = Err(ErrorCode::OutcomeUnknown);
                }
                self.on_rejection(*code, &call);
                format!("{code}, may be applied: {may_be_applied}")
            }
        };
        let trace = &clients.shared.world.trace;
        trace.record(&format!("{} {id} {outcome}", self.id));
        clients.recorder().complete(id, &call, recorded);
        let repeats = self.idempotent && clients.shared.repeats_writes.load(Ordering::Relaxed);
        if repeats && result.is_ok() && !call.is_read() {
            Box::pin(self.repeat_previous_write(call, &route)).await;
        }
        result
    }

    /// Sends the write before `call` again. The history omits it, since it must have no effect.
    async fn repeat_previous_write(&mut self, call: Call, route: &Route) {
        let Some(next) = self.session else { return };
        let sequence = next.sequence - 1;
        let used = RequestId {
            sequence,
            acknowledged_below: sequence,
            ..next
        };
        if let Some((previous, id)) = self.answered.replace((call, used)) {
            self.session = Some(id);
            self.attempt(&previous, route, 0).await;
            self.session = Some(next);
        }
    }

    /// Sends a request until it gets a final response or cannot be retried. Also returns whether a
    /// failed attempt may have been applied.
    pub(super) async fn retry<R: Request>(
        &mut self,
        request: &R,
        route: &Route,
    ) -> (Result<R::Reply, ErrorCode>, bool) {
        let mut may_be_applied = false;
        let mut last_error = ErrorCode::NoQuorum;
        let mut attempts = 0;
        let result = loop {
            let attempt = self.attempt(request, route, attempts).await;
            attempts += 1;
            match attempt {
                Attempt::Succeeded(reply) => break Ok(reply),
                Attempt::Rejected(ErrorCode::SessionExpired) if !may_be_applied => {
                    self.session = None;
                    last_error = ErrorCode::SessionExpired;
                }
                Attempt::Rejected(code) => {
                    may_be_applied |= !code.definitely_not_applied();
                    last_error = code;
                    break Err(last_error);
                }
                Attempt::Failed(code) => {
                    may_be_applied |= !code.definitely_not_applied();
                    last_error = code;
                }
                Attempt::NotSent => {}
            }
            let can_retry = request.is_read() || self.idempotent || !may_be_applied;
            let expired = Instant::now() + MARGIN >= route.deadline;
            if expired || !can_retry {
                break Err(last_error);
            }
            let pause = self.rng.random_range(Duration::from_millis(5)..BACKOFF_MAX);
            sleep(pause).await;
        };
        if let Some(session) = &mut self.session {
            // This sequence number is never retried again.
            session.sequence += 1;
            session.acknowledged_below = session.sequence;
        }
        (result, may_be_applied)
    }

    fn on_rejection(&mut self, code: ErrorCode, call: &Call) {
        if code == ErrorCode::NoSpace && matches!(call, Call::Delete(_)) {
            let violation = "quota_enforcement: a deletion was rejected for lack of space";
            self.clients.recorder().report(violation.to_owned());
        }
        if let Some(login) = &mut self.login {
            login.on_rejection(code, &mut self.rng);
        }
    }

    /// Returns the request as it appears in the history. The negative control mislabels reads here.
    fn as_recorded(&self, call: &Call) -> Call {
        match call {
            Call::Range { range, .. } if self.clients.shared.mix.lie => Call::Range {
                range: range.clone(),
                consistency: Consistency::Linearizable,
            },
            _ => call.clone(),
        }
    }

    fn remember(&mut self, revision: Revision, reply: &Reply) {
        self.last_seen.revision = self.last_seen.revision.max(revision);
        if let Reply::Range(result) = reply {
            let record = result.records.first();
            self.last_seen.mod_revision = record.map_or(0, |record| record.meta.mod_revision.0);
        }
    }

    async fn attempt<R: Request>(
        &mut self,
        request: &R,
        route: &Route,
        attempts: usize,
    ) -> Attempt<R::Reply> {
        let clients = self.clients.clone();
        let world = &clients.shared.world;
        let running = world.running_hosts();
        let endpoints: Vec<usize> = match clients.shared.mix.doors {
            Some(endpoints) => running.into_iter().take(endpoints).collect(),
            None => running,
        };
        let host = if route.pinned {
            route.first
        } else if endpoints.is_empty() {
            return Attempt::NotSent;
        } else {
            endpoints[(route.first + attempts) % endpoints.len()]
        };
        let Some(node) = world.node(host) else {
            return Attempt::NotSent;
        };
        let now = Instant::now();
        let left = route.deadline.saturating_duration_since(now);
        let budget = if route.pinned {
            left
        } else {
            (left / 2).max(ATTEMPT_TIMEOUT_MIN).min(left)
        };
        let generation = world.generation(host);
        let exchange = async {
            world.wait_unpaused(host).await;
            let response = request.send(self, &node, now + budget).await;
            world.wait_unpaused(host).await;
            response
        };
        match timeout_at(now + budget + MARGIN, exchange).await {
            // The process ended in the meantime, so its response is lost.
            Ok(_lost) if world.generation(host) != generation => {
                Attempt::Failed(ErrorCode::OutcomeUnknown)
            }
            Ok(response) => response,
            Err(_elapsed) => Attempt::Failed(ErrorCode::OutcomeUnknown),
        }
    }

    async fn send(
        &mut self,
        node: &Node,
        call: &Call,
        deadline: Instant,
    ) -> Attempt<(Revision, Reply)> {
        let command = match call.clone() {
            Call::Range { range, consistency } => {
                let consistency = match consistency {
                    Consistency::Linearizable => hstore_node::Consistency::Linearizable,
                    Consistency::Serializable => hstore_node::Consistency::Serializable,
                };
                let principal = match &mut self.login {
                    Some(login) => login.principal(node),
                    None => Principal::Node,
                };
                let keys = range.keys.clone();
                let from = self.clients.min_read_index(node, consistency);
                let read = node.range(&principal, range, consistency, deadline).await;
                if let (Some(from), true) = (from, self.login.is_some()) {
                    self.record_read(principal, keys, from, node, &read);
                }
                return match read {
                    Ok((header, Ok(result))) => {
                        if consistency == hstore_node::Consistency::Linearizable {
                            self.clients.on_served(node, Served::LinearizableRead);
                        }
                        Attempt::Succeeded((header.revision, Reply::Range(result)))
                    }
                    Ok((_header, Err(refusal))) => Attempt::Rejected(refusal.code()),
                    Err(error) => Attempt::Failed(error.code()),
                };
            }
            Call::Compact(compact) => Command::Compact(compact),
            Call::Delete(delete) => Command::Delete(delete),
            Call::Put(put) => Command::Put(put),
            Call::Txn(txn) => Command::Txn(txn),
        };
        let (request, command) = self.identify_write(node, command);
        let principal = self.principal(node);
        let ledger = self.clients.ledger().cloned();
        let record = ledger.zip(request).map(|(ledger, request)| {
            let index = ledger.begin_proposal(request, principal.clone());
            (ledger, index)
        });
        let proposal = Proposal::new(principal, command).with_request(request);
        let proposed = node.submit(proposal, deadline).await;
        if let (Some((ledger, index)), Ok((_header, outcome))) = (record, &proposed) {
            let status = outcome.result.as_ref().map(drop);
            ledger.finish_proposal(index, status.map_err(Refusal::code));
        }
        match proposed {
            Ok((_header, outcome)) => match outcome.result {
                Ok(reply) => {
                    self.clients.on_served(node, Served::Write);
                    Attempt::Succeeded((outcome.revision, reply))
                }
                Err(refusal) => Attempt::Rejected(refusal.code()),
            },
            Err(error) => Attempt::Failed(error.code()),
        }
    }

    /// Gives a write its request ID, or an idempotency key that is derived from it.
    fn identify_write(&mut self, node: &Node, command: Command) -> (Option<RequestId>, Command) {
        if self.session.is_none() && self.answered.is_none() {
            // The ledger finds writes by their request IDs.
            self.uses_keys = self.id.0.is_multiple_of(2) && self.clients.ledger().is_none();
        }
        match self.request_id(node) {
            Some(id) if self.uses_keys && !matches!(command, Command::Compact(_)) => {
                let key = format!("{}-{}", id.client, id.sequence);
                let key = IdempotencyKey::new(key.as_bytes(), &[]);
                (
                    None,
                    command.with_options(WriteOptions::new(Some(key), None)),
                )
            }
            request => (request, command),
        }
    }

    /// Records a read's authorization result and the index range in which it was decided.
    fn record_read(
        &self,
        principal: Principal,
        keys: KeyRange,
        from: LogIndex,
        node: &Node,
        read: &Result<(Header, Result<RangeResult, Refusal>), NodeError>,
    ) {
        let (Some(ledger), Ok((_header, result))) = (self.clients.ledger(), read) else {
            return;
        };
        let status = match result.as_ref().map_err(Refusal::code) {
            // These errors occur only after authorization succeeded.
            Err(ErrorCode::Compacted | ErrorCode::FutureRevision) => Ok(()),
            other => other.map(drop),
        };
        ledger.records().accesses.push(AccessRecord {
            what: "a read",
            principal,
            keys,
            from,
            upto: applied(node),
            result: status,
        });
    }

    /// Returns the principal of a write.
    pub(super) fn principal(&mut self, node: &Node) -> Principal {
        match &mut self.login {
            Some(login) => login.principal(node),
            None => self.clients.unrestricted_principal(),
        }
    }

    /// Returns the ID of the current write, starting a session if needed.
    pub(super) fn request_id(&mut self, node: &Node) -> Option<RequestId> {
        if !self.idempotent {
            return None;
        }
        Some(
            *self
                .session
                .get_or_insert_with(|| new_session(node, &mut self.rng)),
        )
    }
}

impl KvClient for Client {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        let route = Route::any_node(worker.rng.random_range(0..64), REQUEST_TIMEOUT);
        self.request(call, route).await
    }
}

/// Returns the ID of the first request in a new session.
pub(super) fn new_session(node: &Node, rng: &mut StdRng) -> RequestId {
    RequestId {
        client: rng.random(),
        sequence: 1,
        acknowledged_below: 1,
        start_index: node.status().applied.map_or(LogIndex(0), |id| id.index),
    }
}

/// Returns whether `reply` is a failed condition whose record was reduced to its revision. An
/// idempotency key keeps no more of a large outcome (ADR 0030), and the REST API reads no more.
fn lacks_its_record(reply: &Reply) -> bool {
    let Reply::Txn {
        succeeded: false,
        replies,
    } = reply
    else {
        return false;
    };
    let [Reply::Range(lookup)] = &replies[..] else {
        return false;
    };
    matches!(&lookup.records[..], [record] if record.key.is_empty())
}

/// Summarizes a reply for the trace.
fn summary(reply: &Reply) -> String {
    match reply {
        Reply::Compact => "compacted".to_owned(),
        Reply::Delete { deleted, .. } => format!("deleted {deleted}"),
        Reply::Put { .. } => "put".to_owned(),
        Reply::Range(result) => {
            let records = result.records.iter();
            let newest = records.map(|record| record.meta.mod_revision.0).max();
            format!("{} keys, newest {}", result.count, newest.unwrap_or(0))
        }
        Reply::Txn { succeeded, .. } => format!("txn {succeeded}"),
        other => format!("{other:?}"),
    }
}
