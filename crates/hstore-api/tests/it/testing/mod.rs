//! Fixtures, request builders and assertions that the integration tests and the unit tests share.
#![allow(
    dead_code,
    unused_imports,
    reason = "each of the two executables uses a part"
)]

mod auth;
mod errors;
mod http;
mod http2;
mod node;
mod process;
mod requests;
mod secure;
mod wait;

use std::cell::Cell;

pub(crate) use self::auth::*;
pub(crate) use self::errors::*;
pub(crate) use self::http::*;
pub(crate) use self::http2::*;
pub(crate) use self::node::*;
pub(crate) use self::process::*;
pub(crate) use self::requests::*;
pub(crate) use self::secure::*;
pub(crate) use self::wait::*;

thread_local! {
    /// Whether the last HTTP/2 request that this thread accepted took the fast path.
    pub(crate) static TOOK_FAST_PATH: Cell<Option<bool>> = const { Cell::new(None) };
}
