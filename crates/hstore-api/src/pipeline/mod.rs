//! The stages between a listener and a service, which every dispatcher shares.
//!
//! 1. `admit` decides whether the connection may call the method, and charges the request's memory.
//! 2. `identify` finds the caller from its certificate or token.
//! 3. `authorize` checks the caller's access level.
//! 4. `meter` measures the call, and applies the limits of its user.
//! 5. `audit` records the result.
//!
//! Each takes its rules from the method's row in `methods`. A service learns about its caller from
//! `call`, and changes keys through `write`.

pub(crate) mod admit;
pub(crate) mod audit;
pub(crate) mod authorize;
pub(crate) mod call;
pub(crate) mod idempotency;
pub(crate) mod identify;
pub(crate) mod meter;
pub(crate) mod stream_guard;
pub(crate) mod write;
