//! Renders the benchmark report as Markdown tables of medians and ratios.
//!
//! Invariant: a missing result is shown as a dash and never estimated.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use super::compare::Options;
use super::layout::Layout;
use super::results::{Metric, ResultKey, ResultKind, Results};
use super::system::System;

/// Renders the complete report.
pub(super) fn render(
    options: &Options,
    versions: &[String],
    medians: &Results,
    sync_ms: f64,
) -> Result<String> {
    let mut text = conditions(&command(options)?, versions, sync_ms);
    writeln!(
        text,
        "- load: {} 16-byte keys, {}-byte random values; medians of {} rounds, {} s per phase\n",
        options.keys, options.value_bytes, options.rounds, options.seconds,
    )?;
    phase_table(&mut text, options, medians, System::Etcd, &Layout::ALL)?;
    cluster_table(&mut text, medians)?;
    for system in options.systems() {
        comparison(&mut text, options, medians, system)?;
    }
    Ok(text)
}

/// Returns the list items that state how a report was measured.
pub(super) fn conditions(command: &str, versions: &[String], sync_ms: f64) -> String {
    format!(
        "- command: `{command}`\n- versions: {}\n- machine: {}\n",
        versions.join(", "),
        machine(sync_ms)
    )
}

/// Returns the command line that reproduces the run, omitting the directories of `--rival` paths.
fn command(options: &Options) -> Result<String> {
    let mut command = format!(
        "cargo xtask bench --rounds {} --seconds {} --keys {} --value-bytes {}",
        options.rounds, options.seconds, options.keys, options.value_bytes
    );
    for custom in &options.rivals {
        let file = custom.path.file_name().unwrap_or_default();
        write!(command, " --rival {}={}", custom.name, file.display())?;
    }
    if options.tls {
        command.push_str(" --tls");
    }
    for only in &options.only {
        write!(command, " --only {only}")?;
    }
    if let Some(nodes) = options.nodes {
        write!(command, " --nodes {nodes}")?;
    }
    for phase in &options.phase {
        write!(command, " --phase '{phase}'")?;
    }
    Ok(command)
}

/// Appends the table that compares the throughput, latency and CPU time of `system` and hstore.
fn phase_table(
    text: &mut String,
    options: &Options,
    medians: &Results,
    system: System,
    layouts: &[Layout],
) -> Result<()> {
    let name = system.name();
    writeln!(
        text,
        "| nodes | operation | clients | {name} /s | hstore /s | ratio | {name} p50, p99 ms | \
         hstore p50, p99 ms | {name} CPU µs | hstore CPU µs | ratio |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |"
    )?;
    for &layout in layouts {
        for phase in options.phases(layout) {
            let pair = |metric| lookup(medians, system, layout, ResultKind::Load(phase, metric));
            let (rate, cpu) = (pair(Metric::PerSecond), pair(Metric::Cpu));
            if rate == (None, None) {
                continue;
            }
            let (rate, cpu) = (compared(rate, 0), compared(cpu, 1));
            let (p50, p99) = (pair(Metric::P50), pair(Metric::P99));
            let latency = [(p50.0, p99.0), (p50.1, p99.1)].map(|both| combined(both, 2));
            let latency = latency.join(" | ");
            writeln!(text, "| {layout} | {phase} | {rate} | {latency} | {cpu} |")?;
        }
    }
    Ok(())
}

/// Appends the measurements that are taken once per cluster.
fn cluster_table(text: &mut String, medians: &Results) -> Result<()> {
    text.push_str("\n### Memory, disk, startup and failover\n\n");
    text.push_str("| measure | nodes | etcd | hstore | ratio |\n| --- | --- | --- | --- | --- |\n");
    for (name, kind, digits) in [
        (
            "resident memory of the largest node after bulk loading, MiB",
            ResultKind::Resident,
            0,
        ),
        (
            "write amplification across all nodes while bulk loading",
            ResultKind::WriteAmplification,
            2,
        ),
        (
            "startup to first acknowledged write, s",
            ResultKind::FirstWrite,
            3,
        ),
        (
            "startup until all nodes are voters, s",
            ResultKind::AllVoters,
            3,
        ),
        (
            "restart of all nodes to first acknowledged write, s",
            ResultKind::Restart,
            3,
        ),
        (
            "leader killed to first acknowledged write, s",
            ResultKind::LeaderKilled,
            3,
        ),
    ] {
        for layout in Layout::ALL {
            let pair = lookup(medians, System::Etcd, layout, kind);
            // Among these measures, latency between the nodes matters only for failover.
            if pair == (None, None) || (layout.is_delayed && kind != ResultKind::LeaderKilled) {
                continue;
            }
            writeln!(text, "| {name} | {layout} | {} |", compared(pair, digits))?;
        }
    }
    Ok(())
}

/// The introduction to the table of a `--rival`.
const CUSTOM: &str = "This etcd-compatible server gets the same flags and load as etcd. Its durability was not\n\
     verified. A cluster size is omitted if the server failed to run it in any round.";

