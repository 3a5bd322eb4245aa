//! Clients that send atomic changes, for [`hstore_check::change`] to verify.
//!
//! Counters and a JSON document have keys of their own, which range deletes reset. The other
//! functions compete with the key-value clients for their keys. Operands are unique, so a value
//! identifies the change that wrote it.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hstore_check::change::{self as checker, Change, Effect, Function, Outcome, Query};
use hstore_check::history::History;
use hstore_check::violation::Violations;
use hstore_core::change::{self as store, ChangeFailure, Changed};
use hstore_core::error::ErrorCode;
use hstore_core::limits::Limits;
use hstore_core::write_options::WriteOptions;
use hstore_node::{Node, NodeError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::client::{Attempt, Client, Request, Route};
use super::mix::key;
use super::{Clients, REQUEST_TIMEOUT};

const COUNTER_KEY: &str = "counter";
const DOCUMENT_KEY: &str = "document";

/// The keys that only changes write.
pub(super) const KEYS: [&str; 2] = [COUNTER_KEY, DOCUMENT_KEY];

/// The minimum number of acknowledged writes for a valid run, of built-in and of user functions.
const WRITES_MIN: usize = 20;

/// Separates the operands of `min` and `max` by more than any sum of increments.
const OPERAND_STEP: i64 = 1_000_000_000;

const COUNTER: &str = include_str!("../../../../examples/functions/counter.wat");

/// Appends the argument. Leaves a missing key as it is, and traps on a value of over 64 bytes.
const EXTEND: &str = r#"(module
    (import "hstore" "read_value" (func $value (param i32 i32) (result i32)))
    (import "hstore" "read_argument" (func $argument (param i32 i32) (result i32)))
    (import "hstore" "write_result" (func $result (param i32 i32)))
    (memory (export "memory") 1)
    (func (export "change") (local $length i32)
      (local.set $length (call $value (i32.const 0) (i32.const 64)))
      (if (i32.lt_s (local.get $length) (i32.const 0)) (then (return)))
      (if (i32.gt_s (local.get $length) (i32.const 64)) (then (unreachable)))
      (call $result (i32.const 0)
        (i32.add (local.get $length) (call $argument (local.get $length) (i32.const 64))))))"#;

fn counter_model(old: Option<&[u8]>, _argument: &[u8]) -> Effect {
    let digits = old.unwrap_or(b"0");
    if !(1..=18).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return Err("rejected");
    }
    increment(1, None).apply(old)
}

fn extend_model(old: Option<&[u8]>, argument: &[u8]) -> Effect {
    match old {
        None => Ok(None),
        Some(old) if old.len() > 64 => Err("trap"),
        Some(old) => Ok(Some([old, argument].concat().into())),
    }
}

impl Clients {
    /// Adds the user functions through `node`, or replaces them with new versions of themselves.
    pub(crate) async fn add_functions(&self, node: &Node) -> Result<(), NodeError> {
        for (name, text) in [("counter", COUNTER), ("extend", EXTEND)] {
            let module = wat::parse_str(text).expect("the module is well-formed");
            let principal = self.unrestricted_principal();
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            node.add_function(&principal, name, module.into(), deadline)
                .await??;
        }
        Ok(())
    }

    /// Runs a client that sends changes until `stop` is set. One in four sends no request IDs.
    pub(crate) async fn run_changes(self, nth: usize, stop: watch::Receiver<bool>) {
        let mut client = self.client(nth % 4 != 3);
        let world = &self.shared.world;
        let mix = &self.shared.mix;
        let mut rng = StdRng::seed_from_u64(world.random());
        while !*stop.borrow() {
            // The clients wake up together, so that the leader chains their calls.
            let round = mix.pause.as_nanos() as u64 * 2;
            sleep(Duration::from_nanos(
                round - self.recorder().now().0 % round,
            ))
            .await;
            if rng.random_ratio(1, 100)
                && let Some((_host, node)) = self.random_node(&mut rng)
            {
                // The functions behave the same whether or not this succeeds.
                let _result = self.add_functions(&node).await;
            }
            let mut change = self.random_change(&client, &mut rng);
            let timeout = Duration::from_millis(rng.random_range(1_500..8_000));
            let route = Route::any_node(rng.random_range(0..64), timeout);
            change.outcome = match client.retry(&to_request(&change), &route).await {
                (
                    Ok(Ok(Changed {
                        revision,
                        changed: true,
                        result,
                        ..
                    })),
                    _,
                ) => Outcome::Written { revision, result },
                (Ok(Ok(Changed { result, .. })), _) => Outcome::Unchanged { result },
                (Ok(Err(failure)), _) => Outcome::Failed(failure.reason()),
                (Err(_), true) => Outcome::Unknown,
                (Err(_), false) => Outcome::Rejected,
            };
            change.returned = self.recorder().now();
            let Change {
                client,
                function,
                outcome,
                ..
            } = &change;
            world
                .trace
                .record(&format!("{client} {function} {outcome:?}"));
            self.changes().push(change);
        }
    }

