//! Watches: ordered streams of the changes to a key range, starting at a revision.
//!
//! All events come from the store's history. A watcher is in one of three states:
//! - *Live*: up to date. The tail task reads each new chunk of history once and fans it out to all
//!   live watchers.
//! - *Behind*: the catch-up task reads older history for it, batched with watchers at nearby
//!   revisions, until it reaches the tail.
//! - *Blocked*: its queue is full. It catches up once the client has read more.
//!
//! Both tasks read the same history and track progress by revision, so no event is lost or
//! duplicated when a watcher changes state. This module is independent of any wire format.
//!
//! Invariants:
//! - Apply never waits for watches; the tail follows the store.
//! - Between fan-outs, a live watcher has received every event below the tail's cursor. One that is
//!   behind has received every event below its own revision.
//! - All events of a revision are in one delivery, unless they or their previous values are
//!   large, and the watch allows fragments or the node's budget runs low.
//! - Queued events are bounded per watcher, stream and node. A slow watcher only costs a later read
//!   of its history.
//! - A progress notification is queued after every event it covers.
//! - A watcher receives nothing written after its principal lost read permission.

mod catch_up;
mod history;
mod hub;
mod index;
mod interval_tree;
mod large;
mod limits;
mod outbox;
mod prev_kv;
mod state;
mod stream;
mod sweep;
mod tail;

#[cfg(test)]
mod tests;
mod types;

pub(crate) use catch_up::catch_up;
pub(crate) use history::HistorySource;
pub(crate) use hub::Hub;
pub(crate) use limits::WatchLimits;
pub use stream::WatchStream;
pub(crate) use tail::run_tail;
pub use types::{CancelReason, Delivery, Event, WatchId, WatchRefusal, WatchRequest};
