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
mod capacity;
mod change;
mod chart;
mod cluster;
mod compare;
mod connections;
mod count;
mod custom;
mod disk_usage;
mod document;
mod generator;
mod grpc;
mod isolation;
mod kubernetes;
mod layout;
mod list;
mod nodes;
mod operation;
mod paired;
mod plan;
mod prepare;
mod replicas;
mod report;
mod restore;
mod results;
mod scale;
mod setup;
mod sustained;
mod system;
mod takeover;
mod ticker;
mod tls_cost;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use hstore_harness::shell;

/// The released name of `bench --kubernetes`.
const KUBERNETES_ALIAS: &str = "bench-goals";

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Benchmark hstore against etcd on basic operations.
    #[command(alias = KUBERNETES_ALIAS)]
    Bench(compare::Options),
    /// Compare hstore with etcd under a real kube-apiserver.
    BenchApiserver(apiserver::Options),
    /// Compare put latency with and without continuous backup.
    BenchBackup(backup_cost::Options),
    /// Measure one node with many leases and watches, or the writes of idle nodes, beside etcd.
    BenchCapacity(capacity::Options),
    /// Compare increments of one key with puts and with etcd's compare-and-swap loop.
    BenchChange(change::Options),
    /// Measure a light client beside floods.
    BenchIsolation(isolation::Options),
    /// Find the largest number of simulated Kubernetes nodes.
    BenchNodes(nodes::Options),
    /// Compare replicas with voters, and measure watchers on replicas and a failing replica.
    BenchReplicas(replicas::Options),
    /// Compare `recover` and `restore` with etcd's restore, each until the first write.
    BenchRestore(restore::Options),
    /// Measure minutes of updates with compaction.
    BenchSustained(sustained::Options),
    /// Measure the write pause when hstore replaces the members of an etcd cluster.
    BenchTakeover(takeover::Options),
    /// Compare the instruction counts of the microbenchmarks with docs/counts.txt.
    Count(count::Options),
    /// Measure resource usage by key count, and write latency during background work.
    Scale(scale::Options),
    /// Compare the CPU time per put with and without TLS.
    TlsCost(tls_cost::Options),
}

#[cfg(test)]
impl Task {
    fn parse_line(line: &str) -> Result<Task, clap::Error> {
        let words = ["xtask"].into_iter().chain(line.split(' '));
        Task::try_parse_from(expand_alias(words.map(OsString::from).collect()))
    }
}

fn main() -> ExitCode {
    let arguments = expand_alias(std::env::args_os().collect());
    shell::exit_code(match Task::parse_from(arguments) {
        Task::Bench(options) => compare::run(options),
        Task::BenchApiserver(options) => apiserver::run(&options),
        Task::BenchBackup(options) => backup_cost::run(&options),
        Task::BenchCapacity(options) => capacity::run(&options),
        Task::BenchChange(options) => change::run(&options),
        Task::BenchIsolation(options) => isolation::run(&options),
        Task::BenchNodes(options) => nodes::run(&options),
        Task::BenchReplicas(options) => replicas::run(&options),
        Task::BenchRestore(options) => restore::run(&options),
        Task::BenchSustained(options) => sustained::run(&options),
        Task::BenchTakeover(options) => takeover::run(&options),
        Task::Count(options) => count::run(&options),
        Task::Scale(options) => scale::run(&options),
        Task::TlsCost(options) => tls_cost::run(&options),
    })
}

/// Adds the flag that `KUBERNETES_ALIAS` implies, which an alias in clap cannot do.
fn expand_alias(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if arguments
        .get(1)
        .is_some_and(|task| task == KUBERNETES_ALIAS)
    {
        arguments.insert(2, "--kubernetes".into());
    }
    arguments
}

#[test]
fn value_size_is_limited() {
    for task in ["bench", "scale"] {
        let parse = |bytes| Task::try_parse_from(["xtask", task, "--value-bytes", bytes]);
        assert!(parse("4194304").is_ok() && parse("4194305").is_err());
    }
}

#[test]
fn documented_commands_are_valid() {
    let page = std::fs::read_to_string(shell::root().join(document::PATH)).unwrap();
    let lines: Vec<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix("measure "))
        .collect();
    assert!(!lines.is_empty());
    for line in lines {
        let task = line.split('#').next().unwrap().trim();
        Task::parse_line(&format!("{task} --server x --publish")).unwrap();
    }
}
