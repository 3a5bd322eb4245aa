//! Finds nodes and opens connections to them: addresses, dialers, TLS configuration and the
//! registry of local nodes. This crate sends no RPCs.
//!
//! Applications use `hstore-client`, which re-exports the types that they need.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

pub mod address;
pub mod clock;
pub mod dial;
pub mod dns;
pub mod error;
pub mod local;
pub mod pem;
pub mod plaintext;
pub mod platform;
mod preface;
pub mod race;
pub mod tcp;
pub mod tls;
pub mod x509;
