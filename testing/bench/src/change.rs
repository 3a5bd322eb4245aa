//! `cargo xtask bench change`: compares ways to increment one contended key.
//!
//! Invariants:
//! - Each measurement gets a fresh cluster, and the rounds alternate their order.
//! - An increment counts only if the final counter equals the number of acknowledged increments.

use std::fmt;

use anyhow::{Context, Result, ensure};
use hstore_harness::wait::{TIMEOUT, eventually};
use hstore_proto::hstore::v1::AddFunctionRequest;
use hstore_proto::hstore::v1::functions_client::FunctionsClient;

use crate::etcd;
use crate::generator::{Load, Pace};
use crate::markdown::{self, cell, ratio};
use crate::operation::{COUNTER_FUNCTION, COUNTER_KEY, Dataset, Operation, parse_counter};
use crate::rounds::{Figure, Rounds, figure};
use crate::runner::Runner;
use crate::system::System;

const NODES: usize = 3;
const CLIENTS: usize = 64;
const COUNTER_MODULE: &str = include_str!("../../../examples/functions/counter.wat");

/// Puts write as many bytes as a counter has digits.
const DATASET: Dataset = Dataset::new(1, 6);

const RATE: &str = "successful operations/s";

#[derive(Clone, Copy, PartialEq)]
struct Case(System, Operation);

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.0, self.1)
    }
}

const PUT: Case = Case(System::Hstore, Operation::HotPut);
const BUILT_IN: Case = Case(System::Hstore, Operation::Increment);
const WASM: Case = Case(System::Hstore, Operation::WasmIncrement);
const ETCD_LOOP: Case = Case(System::Etcd, Operation::CompareAndSwapLoop);
const CASES: [Case; 4] = [PUT, BUILT_IN, WASM, ETCD_LOOP];

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let run = async |case| run_case(runner, case).await;
    let rounds = Rounds::alternate(runner.rounds, CASES, run).await?;
    let rate = |case| rounds.median(case, RATE);
    let rows = CASES.map(|case| {
        let [put, etcd] = [PUT, ETCD_LOOP].map(|reference| ratio([rate(reference), rate(case)]));
        format!("{case} | {} | {put} | {etcd}", cell(rate(case), 0))
    });
    let load = format!("{NODES} nodes, {CLIENTS} clients, one key");
    let labels = format!("{load} | {RATE} | ratio to put | ratio to etcd");
    Ok(markdown::table(&labels, rows))
}

async fn run_case(runner: &Runner, case: Case) -> Result<Vec<Figure>> {
    let Case(system, operation) = case;
    let cluster = runner.start(system, NODES).await?;
    let address = &cluster.addresses[0];
    if system == System::Hstore {
        // Functions are refused until a new cluster has raised its version.
        eventually(TIMEOUT, || add_function(address)).await?;
    }
    let load = Load::new(operation, Pace::Closed(CLIENTS), DATASET, runner.duration);
    let result = cluster.servers().drive(load).await?;
    if case != PUT {
        let pairs = etcd::read(address, etcd::get(COUNTER_KEY)).await?.kvs;
        let counter = parse_counter(&pairs.first().context("the counter is missing")?.value)?;
        let expected = result.operations;
        ensure!(
            counter == expected,
            "the counter is {counter} after {expected} increments"
        );
    }
    Ok(vec![figure(RATE, 0, result.rate())])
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
