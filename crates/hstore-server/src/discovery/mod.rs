//! Finds nodes through DNS and the local network, and decides which node founds a cluster.
//!
//! Discovery grants no trust: it yields addresses, and the caller authenticates the nodes there.

pub(crate) mod bootstrap;
mod dns;
mod lan;
#[cfg(test)]
mod tests;

pub(crate) use dns::{Candidate, ResolveError, resolve, service_hosts};
pub(crate) use lan::{Advertisement, LanNode, browse};