/// Appends a table that compares `system` with hstore, if it was measured.
fn comparison(
    text: &mut String,
    options: &Options,
    medians: &Results,
    system: System,
) -> Result<()> {
    // The main tables cover etcd and hstore.
    if system.is_required() {
        return Ok(());
    }
    // A system that started but failed every phase has only startup results.
    let phase_keys = medians
        .keys()
        .filter(|key| matches!(key.kind, ResultKind::Load(..)));
    let layouts: BTreeSet<_> = phase_keys
        .filter(|key| key.system == system)
        .map(|key| key.layout)
        .collect();
    if layouts.is_empty() {
        return Ok(());
    }
    let name = system.name();
    writeln!(
        text,
        "\n## Compared with {name}\n\n{CUSTOM}\nA dash marks a failed or skipped measurement.\n"
    )?;
    let layouts = Vec::from_iter(layouts);
    phase_table(text, options, medians, system, &layouts)?;
    let mut memory = String::new();
    for layout in layouts {
        let resident = lookup(medians, system, layout, ResultKind::Resident);
        if resident.0.is_some() {
            writeln!(
                memory,
                "- resident memory of the largest node of {layout} with all keys: {name} {} MiB, \
                 hstore {} MiB",
                cell(resident.0, 0),
                cell(resident.1, 0)
            )?;
        }
    }
    write!(text, "\n{memory}")?;
    Ok(())
}

/// The result of another system, and that of hstore.
pub(super) type Pair = (Option<f64>, Option<f64>);

fn lookup(medians: &Results, other: System, layout: Layout, kind: ResultKind) -> Pair {
    let get = |system| {
        medians.get(&ResultKey {
            system,
            layout,
            kind,
        })
    };
    (get(other).copied(), get(System::Hstore).copied())
}

/// Formats both values and their ratio as three cells.
pub(super) fn compared(pair: Pair, digits: usize) -> String {
    [cell(pair.0, digits), cell(pair.1, digits), ratio(pair)].join(" | ")
}

/// Formats two values as one cell.
pub(super) fn combined((a, b): (Option<f64>, Option<f64>), digits: usize) -> String {
    [cell(a, digits), cell(b, digits)].join(", ")
}

/// Measures the median latency of a 4 KiB append plus `fdatasync`, in milliseconds.
pub(super) fn sync_ms(dir: &Path) -> Result<f64> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let start = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    times.sort_by(f64::total_cmp);
    Ok(times[times.len() / 2])
}

pub(super) fn machine(sync_ms: f64) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| {
            let line = text.lines().next()?.to_owned();
            line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()
        })
        .map_or(0, |kib| kib >> 20);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let kernel: Vec<_> = kernel.trim().split('.').take(2).collect();
    format!(
        "{cores} cores, {memory} GiB of memory, Linux {}; an append of 4 KiB with fdatasync takes \
         {sync_ms:.2} ms (median)",
        kernel.join(".")
    )
}

/// Formats a value, or a dash if it is missing.
pub(super) fn cell(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// Formats `hstore / other`.
pub(super) fn ratio((other, hstore): Pair) -> String {
    match (other, hstore) {
        (Some(other), Some(hstore)) if other > 0.0 => format!("{:.2}", hstore / other),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    fn options(args: &[&str]) -> Options {
        Cli::parse_from([&["bench"][..], args].concat()).options
    }

    #[test]
    fn missing_result_is_a_dash() {
        assert_eq!(cell(None, 2), "-");
        assert_eq!(ratio((Some(2.0), None)), "-");
        assert_eq!(ratio((Some(2.0), Some(3.0))), "1.50");
    }

    #[test]
    fn comparison_includes_only_measured_layouts() {
        let options = options(&["--phase", "put | 64", "--rival", "mine=src/main.rs"]);
        let rival = System::Custom(options.rivals[0]);
        let table = |medians: &Results| {
            let mut text = String::new();
            comparison(&mut text, &options, medians, rival).unwrap();
            text
        };
        let key = |system, nodes, kind| ResultKey {
            system,
            layout: Layout::local(nodes),
            kind,
        };
        let rate = ResultKind::Load(options.phases(Layout::local(1))[0], Metric::PerSecond);
        let started = (key(rival, 1, ResultKind::FirstWrite), 1.0);
        assert_eq!(table(&Results::from([started])), "");
        let text = table(&Results::from([
            (key(rival, 1, ResultKind::Resident), 70.0),
            (key(rival, 1, rate), 2.0),
            (key(System::Hstore, 1, rate), 3.0),
            (key(System::Hstore, 3, rate), 4.0),
        ]));
        assert!(text.contains("| 1 | put | 64 | 2 | 3 | 1.50 |"), "{text}");
        assert!(!text.contains("| 3 | put"), "{text}");
        assert!(
            text.contains("of 1 with all keys: mine 70 MiB, hstore - MiB"),
            "{text}"
        );
        assert!(!text.contains("node of 3"), "{text}");
    }

    #[test]
    fn command_omits_directory_of_custom_server() {
        // Tests run in the crate directory.
        let options = options(&["--rival", "mine=src/main.rs", "--nodes", "1"]);
        let written = command(&options).unwrap();
        let end = "--value-bytes 256 --rival mine=main.rs --nodes 1";
        assert!(written.ends_with(end), "{written}");
    }
}
