//! Measures the host's own sync latency with a single file. Any store that syncs to this disk
//! before acknowledging a write is subject to the same stalls.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;

use super::activity::{QUANTILES, quantiles};
use crate::statistics::histogram;
use crate::{markdown, ticker};

/// Number and duration of the rounds. They are long because stalls are rare and come in bursts.
const ROUNDS: usize = 3;
const ROUND: Duration = Duration::from_mins(1);

const BLOCK: [u8; 4096] = [7; 4096];

/// File size in blocks. The blocks are overwritten cyclically, like a recycled WAL segment.
const BLOCKS: u64 = 1 << 14;

/// Runs the measurement and returns a Markdown table.
pub(super) async fn measure(rate: u32, dir: &Path) -> Result<String> {
    let file = tempfile::tempfile_in(dir)?;
    for number in 0..BLOCKS {
        write(&file, number)?;
    }
    file.sync_all()?;
    let mut rows = Vec::new();
    for round in 1..=ROUNDS {
        let latency = run_round(&file, rate, ROUND).await?;
        rows.push(format!("{round} | {}", quantiles(&latency)));
    }
    Ok(format!(
        "\nDisk baseline: {rate} synced 4 KiB writes per second to one file; latency from the \
         scheduled time, in milliseconds\n\n{}",
        markdown::table(&format!("round | {QUANTILES}"), rows)
    ))
}

async fn run_round(file: &File, rate: u32, duration: Duration) -> Result<Histogram<u64>> {
    let start = Instant::now();
    let mut ticks = ticker::start(rate, start, start + duration, 1)?.remove(0);
    let mut latency = histogram();
    let mut number = 0;
    while let Some(due) = ticks.recv().await {
        write(file, number)?;
        file.sync_data()?;
        latency.saturating_record(due.elapsed().as_micros() as u64);
        number += 1;
    }
    Ok(latency)
}

fn write(file: &File, number: u64) -> Result<()> {
    let offset = number % BLOCKS * BLOCK.len() as u64;
    Ok(file.write_all_at(&BLOCK, offset)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_scheduled_write_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let file = tempfile::tempfile_in(dir.path()).unwrap();
        let latency = run_round(&file, 1000, Duration::from_millis(20)).await;
        assert_eq!(latency.unwrap().len(), 20);
        assert_eq!(file.metadata().unwrap().len(), 20 * BLOCK.len() as u64);
    }
}
