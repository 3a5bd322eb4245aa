//! Finds clusters and members, and connects to them. The daemon and the commands both use it.
//!
//! Imports lead only from `target` to `discover`, `connect` and the remaining modules, in that order.

pub(crate) mod admin_credentials;
pub(crate) mod connect;
pub(crate) mod context;
pub(crate) mod discover;
pub(crate) mod plaintext;
pub(crate) mod registry;
pub(crate) mod target;
