//! `takeover --pause`: the longest gap between acknowledged writes during a rolling replacement.
//!
//! Invariant: the control differs only in the binary with which each member restarts.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hstore_check::history::{Call, ClientId, Consistency};
use hstore_core::command::Operation;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::range::Range;
use hstore_harness::fleet::{Fleet, FleetConfig, POLL_INTERVAL};
use hstore_workload::kv;
use tokio::time::sleep;

use super::{DEADLINE, Options, Programs, is_healthy, member};
use crate::chaos::load::pinned;
use crate::failover::load::{Load, WRITE_INTERVAL};

const MEMBERS: usize = 3;
const PREFIX: &str = "data/";
const VALUE_BYTES: usize = 1_000;
const KEYS_PER_TXN: u64 = 100;
/// How long the load runs before the first member stops, and after each is healthy.
const HOLD: Duration = Duration::from_secs(2);

/// The time that an operator takes between the first two members.
const FORWARDING_TIME: Duration = Duration::from_secs(30);

/// Prints a Markdown table with two rows per round: the control, and then the takeover.
pub(super) async fn run(programs: &Programs, options: &Options) -> Result<()> {
    let keys = u64::from(options.megabytes) * 1_000_000 / VALUE_BYTES as u64;
    println!(
        "Longest time without an acknowledged write while each member restarts, in milliseconds. \
         {keys} random values of {VALUE_BYTES} bytes, and one small write every \
         {WRITE_INTERVAL:?} sent round-robin. The memory is the peak resident size of each new \
         process.\n\n\
         | new binary | initial leader | member 1 | member 2 | member 3 | max | memory (MB) | estimate of the check |\n\
         | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |"
    );
    let config = FleetConfig {
        quiet: true,
        ..programs.etcd_fleet(MEMBERS)
    };
    for position in (0..MEMBERS).cycle().take(options.rounds as usize) {
        let mut estimate = "-".to_owned();
        for (name, program) in [("etcd", &programs.etcd), ("hstore", &programs.hstore)] {
            let fleet = Fleet::start(&config).await?;
            fill(&fleet, keys).await?;
            let [first, second, third] = measure(&fleet, program, position).await?;
            let memory = peak_megabytes(&fleet)?;
            check_count(&fleet, keys).await?;
            let leader = position + 1;
            let max = first.max(second).max(third);
            println!(
                "| {name} | member {leader} | {first} | {second} | {third} | {max} | {memory} | \
                 {estimate} |"
            );
            // The check reads all data, so it runs on the control.
            if name == "etcd" {
                estimate = expected_pause(&fleet, &programs.hstore).await?.to_string();
            }
        }
    }
    Ok(())
}

/// Returns the pause in milliseconds that `migrate --check` predicts for the first member's flags.
async fn expected_pause(fleet: &Fleet, hstore: &Path) -> Result<u64> {
    let pid = fleet.node(0).process().context("a member is down")?.id();
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let mut command = hstore_harness::launch::command(hstore, fleet.node(0).disk.path());
    command
        .args(["migrate", "--check", "--json", "--"])
        .args(line.split_terminator('\0').skip(1));
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    report["expected_pause_ms"]
        .as_u64()
        .with_context(|| format!("the check failed: {report}"))
}

async fn fill(fleet: &Fleet, keys: u64) -> Result<()> {
    let client = pinned(&fleet.connections[0], ClientId(0), DEADLINE);
    // A value repeats only far beyond the block that hstore compresses.
    let mut values = vec![0_u8; KEYS_PER_TXN as usize * VALUE_BYTES];
    rand::fill(&mut values[..]);
    for batch in 0..keys / KEYS_PER_TXN {
        let puts =
            values
                .chunks(VALUE_BYTES)
                .map(<[u8]>::to_vec)
                .zip(0..)
                .map(|(value, number)| {
                    Operation::Put(kv::put(format!("{PREFIX}{batch:06}/{number:02}"), value))
                });
        client
            .send(Call::Txn(kv::unconditional(puts.collect())))
            .await?;
    }
    check_count(fleet, keys).await
}

/// Restarts the members, with the leader at `position`, and returns the gaps in milliseconds.
async fn measure(fleet: &Fleet, program: &Path, position: usize) -> Result<[u128; MEMBERS]> {
    let first = fleet.healthy_leader(DEADLINE).await? + MEMBERS - position;
    let load = Load::start(&fleet.connections);
    sleep(HOLD).await;
    let mut gaps = [0; MEMBERS];
    for (turn, gap) in gaps.iter_mut().enumerate() {
        if turn == 1 {
            sleep(FORWARDING_TIME).await;
        }
        let index = (first + turn) % MEMBERS;
        let start = Instant::now();
        fleet.node(index).stop_within(DEADLINE).await?;
        member::start(&mut fleet.node(index), program)?;
        let is_ready = async || is_healthy(fleet.endpoints[index]).await;
        fleet
            .wait_until(
                "the member is healthy",
                10 * DEADLINE,
                POLL_INTERVAL,
                is_ready,
            )
            .await?;
        sleep(HOLD).await;
        // A gap that has not ended would be reported too short.
        let is_writing = async || load.count_within(10 * WRITE_INTERVAL) > 0;
        fleet
            .wait_until("writes resume", DEADLINE, POLL_INTERVAL, is_writing)
            .await?;
        *gap = load.gap(start, Instant::now()).as_millis();
    }
    Ok(gaps)
}

/// Lists the peak resident memory of the members, highest first.
fn peak_megabytes(fleet: &Fleet) -> Result<String> {
    let mut peaks = [0; MEMBERS];
    for (index, peak) in peaks.iter_mut().enumerate() {
        let node = fleet.node(index);
        *peak = node.process().context("a member is down")?.peak_bytes()? / 1_000_000;
    }
    peaks.sort_unstable_by(|a, b| b.cmp(a));
    Ok(peaks.map(|peak| peak.to_string()).join(", "))
}

async fn check_count(fleet: &Fleet, keys: u64) -> Result<()> {
    for node in &fleet.connections {
        let count = Call::Range {
            range: Range {
                count_only: true,
                ..Range::new(KeyRange::prefix(&PREFIX.into()))
            },
            consistency: Consistency::Linearizable,
        };
        let (_, reply) = pinned(node, ClientId(0), DEADLINE).send(count).await?;
        let is_complete = matches!(&reply, Reply::Range(range) if range.count == keys);
        ensure!(is_complete, "expected {keys} keys, but got {reply:?}");
    }
    Ok(())
}
