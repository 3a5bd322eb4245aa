//! Lease renewals that are confirmed by a quorum and logged later (ADR 0008).
//!
//! `rounds` batches the renewals of local clients, `leader` confirms a batch, and `unlogged` keeps
//! its renewals until they are logged. A renewal that any step declines goes through the log.

mod leader;
mod rounds;
mod unlogged;
mod wire;

pub(crate) use leader::Renewer;
pub(crate) use rounds::{RenewalQueue, RenewalRounds, pipeline};
pub(crate) use unlogged::Backlog;
