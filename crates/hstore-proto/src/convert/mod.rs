//! Conversions between protobuf messages and `hstore-core` types. Servers use [`request`] and
//! [`response`], and clients use [`reply`].
//!
//! Invariant: the functions in [`request`] perform all validation. Their results reach the state
//! machine without being validated again.

pub mod change;
pub mod keys;
pub mod permission;
pub mod reply;
pub mod request;
pub mod response;
pub mod watch;
