//! The write path. Proposals wait in a bounded queue and are batched into log entries. Each
//! completes with its outcome, or with an error that states whether it may have been applied.
//!
//! A lone proposal is submitted immediately. Proposals that arrive while an entry is in flight
//! share the next one. A follower forwards proposals to the leader over a single stream.
//! The leader evaluates calls to user functions, and appends their results instead.

mod acknowledge;
mod batch;
mod calls;
mod fair_queue;
mod forward;
mod forward_server;
mod internal;
mod outbox;
mod pending;
mod pipeline;
mod proposer;
mod queue;
mod share;
mod throttle;

pub(crate) mod wire;

pub(crate) use forward_server::serve_forwards;
pub(crate) use internal::{InternalProposer, require_cluster_version};
pub(crate) use proposer::Proposer;
pub(crate) use queue::{Queue, QueueLimits};
pub(crate) use share::Share;
