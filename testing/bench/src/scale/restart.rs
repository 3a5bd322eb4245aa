//! Measures only memory and restart time. All keys are bulk loaded, which makes this several times
//! faster than the cost phase.

use anyhow::Result;

use super::{Options, bulk};
use crate::markdown;
use crate::operation::Dataset;
use crate::runner::Runner;
use crate::system::System;

/// Runs the measurement for each key count and returns a Markdown table.
pub(super) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    let mut rows = Vec::new();
    let nodes = options.nodes;
    let value_bytes = runner.dataset.value_bytes;
    for &keys in &options.key_counts {
        let dataset = Dataset::new(keys, value_bytes);
        let mut cluster = runner.start(System::Hstore, nodes).await?;
        let empty_bytes = cluster.resident_bytes()?;
        if options.shuffle {
            bulk::fill_shuffled(&cluster.servers(), dataset).await?;
        } else {
            bulk::fill(&cluster.servers(), dataset, 0).await?;
        }
        let full_bytes = cluster.resident_bytes()?;
        let restart = cluster.restart().await?;
        rows.push(format!(
            "{keys} | {} | {} | {:.2} | {} | {}",
            full_bytes >> 20,
            full_bytes.saturating_sub(empty_bytes) / keys.max(1),
            restart.as_secs_f64(),
            cluster.resident_bytes()? >> 20,
            cluster.peak_bytes()? >> 20
        ));
    }
    let order = if options.shuffle { "random" } else { "key" };
    let labels = "keys | RSS MiB | bytes/key | restart s | RSS MiB after | peak MiB in restart";
    Ok(format!(
        "{nodes} nodes, {value_bytes}-byte values, keys written in {order} order; memory of the \
         largest node\n\n{}",
        markdown::table(labels, rows)
    ))
}
