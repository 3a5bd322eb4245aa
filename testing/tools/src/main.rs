//! The test tools behind `cargo xtask`: faults on real processes, simulator seeds, and third-party
//! clients and test suites.
//!
//! No process outlives the task that started it.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs real processes on the real clock"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a failing test may panic"))]

mod chaos;
mod clients;
mod failover;
mod host_faults;
mod interfaces;
mod kubernetes;
mod page_check;
mod released;
mod rest_check;
mod sim;
mod suites;

use std::process::ExitCode;

use clap::Parser;
use hstore_harness::shell;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Inject faults into a real cluster and check the client history.
    Chaos(chaos::Options),
    /// Run unmodified third-party clients against a three-node cluster.
    Clients(clients::Options),
    /// Measure write downtime during failures and leader changes, for hstore and etcd.
    Failover(failover::Options),
    /// Check a cluster's progress with exhausted descriptors and after wrong clocks.
    HostFaults(host_faults::Options),
    /// Run kube-apiserver on three nodes through crashes, a partition and slow links.
    Kubernetes(kubernetes::Options),
    /// Test the dashboard of a temporary cluster in a browser.
    PageCheck(page_check::Options),
    /// Fuzz the REST API with valid and invalid requests generated from its OpenAPI document.
    RestCheck(rest_check::Options),
    /// Run, record, replay or reduce simulator seeds.
    Sim(sim::Options),
    /// Run etcd's end-to-end tests and Kubernetes' storage tests.
    Suites(suites::Options),
    /// Replace the members of an etcd cluster one at a time, under load and with random kills.
    Takeover(chaos::takeover::Options),
    /// Compare the interfaces with the previous release's, then upgrade three of its nodes under load.
    Upgrade(chaos::upgrade::Options),
}

fn main() -> ExitCode {
    shell::exit_code(match Task::parse() {
        Task::Chaos(options) => chaos::run(&options),
        Task::Clients(options) => clients::run(&options),
        Task::Failover(options) => failover::run(&options),
        Task::HostFaults(options) => host_faults::run(&options),
        Task::Kubernetes(options) => kubernetes::run(&options),
        Task::PageCheck(options) => page_check::run(&options),
        Task::RestCheck(options) => rest_check::run(&options),
        Task::Sim(options) => sim::run(&options),
        Task::Suites(options) => suites::run(&options),
        Task::Takeover(options) => chaos::takeover::run(&options),
        Task::Upgrade(options) => chaos::upgrade::run(&options),
    })
}

#[test]
fn soak_runs_are_valid_command_lines() {
    for run in xtask::soak::RUNS {
        Task::try_parse_from(format!("xtask {run}").split(' ')).unwrap();
    }
}
