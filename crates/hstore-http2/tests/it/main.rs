//! Frame-level conformance tests for RFC 9113, and interoperability tests.

#![allow(clippy::disallowed_methods, reason = "tests start tasks")]
#![allow(clippy::unwrap_used, reason = "tests panic")]
#![allow(clippy::wildcard_imports, reason = "every test uses the frame helpers")]

mod against_h2;
mod echo_server;
mod frames;
mod model;
mod streams;
mod validation;
