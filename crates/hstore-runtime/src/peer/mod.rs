//! The peer transport: frames over TCP or TLS, with one connection per traffic class.
//!
//! A connection starts with a preface and a hello. The other end responds with an empty frame to
//! accept, or with an error code and reason to reject. Length-prefixed frames then flow in both
//! directions (docs/formats.md). This module does not interpret them.
//!
//! Invariants:
//! - A hello reaches the node only if the connection may speak for the member that it names.
//! - Frames arrive in order, or the connection closes.
//! - When one direction closes, so does the other.
//! - Frames queued before the close are still sent.

mod accept;
mod address_file;
mod prepare;
mod relay;
#[cfg(test)]
mod tests;
mod transport;
mod wire;

pub use accept::{serve, serve_caller};
pub use address_file::restore_addresses;
pub use prepare::prepare_failover;
pub use transport::PeerTransport;
pub use wire::FrameReader;
