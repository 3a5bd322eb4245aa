//! Membership changes and leadership transfers.

pub(crate) mod leader;
pub(crate) mod op;
mod quorum;
mod transfer;
