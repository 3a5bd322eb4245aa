//! `/plans` and `/export`: runs the CLI's changes to many keys on behalf of an HTTP client (ADR 0045).
//!
//! Invariants:
//! - Every read and write is an ordinary RPC of the caller, with its permissions, limits and audit.
//! - A confirmed plan outlasts its connection and its login, but not a revocation.
//! - A plan exists only on this node, reads only uploaded data, and is visible only to its user.

mod client;
mod export;
mod handlers;
mod registry;
mod request;
mod routes;
mod status;
mod upload;

pub(super) use self::registry::Plans;
pub(super) use self::routes::TABLE;
