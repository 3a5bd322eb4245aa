//! Checks recorded histories against the store's consistency guarantees.
//!
//! A history contains timestamped client requests and responses (testing/check/history-format.md). The
//! checkers are:
//!
//! - [`witness`] trusts the revisions in responses and replays all writes in revision order.
//! - [`search`] uses only timestamps and values, and searches for a linearization.
//! - [`watch`] compares the events delivered to watchers with the log.
//! - [`lock`] compares lock grants with the log.
//! - [`change`] compares atomic changes with a model. Its input is not part of history files.
//! - [`permissions`] checks access control. Its input is not part of history files either.
//!
//! This crate does not depend on a store, node, clock or network. Only the binary opens files.
//!
//! Invariants:
//!
//! - A history that a correct store can produce is never rejected.
//! - Anything that cannot be checked is counted, never silently skipped.
//! - The same history always yields the same report.
//! - No history makes a checker panic.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

pub mod brute;
pub mod change;
pub mod checker;
pub mod generate;
pub mod history;
pub mod lock;
pub mod model;
pub mod permissions;
pub mod recorder;
pub mod search;
pub mod violation;
pub mod watch;
pub mod witness;

mod display;
