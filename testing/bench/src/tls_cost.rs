//! `cargo xtask bench tls-cost`: compares hstore's CPU time per put with and without TLS.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::generator::Pace;
use crate::layout::Layout;
use crate::operation::{Dataset, Operation};
use crate::phase::{CPU, Phase};
use crate::rounds::Rounds;
use crate::runner::Runner;
use crate::security::Security;
use crate::system::System;

const CLIENTS: usize = 256;
const NODES: usize = 3;
const VALUE_BYTES: usize = 256;

const WITH_TLS: &str = "with TLS";
const CASES: [&str; 2] = ["without TLS", WITH_TLS];

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let dataset = Dataset::new(runner.dataset.keys, VALUE_BYTES);
    let phase = Phase::Clients(Operation::Put, Pace::Closed(CLIENTS));
    let run = async |case| {
        let system = System::Hstore;
        let layout = Layout::local(NODES);
        let security = if case == WITH_TLS {
            Security::Tls
        } else {
            Security::Plaintext
        };
        let cluster = Cluster::start(system, layout, security, &[], &runner.binaries).await?;
        let servers = cluster.load(dataset).await?;
        phase
            .measure(&cluster, &servers, dataset, runner.duration)
            .await
    };
    let rounds = Rounds::alternate(runner.rounds, CASES, run).await?;
    let [lowest, median, highest] = rounds.changes(CASES, CPU)?;
    Ok(format!(
        "- load: {NODES} nodes, {CLIENTS} clients, {VALUE_BYTES}-byte values\n\n\
         TLS changes hstore's CPU time per put by **{median}**. This is the median of rounds that \
         range from {lowest} to {highest}.\n\
         Each round runs a fresh cluster with and one without TLS, in alternating order.\n"
    ))
}
