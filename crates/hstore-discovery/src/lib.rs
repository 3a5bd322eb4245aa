//! Finds nodes through DNS and the local network, and decides which node founds a cluster.
//!
//! Discovery grants no trust: it yields addresses, and the caller authenticates the nodes there.

pub mod bootstrap;
mod dns;
mod lan;

pub use dns::service_hosts;
pub use dns::{Candidate, ResolveError, resolve};
pub use lan::{AdvertiseError, Advertisement, LanNode, browse};
