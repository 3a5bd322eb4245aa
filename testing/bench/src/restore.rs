//! `cargo xtask bench-restore`: compares `recover` and `restore` with etcd's restore.
//!
//! Each measurement covers the command and the start of one node, until a write is acknowledged.
//! All sources have just been written, so they may be in the page cache.
//!
//! Invariant: a measurement counts only if the node then has every key.

use std::fmt::Write as _;
use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hstore_harness::{shell, tools};
use hstore_links::Addresses;
use hstore_proto::etcdserverpb::RangeRequest;

use crate::cluster::Cluster;
use crate::layout::Layout;
use crate::operation::{self, Dataset, key};
use crate::scale::activity::{backup, kv_client};
use crate::scale::bulk;
use crate::setup::{Setup, enable_backup, server, wait_for_archive};
use crate::system::System;

/// Options of `bench-restore`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Value size, in bytes.
    #[arg(long, default_value_t = 1000, value_parser = operation::parse_value_bytes)]
    value_bytes: usize,
    #[command(flatten)]
    setup: Setup,
}

struct Row {
    name: &'static str,
    command_seconds: f64,
    total_seconds: f64,
}

/// Runs the benchmark and publishes the report.
pub(crate) fn run(options: &Options) -> Result<()> {
    let task = format!(
        "bench-restore --keys {} --value-bytes {}",
        options.keys, options.value_bytes
    );
    let measure = async |binaries: &Path| measure(options, binaries).await;
    options
        .setup
        .publish("restore", &task, &System::ALL, measure)
}

async fn measure(options: &Options, binaries: &Path) -> Result<String> {
    let dataset = Dataset {
        first_key: 0,
        keys: options.keys,
        value_bytes: options.value_bytes,
    };
    let etcd = measure_etcd(dataset, binaries).await?;
    let hstore = measure_hstore(dataset, binaries).await?;
    let mut table = format!(
        "| {} keys, {}-byte values | command | command and start | ratio to etcd |\n\
         | --- | --- | --- | --- |\n",
        dataset.keys, dataset.value_bytes
    );
    for row in [&etcd].into_iter().chain(&hstore) {
        let (name, command, total) = (row.name, row.command_seconds, row.total_seconds);
        let ratio = total / etcd.total_seconds;
        writeln!(
            table,
            "| {name} | {command:.1} s | {total:.1} s | {ratio:.2} |"
        )?;
    }
    Ok(table)
}

async fn measure_etcd(dataset: Dataset, binaries: &Path) -> Result<Row> {
    let (etcdutl, file) = (tools::find("etcd", "etcdutl")?, binaries.join("etcd.db"));
    let mut cluster = Cluster::start(System::Etcd, Layout::local(1), false, binaries).await?;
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

async fn measure_hstore(dataset: Dataset, binaries: &Path) -> Result<[Row; 3]> {
    let (file, archive) = (binaries.join("hstore.snap"), binaries.join("archive"));
    std::fs::create_dir(&archive)?;
    let mut cluster = Cluster::start_hstore(1, binaries).await?;
    let (servers, address) = (cluster.servers(), cluster.addresses[0].clone());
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
    let (from_file, from_archive) = (restore(&file), restore(&archive));
    Ok([
        time("recover after a crash", cluster, dataset, true, recover).await?,
        time("restore from a file", cluster, dataset, false, from_file).await?,
        time(
            "restore from an archive",
            cluster,
            dataset,
            false,
            from_archive,
        )
        .await?,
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
    let request = RangeRequest {
        key: key(0),
        range_end: key(dataset.keys),
        count_only: true,
        ..RangeRequest::default()
    };
    let mut kv = kv_client(&cluster.addresses[0]).await?;
    let count = kv.range(request).await?.into_inner().count;
    ensure!(count == dataset.keys as i64, "{name} left {count} keys");
    Ok(Row {
        name,
        command_seconds: command.as_secs_f64(),
        total_seconds: total.as_secs_f64(),
    })
}