    fn random_change(&self, client: &Client, rng: &mut StdRng) -> Change {
        let unique = self.recorder().unique_value();
        let number = unique[1..]
            .parse::<i64>()
            .expect("a number follows the prefix")
            + 2;
        let shared = key(rng.random_range(0..self.shared.mix.keys.max(1)));
        let counter = Bytes::from(COUNTER_KEY);
        let user = |name, argument: String, model| Function::User {
            name,
            argument: argument.into(),
            model,
        };
        let (key, function) = match rng.random_range(0..100) {
            0..15 => (counter, increment(number, None)),
            15..22 => (counter, increment(-number, Some(OPERAND_STEP))),
            22..24 => (counter, increment(i64::MAX - number, None)),
            24..26 => (shared, increment(number, None)),
            26..30 => (counter, Function::Min((number - 300) * OPERAND_STEP)),
            30..34 => (counter, Function::Max((100_000 - number) * OPERAND_STEP)),
            34..44 => (shared, Function::Append(format!("+{unique}").into())),
            44..49 => (shared, Function::SetIfAbsent(unique.into())),
            49..55 => {
                let set = rng.random_range(0..3);
                let removed = rng.random_range(0..3);
                let patch = format!(
                    r#"{{"a{set}":{{"b{removed}":null,"b{}":{number}}}}}"#,
                    (removed + 1) % 3
                );
                (DOCUMENT_KEY.into(), Function::MergePatch(patch.into()))
            }
            55..80 => (counter, user("counter", String::new(), counter_model)),
            _ => (shared, user("extend", format!("&{unique}"), extend_model)),
        };
        Change {
            client: client.id(),
            invoked: self.recorder().now(),
            returned: self.recorder().now(),
            key,
            function,
            query: [Query::NewValue, Query::OldValue, Query::Nothing][rng.random_range(0..3)],
            outcome: Outcome::Unknown,
        }
    }

    /// Checks the recorded changes, and adds their writes to `history`.
    pub(crate) fn check_changes(&self, history: &mut History) -> Violations {
        checker::check(history, &self.changes())
    }

    /// Describes the kinds of changes of which too few were acknowledged for a valid run.
    pub(crate) fn missing_changes(&self) -> Vec<String> {
        let changes = self.changes();
        let written = changes
            .iter()
            .filter(|change| matches!(change.outcome, Outcome::Written { .. }));
        let (user, built_in): (Vec<&Change>, _) =
            written.partition(|change| matches!(change.function, Function::User { .. }));
        [(built_in.len(), "built-in"), (user.len(), "WebAssembly")]
            .into_iter()
            .filter(|(count, _)| *count < WRITES_MIN)
            .map(|(count, kind)| format!("{count} {kind} changes wrote, {WRITES_MIN} are needed"))
            .collect()
    }

    fn changes(&self) -> MutexGuard<'_, Vec<Change>> {
        let changes = &self.shared.changes;
        changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn increment(delta: i64, min: Option<i64>) -> Function {
    Function::Increment {
        delta,
        min,
        max: None,
    }
}

fn to_request(change: &Change) -> store::Change {
    let function = match change.function.clone() {
        Function::Increment { delta, min, max } => store::Function::Increment { delta, min, max },
        Function::Min(operand) => store::Function::Min(operand),
        Function::Max(operand) => store::Function::Max(operand),
        Function::Append(suffix) => store::Function::Append(suffix),
        Function::SetIfAbsent(value) => store::Function::SetIfAbsent(value),
        Function::MergePatch(patch) => store::Function::MergePatch(patch),
        Function::User { name, argument, .. } => store::Function::User {
            name: name.to_owned(),
            argument,
        },
    };
    let query = match change.query {
        Query::NewValue => store::Query::NewValue,
        Query::OldValue => store::Query::OldValue,
        Query::Nothing => store::Query::Nothing,
    };
    store::Change::new(change.key.clone(), function, query)
}

impl Request for store::Change {
    type Reply = Result<Changed, ChangeFailure>;

    fn is_read(&self) -> bool {
        false
    }

    async fn send(
        &self,
        client: &mut Client,
        node: &Node,
        deadline: Instant,
    ) -> Attempt<Self::Reply> {
        let principal = client.principal(node);
        let id = client.request_id(node);
        let options = WriteOptions::default();
        let limits = Limits::default();
        let changed = node.change(&principal, self.clone(), id, options, &limits, deadline);
        match changed.await.and_then(|it| it.map_err(NodeError::from)) {
            // Faults rarely strike between a commit and its response, so some responses are dropped.
            Ok(_lost) if client.rng().random_ratio(1, 30) => {
                Attempt::Failed(ErrorCode::OutcomeUnknown)
            }
            Ok((_header, reply)) => Attempt::Succeeded(reply),
            Err(error) if error.code() == ErrorCode::SessionExpired => {
                Attempt::Rejected(error.code())
            }
            Err(error) => Attempt::Failed(error.code()),
        }
    }
}
