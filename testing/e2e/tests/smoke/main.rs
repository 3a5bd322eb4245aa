//! One end-to-end test of each main feature, the README's first command, and the manual.
//!
//! They are a target of their own so that `cargo xtask test --quick` need not compile `processes`,
//! whose rules they follow.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "process tests use real clocks, and fail by panicking"
)]

mod cli;
mod features;
mod lifecycle;
mod local;
mod manual;
