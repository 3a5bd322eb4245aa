//! Tests with third-party clients, tools and test suites, run through `cargo xtask`.
//!
//! No process outlives the task that started it.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs real processes on the real clock"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a failing test may panic"))]

mod clients;
mod page_check;
mod rest_check;
mod suites;

use std::process::ExitCode;

use clap::Parser;
use hstore_harness::shell;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Run unmodified third-party clients against a three-node cluster.
    Clients(clients::Options),
    /// Test the dashboard of a temporary cluster in a browser.
    PageCheck(page_check::Options),
    /// Fuzz the REST API with valid and invalid requests generated from its OpenAPI document.
    RestCheck(rest_check::Options),
    /// Run etcd's end-to-end tests and Kubernetes' storage tests.
    Suites(suites::Options),
}

fn main() -> ExitCode {
    shell::exit_code(match Task::parse() {
        Task::Clients(options) => clients::run(&options),
        Task::PageCheck(options) => page_check::run(&options),
        Task::RestCheck(options) => rest_check::run(&options),
        Task::Suites(options) => suites::run(&options),
    })
}
