//! Generates histories for testing the checkers, either valid or with an injected violation.
//!
//! The generator runs concurrent clients against the model. Requests may be rejected, and requests
//! or responses may be lost.
//!
//! Invariants:
//!
//! - The same seed and plan always yield the same history. The RNG is implemented here so that its
//!   output never changes.
//! - A correct store can produce any history that has no injected violation.

/// Defines an enum of injectable violations, each with the kind that the checker must report.
macro_rules! violations {
    ($(#[$type_doc:meta])* $type:ident: $($(#[$doc:meta])* $name:ident, $kind:ident;)*) => {
        $(#[$type_doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$doc])* $name,)*
        }

        impl $type {
            /// All variants.
            pub const ALL: &'static [$type] = &[$($type::$name,)*];

            /// Returns the kind that the checker must report.
            pub fn kind(self) -> $crate::violation::Kind {
                match self { $($type::$name => $crate::violation::Kind::$kind,)* }
            }
        }
    };
}

pub(crate) mod calls;
mod kv_violations;
mod locks;
pub(crate) mod permissions;
mod rng;
mod watch_violations;
mod watches;
mod world;

pub use kv_violations::Planted;
pub use locks::PlantedLock;
pub use permissions::PlantedRight;
pub use rng::SplitMix64;
pub use watch_violations::PlantedWatch;

use crate::history::History;
use crate::permissions::AuthHistory;
use watches::EventLog;
use world::World;

/// Parameters of a generated history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Number of clients, each with one operation in flight.
    pub clients: u64,
    /// Total number of operations.
    pub operations: u64,
    /// Number of distinct keys.
    pub keys: u64,
    /// Percentage of operations with an unknown outcome. Half of them are applied.
    pub unknown_percent: u64,
    /// Percentage of operations that are rejected.
    pub refused_percent: u64,
    /// The kinds of calls to generate.
    pub calls: Calls,
    /// Whether every operation writes a distinct value.
    pub unique_values: bool,
    /// How much of the log to record.
    pub log: Log,
}

/// The kinds of calls in a generated history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calls {
    /// Every kind of call.
    All,
    /// Single-key put, get, delete and compare-and-swap that do not refer to revisions.
    OneKey,
}

/// How much of the log a generated history includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    /// No log.
    None,
    /// Records only.
    Nameless,
    /// Records, and the ID of the operation behind each entry.
    Named,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            clients: 5,
            operations: 200,
            keys: 4,
            unknown_percent: 3,
            refused_percent: 3,
            calls: Calls::All,
            unique_values: true,
            log: Log::Named,
        }
    }
}

/// Generates a valid history.
pub fn good(seed: u64, plan: &Plan) -> History {
    let mut world = World::new(seed, plan);
    world.run(plan.operations);
    world.finish()
}

/// Generates a history with one violation injected halfway through.
pub fn bad(seed: u64, plan: &Plan, violation: Planted) -> History {
    let mut world = World::new(seed, plan);
    world.run(plan.operations / 2);
    violation.inject(&mut world);
    world.run(plan.operations - plan.operations / 2);
    world.finish()
}

/// Generates a valid history with `watches` watches. The plan must include a log.
pub fn good_with_watches(seed: u64, plan: &Plan, watches: u64) -> History {
    let mut history = good(seed, plan);
    watches::add(&mut history, seed, watches);
    history
}

/// Generates a history with one faulty watch, or `None` if the violation cannot be injected into
/// this run. The plan must include a log.
pub fn bad_watch(seed: u64, plan: &Plan, violation: PlantedWatch) -> Option<History> {
    let mut history = good(seed, plan);
    let log = EventLog::new(&history);
    let first_write = history.operations.iter().find_map(|operation| {
        let (revision, reply) = operation.response()?;
        let wrote = crate::witness::wrote(reply);
        wrote.then_some((revision, operation.invoked))
    });
    let watch = violation.inject(watches::watch_all(&log), &log, first_write)?;
    history.watches.push(watch);
    Some(history)
}

/// Generates a valid lock history of about `revisions` revisions.
pub fn good_lock(seed: u64, revisions: u64) -> History {
    locks::good(seed, revisions)
}

/// Like [`good_lock`], with one violation injected at the end.
pub fn bad_lock(seed: u64, revisions: u64, violation: PlantedLock) -> History {
    locks::bad(seed, revisions, violation)
}

/// Generates a valid auth history with `changes` changes to users and roles.
pub fn good_auth(seed: u64, changes: u64) -> AuthHistory {
    permissions::good(seed, changes)
}

/// Like [`good_auth`], with one violation injected at the end.
pub fn bad_auth(seed: u64, changes: u64, violation: PlantedRight) -> AuthHistory {
    let mut history = permissions::good(seed, changes);
    violation.inject(&mut history);
    history
}
