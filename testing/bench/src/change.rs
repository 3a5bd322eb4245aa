//! `cargo xtask bench-change`: compares ways to increment one contended key.
//!
//! Invariants:
//! - Each measurement gets a fresh cluster, and the rounds alternate their order.
//! - An increment counts only if the final counter equals the number of acknowledged increments.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_proto::etcdserverpb::RangeRequest;
use hstore_proto::hstore::v1::AddFunctionRequest;
use hstore_proto::hstore::v1::functions_client::FunctionsClient;

use crate::cluster::Cluster;
use crate::generator::{Load, LoadResult, Pace};
use crate::layout::Layout;
use crate::operation::{COUNTER_FUNCTION, COUNTER_KEY, Dataset, Operation, parse_counter};
use crate::results::median;
use crate::scale::activity::kv_client;
use crate::setup::Setup;
use crate::system::System;

const NODES: usize = 3;
const CLIENTS: usize = 64;
const COUNTER_MODULE: &str = include_str!("../../../examples/functions/counter.wat");

type Case = (System, Operation);

const PUT: Case = (System::Hstore, Operation::HotPut);
const BUILT_IN: Case = (System::Hstore, Operation::Increment);
const WASM: Case = (System::Hstore, Operation::WasmIncrement);
const ETCD_LOOP: Case = (System::Etcd, Operation::CompareAndSwapLoop);
const CASES: [Case; 4] = [PUT, BUILT_IN, WASM, ETCD_LOOP];

/// Options of `bench-change`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of rounds to take the median of.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    #[command(flatten)]
    setup: Setup,
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let task = format!(
        "bench-change --rounds {} --seconds {}",
        options.rounds, options.seconds
    );
    let measure = async |binaries: &Path| measure(options, binaries).await;
    options
        .setup
        .publish("change", &task, &System::ALL, measure)
}

async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let mut results: BTreeMap<Case, Vec<LoadResult>> = BTreeMap::new();
    let mut order = CASES;
    for round in 1..=options.rounds {
        for case in order {
            let result = run_case(options, binaries, case).await;
            let result = result.with_context(|| name(case))?;
            println!("round {round}, {}: {:.0}/s", name(case), rate(&result));
            results.entry(case).or_default().push(result);
        }
        order.reverse();
    }
    let median_rate = |case| median(results[&case].iter().map(rate));
    let mut table = format!(
        "| {NODES} nodes, {CLIENTS} clients, one key | successful operations/s | ratio to put | \
         ratio to etcd |\n| --- | --- | --- | --- |\n"
    );
    for case in CASES {
        let (name, rate) = (name(case), median_rate(case));
        let [put, etcd] = [PUT, ETCD_LOOP].map(|reference| rate / median_rate(reference));
        writeln!(table, "| {name} | {rate:.0} | {put:.2} | {etcd:.2} |")?;
    }
    Ok(table)
}

fn name((system, operation): Case) -> String {
    format!("{} {operation}", system.name())
}

fn rate(result: &LoadResult) -> f64 {
    result.operations as f64 / result.seconds
}

async fn run_case(options: &Options, binaries: &Path, case: Case) -> Result<LoadResult> {
    let (system, operation) = case;
    let cluster = Cluster::start(system, Layout::local(NODES), false, binaries).await?;
    let address = &cluster.addresses[0];
    if system == System::Hstore {
        // Functions are refused until a new cluster has raised its version.
        eventually(TIMEOUT, || add_function(address)).await?;
    }
    let load = Load {
        operation,
        pace: Pace::Closed(CLIENTS),
        // Puts write as many bytes as a counter has digits.
        dataset: Dataset {
            first_key: 0,
            keys: 1,
            value_bytes: 6,
        },
        duration: Duration::from_secs(options.seconds),
    };
    let result = cluster.servers().drive(load).await?;
    if case != PUT {
        let (counter, expected) = (read_counter(address).await?, result.operations);
        ensure!(
            counter == expected,
            "the counter is {counter} after {expected} increments"
        );
    }
    Ok(result)
}

async fn add_function(address: &str) -> Result<()> {
    let request = AddFunctionRequest {
        name: COUNTER_FUNCTION.to_owned(),
        module: wat::parse_str(COUNTER_MODULE)?.into(),
    };
    let mut client = FunctionsClient::connect(format!("http://{address}")).await?;
    client.add_function(request).await?;
    Ok(())
}

async fn read_counter(address: &str) -> Result<u64> {
    let request = RangeRequest {
        key: COUNTER_KEY.into(),
        ..RangeRequest::default()
    };
    let response = kv_client(address).await?.range(request).await?.into_inner();
    parse_counter(
        &response
            .kvs
            .first()
            .context("the counter is missing")?
            .value,
    )
}
