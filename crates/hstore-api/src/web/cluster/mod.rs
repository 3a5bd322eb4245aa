//! The `/cluster` endpoints: status, events and member administration.
//!
//! Each endpoint either calls the same RPC as the command-line tools or reports this node's view.
//!
//! Invariants:
//! - An endpoint requires a quorum only if the underlying operation does.
//! - Mutating endpoints require the root role and reject cross-origin requests.

pub(super) mod caller;
mod doctor;
mod events;
mod forward;
pub(super) mod hub;
mod load;
mod members;
mod routes;
mod schema;
mod snapshot;
mod status;
mod status_json;
#[cfg(test)]
mod tests;

pub(super) use self::routes::TABLE;
