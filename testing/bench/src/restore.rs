//! `cargo xtask bench restore`: compares `recover` and `restore` with etcd's restore.
//!
//! Each measurement covers the command and the start of one node, until a write is acknowledged.
//! All sources have just been written, so they may be in the page cache.
//!
//! Invariant: a measurement counts only if the node then has every key.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hstore_harness::{shell, tools};
use hstore_links::Addresses;

use crate::backup::{enable_backup, server, wait_for_archive};
use crate::cluster::Cluster;
use crate::etcd::{self, backup};
use crate::markdown;
use crate::operation::Dataset;
use crate::runner::Runner;
use crate::scale::bulk;
use crate::system::System;

struct Row {
    name: &'static str,
    command_seconds: f64,
    total_seconds: f64,
}

pub(crate) async fn measure(runner: &Runner, (): &()) -> Result<String> {
    let etcd = measure_etcd(runner).await?;
    let hstore = measure_hstore(runner).await?;
    let rows = [&etcd].into_iter().chain(&hstore).map(|row| {
        let name = row.name;
        let command = row.command_seconds;
        let total = row.total_seconds;
        let ratio = total / etcd.total_seconds;
        format!("{name} | {command:.1} s | {total:.1} s | {ratio:.2}")
    });
    let labels = format!(
        "{} keys, {}-byte values | command | command and start | ratio to etcd",
        runner.dataset.keys, runner.dataset.value_bytes
    );
    Ok(markdown::table(&labels, rows))
}

async fn measure_etcd(runner: &Runner) -> Result<Row> {
    let dataset = runner.dataset;
    let binaries = &runner.binaries;
    let etcdutl = tools::find("etcd", "etcdutl")?;
    let file = binaries.join("etcd.db");
    let mut cluster = runner.start(System::Etcd, 1).await?;
    println!("loading etcd");
    bulk::fill(&cluster.servers(), dataset, 0).await?;
    backup(&cluster.addresses[0], File::create(&file)?).await?;
    let restore = |addresses: Addresses| {
        let peer = format!("http://{}", addresses.peer_told);
        let mut command = Command::new(etcdutl);
        command
            .args(["snapshot", "restore", "--name=n1"])
            .arg(format!("--initial-cluster=n1={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(&file);
        command
    };
    let name = "etcdutl snapshot restore";
    let row = time(name, &mut cluster, dataset, false, restore).await?;
    std::fs::remove_file(file)?;
    Ok(row)
}

async fn measure_hstore(runner: &Runner) -> Result<[Row; 3]> {
    let dataset = runner.dataset;
    let binaries = &runner.binaries;
    let file = binaries.join("hstore.snap");
    let archive = binaries.join("archive");
    std::fs::create_dir(&archive)?;
    let mut cluster = runner.start(System::Hstore, 1).await?;
    let servers = cluster.servers();
    let address = cluster.addresses[0].clone();
    println!("loading hstore");
    // The archive holds the last tenth of the keys in its log.
    let keys = dataset.keys - dataset.keys / 10;
    bulk::fill(&servers, Dataset { keys, ..dataset }, 0).await?;
    enable_backup(binaries, &address, &archive).await?;
    bulk::fill(&servers, dataset, keys).await?;
    wait_for_archive(binaries, &address, &archive).await?;
    // Otherwise the recovered cluster would upload a snapshot while it is measured.
    let unset = ["-h", &address, "config", "unset", "backup"];
    shell::read(&mut server(binaries, &unset))?;
    backup(&address, File::create(&file)?).await?;

    let restore = |source: &Path| {
        let mut command = server(binaries, &["restore", "--name=n1"]);
        command.arg(source);
        move |_addresses| command
    };
    let recover = |_addresses| server(binaries, &["recover", "--yes"]);
    let cluster = &mut cluster;
    let file = restore(&file);
    let archive = restore(&archive);
    Ok([
        time("recover after a crash", cluster, dataset, true, recover).await?,
        time("restore from a file", cluster, dataset, false, file).await?,
        time("restore from an archive", cluster, dataset, false, archive).await?,
    ])
}

/// Times a command that takes `--data-dir`, and the start that follows it.
async fn time(
    name: &'static str,
    cluster: &mut Cluster,
    dataset: Dataset,
    keeps_data: bool,
    command: impl FnOnce(Addresses) -> Command,
) -> Result<Row> {
    let run = |data: &Path, addresses| {
        shell::read(command(addresses).arg("--data-dir").arg(data)).map(drop)
    };
    let (command, total) = cluster.rebuild(keeps_data, run).await.context(name)?;
    println!("{name}: {total:.1?}");
    let count = etcd::count(&cluster.addresses[0], dataset.range()).await?;
    ensure!(count == dataset.keys, "{name} left {count} keys");
    Ok(Row {
        name,
        command_seconds: command.as_secs_f64(),
        total_seconds: total.as_secs_f64(),
    })
}
