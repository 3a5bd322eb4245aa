//! Throughput, scale and instruction count benchmarks, run through `cargo xtask`.
//!
//! No process outlives the task that started it.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that runs real processes on the real clock"
)]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a failing test may panic"))]

mod apiserver;
mod backup_cost;
mod change;
mod chart;
mod cluster;
mod compare;
mod connections;
mod count;
mod custom;
mod document;
mod generator;
mod goals;
mod grpc;
mod layout;
mod list;
mod nodes;
mod operation;
mod plan;
mod prepare;
mod report;
mod restore;
mod results;
mod scale;
mod setup;
mod system;
mod ticker;
mod tls_cost;
mod watch;

use std::process::ExitCode;

use clap::Parser;
use hstore_harness::shell;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Benchmark hstore against etcd on puts and gets, and update docs/benchmarks.md.
    Bench(compare::Options),
    /// Compare hstore with etcd under a real kube-apiserver, and update docs/benchmarks.md.
    BenchApiserver(apiserver::Options),
    /// Compare put latency with and without continuous backup.
    BenchBackup(backup_cost::Options),
    /// Compare increments of one key with puts and with etcd's compare-and-swap loop.
    BenchChange(change::Options),
    /// Compare the operations that Kubernetes depends on with etcd, and update docs/benchmarks.md.
    BenchGoals(goals::Options),
    /// Find the largest number of simulated Kubernetes nodes, and update docs/benchmarks.md.
    BenchNodes(nodes::Options),
    /// Compare `recover` and `restore` with etcd's restore, each until the first write.
    BenchRestore(restore::Options),
    /// Compare the instruction counts of the microbenchmarks with docs/counts.txt.
    Count(count::Options),
    /// Measure resource usage by key count, and write latency during background work.
    Scale(scale::Options),
    /// Compare the CPU time per put with and without TLS, and update docs/benchmarks.md.
    TlsCost(tls_cost::Options),
}

#[cfg(test)]
impl Task {
    fn parse_line(line: &str) -> Result<Task, clap::Error> {
        Task::try_parse_from(["xtask"].into_iter().chain(line.split(' ')))
    }
}

fn main() -> ExitCode {
    shell::exit_code(match Task::parse() {
        Task::Bench(options) => compare::run(&options),
        Task::BenchApiserver(options) => apiserver::run(&options),
        Task::BenchBackup(options) => options.setup.run(backup_cost::measure, &options),
        Task::BenchChange(options) => options.setup.run(change::measure, &options),
        Task::BenchGoals(options) => goals::run(&options),
        Task::BenchNodes(options) => nodes::run(&options),
        Task::BenchRestore(options) => options.setup.run(restore::measure, &options),
        Task::Count(options) => count::run(&options),
        Task::Scale(options) => scale::run(&options),
        Task::TlsCost(options) => tls_cost::run(&options),
    })
}

#[test]
fn value_size_is_limited() {
    for task in ["bench", "scale"] {
        let parse = |bytes| Task::try_parse_from(["xtask", task, "--value-bytes", bytes]);
        assert!(parse("4194304").is_ok() && parse("4194305").is_err());
    }
}
