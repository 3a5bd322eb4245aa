//! `cargo xtask bench latency`: measures operations in round trips (R) and syncs (S).
//!
//! The proxy delays each link between members by R/2. The data is in memory, and `strace` delays
//! each sync by S. Clients connect without a delay.

mod operations;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_harness::shell;
use hstore_links::between;
use tempfile::TempDir;

use self::operations::{LABELS, Target};
use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::markdown::{LiveTable, cell};
use crate::runner::Runner;
use crate::system::System;

pub(crate) const CLI: &str = "hstore-cli";

/// R and S in milliseconds, and the number of voters.
type Case = (u32, u32, usize);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Measure only this round trip in ms. Updates no document.
    #[arg(long, value_name = "MS")]
    round_trip: Option<u32>,
    /// Measure only this sync time in ms. Updates no document.
    #[arg(long, value_name = "MS")]
    sync: Option<u32>,
    /// Measure only this number of voters. Updates no document.
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=9))]
    voters: Option<u32>,
}

pub(crate) fn configure(runner: &mut Runner, options: &Options) -> Result<()> {
    ensure!(!runner.duration.is_zero(), "--seconds must be positive");
    if options
        .round_trip
        .or(options.sync)
        .or(options.voters)
        .is_some()
    {
        runner.section = None;
    }
    Ok(())
}

pub(crate) async fn measure(runner: &Runner, options: &Options) -> Result<String> {
    ensure!(
        shell::succeeds("strace", &["-V"]),
        "this benchmark needs strace; install that package"
    );
    let values = |chosen: Option<u32>, all: [u32; 2]| chosen.map_or(all.to_vec(), |it| vec![it]);
    let mut table = LiveTable::new(&format!("R, S | node | {LABELS}"));
    for round_trip in values(options.round_trip, [2, 40]) {
        for sync in values(options.sync, [1, 10]) {
            let limits = operations::limits(round_trip, sync).map(|it| format!("**{it}**"));
            table.push(&format!(
                "{round_trip}, {sync} | **limit** | {}",
                limits.join(" | ")
            ));
            for voters in values(options.voters, [3, 5]) {
                for row in compare(runner, (round_trip, sync, voters as usize)).await? {
                    table.push(&format!("{round_trip}, {sync} | {row}"));
                }
            }
        }
    }
    let seconds = runner.duration.as_secs_f64();
    Ok(format!(
        "- medians of {seconds} s per cell, in ms; etcd's are in parentheses\n\n{}",
        table.text
    ))
}

/// Returns a row for each kind of node.
async fn compare(runner: &Runner, case: Case) -> Result<Vec<String>> {
    let mut hstore = Vec::new();
    let mut etcd = Vec::new();
    for &system in &runner.systems {
        let times = Box::pin(measure_cluster(runner, system, case))
            .await
            .context(system)?;
        *(if system == System::Hstore {
            &mut hstore
        } else {
            &mut etcd
        }) = times;
    }
    let decimals = usize::from(case.0 < 10);
    let row = |(row, node): (usize, &str)| {
        let cells = (0..LABELS.split(" | ").count()).map(|column| {
            let [own, other] =
                [&hstore, &etcd].map(|times| times.get(row).map(|it: &Vec<f64>| it[column]));
            cell(own, decimals) + &other.map_or(String::new(), |it| format!(" ({it:.decimals$})"))
        });
        format!(
            "{node} of {} | {}",
            case.2,
            cells.collect::<Vec<_>>().join(" | ")
        )
    };
    Ok(["leader", "follower", "replica"]
        .into_iter()
        .enumerate()
        .map(row)
        .collect())
}

async fn measure_cluster(
    runner: &Runner,
    system: System,
    (round_trip, sync, nodes): Case,
) -> Result<Vec<Vec<f64>>> {
    let dir = slow_disk(runner, system, sync)?;
    // Each cluster takes several snapshots while it is measured.
    let flag = if system == System::Hstore {
        "--snapshot-log-bytes=1MiB"
    } else {
        "--snapshot-count=1000"
    };
    let layout = Layout {
        nodes,
        is_delayed: true,
    };
    let mut cluster = Cluster::start(
        system,
        layout,
        runner.security,
        &[flag.to_owned()],
        dir.path(),
    )
    .await?;
    let links = cluster.fleet.proxy.links();
    let all = (0..=nodes as u32 + 1).collect::<Vec<_>>();
    links.clear_rules();
    links.set_latency(
        between(&all, &all),
        Duration::from_millis(round_trip.into()) / 2,
    );

    let leader = cluster.leader().await?;
    let mut times = Vec::new();
    for node in [leader, (leader + 1) % nodes, nodes] {
        if node == nodes {
            // etcd's learners serve none of these requests.
            if system != System::Hstore {
                break;
            }
            cluster.join_replica(&[]).await?;
        }
        let target = Target {
            cluster: &cluster,
            node: cluster.servers().node(node),
            leader,
            duration: runner.duration,
            dir: dir.path(),
        };
        times.push(target.measure().await?);
    }
    ensure!(cluster.leader().await? == leader, "the leader changed");
    Ok(times)
}

/// Creates a directory in memory, with a script that starts the server with delayed syncs.
fn slow_disk(runner: &Runner, system: System, sync_ms: u32) -> Result<TempDir> {
    let dir = TempDir::with_prefix_in("hstore-latency-", "/dev/shm")?;
    let script = system.program(dir.path());
    std::os::unix::fs::symlink(
        system.program(&runner.binaries),
        script.with_extension("real"),
    )?;
    // strace stops a new thread at every call until its first traced one. Each begins with sigaltstack.
    let text = format!(
        "#!/bin/sh\nexec strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=sigaltstack,fdatasync,fsync \
         -e inject=fdatasync,fsync:delay_enter={sync_ms}ms \"$0.real\" \"$@\"\n"
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
    Ok(dir)
}
