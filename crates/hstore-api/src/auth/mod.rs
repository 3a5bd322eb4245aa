//! Authentication and authorization of gRPC and HTTP requests.
//!
//! `identity` determines the caller, `access` lists the level that each method requires, and
//! `authorize` checks one against the other. Permissions on keys are checked later, against the
//! state that the request sees: see `machine/authorize.rs` in `hstore-core`.

pub(crate) mod authorize;
pub(crate) mod identity;
pub(crate) mod idle;
pub(crate) mod jwt;
pub(crate) mod login;
pub(crate) mod password;
pub(crate) mod throttle;
pub(crate) mod token;
