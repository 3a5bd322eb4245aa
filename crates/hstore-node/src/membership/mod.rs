//! Membership changes, departures and leadership transfers.

pub(crate) mod departure;
mod examination;
pub(crate) mod leader;
pub(crate) mod op;
pub(crate) mod priority;
pub(crate) mod prober;
mod quorum;
mod readiness;
pub(crate) mod router;
pub(crate) mod successor;
pub(crate) mod transfer;
