//! Measures only memory and restart time. All keys are bulk loaded, which makes this several times
//! faster than the cost phase.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;

use super::{Options, bulk};
use crate::cluster::Cluster;
use crate::operation::Dataset;

/// Runs the measurement for each key count and returns a Markdown table.
pub(super) async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let mut text = format!(
        "\n\
         {} nodes, {}-byte values, keys written in {} order; memory of the largest node\n\
         \n| keys | RSS MiB | bytes/key | restart s | RSS MiB after | peak MiB in restart |\n\
         | --- | --- | --- | --- | --- | --- |\n",
        options.nodes,
        options.value_bytes,
        if options.shuffle { "random" } else { "key" }
    );
    for &keys in &options.keys {
        let dataset = Dataset {
            first_key: 0,
            keys,
            value_bytes: options.value_bytes,
        };
        let mut cluster = Cluster::start_hstore(options.nodes, binaries).await?;
        let empty_bytes = cluster.resident_bytes()?;
        if options.shuffle {
            bulk::fill_shuffled(&cluster.servers(), dataset).await?;
        } else {
            bulk::fill(&cluster.servers(), dataset, 0).await?;
        }
        let full_bytes = cluster.resident_bytes()?;
        let restart = cluster.restart().await?;
        writeln!(
            text,
            "| {keys} | {} | {} | {:.2} | {} | {} |",
            full_bytes >> 20,
            full_bytes.saturating_sub(empty_bytes) / keys.max(1),
            restart.as_secs_f64(),
            cluster.resident_bytes()? >> 20,
            cluster.peak_bytes()? >> 20
        )?;
    }
    Ok(text)
}
