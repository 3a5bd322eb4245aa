//! A sans-I/O HTTP/2 server (RFC 9113). It parses bytes into requests and encodes responses into
//! bytes, without sockets, clocks or threads.
//!
//! It is optimized for many small RPCs on few connections. Repeated identical header blocks are not
//! decoded again, and responses are encoded directly into the connection's output buffer, with no
//! per-stream send queues or priorities.
//!
//! This crate must not depend on gRPC, application logic or the transport.
//!
//! Invariants:
//! - No client input causes a panic.
//! - A connection's memory use is bounded by its [`Limits`].
//! - Response data never exceeds the client's flow-control windows.
//! - A stream's handler is notified when the client resets the stream or the connection closes.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests"))]

mod chunks;
mod connection;
mod core;
mod frame;
mod head;
mod header_cache;
mod hpack;
mod output;
mod reason;
mod settings;
mod shared;
mod stream;
mod stream_table;

pub use self::connection::{Connection, Ended};
pub use self::core::Limits;
pub use self::head::RequestHead;
pub use self::output::Output;
pub use self::reason::{Reason, StreamError};
pub use self::stream::{Body, IncomingRequest, Responder, encode_headers};
