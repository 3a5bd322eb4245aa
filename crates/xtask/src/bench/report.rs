//! The document: tables of medians and ratios.
//!
//! Invariant: a figure that was not measured is a dash, never a guess.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use super::Options;
use super::figure::{Figure, Figures, Metric, What};
use super::layout::{APART, Layout};
use super::system::System;

/// The whole document.
pub(super) fn document(
    options: &Options,
    versions: &[String],
    medians: &Figures,
    sync_ms: f64,
) -> Result<String> {
    let mut text = String::from("# Benchmarks\n\n");
    text.push_str(
        "Written by `cargo xtask bench`, which starts hstore and etcd in turns on one machine,\n\
         with their default durability, and drives both with the same load generator over etcd's\n\
         wire, spread over all nodes, four connections to each; a single client asks another node in\n\
         each round. The generator shares the machine's cores with the servers. Absolute figures move\n\
         from run to run and from machine to machine; the ratios and the CPU seconds move less.\n\
         Figures are medians of the rounds.\n\n",
    );
    writeln!(text, "- command: `{}`", command(options)?)?;
    writeln!(text, "- versions: {}", versions.join(", "))?;
    writeln!(text, "- machine: {}", machine(sync_ms))?;
    writeln!(
        text,
        "- load: {} keys of 16 bytes, values of {} bytes, random; {} rounds, {} s a phase\n",
        options.keys, options.value_bytes, options.rounds, options.seconds
    )?;
    phases(&mut text, options, medians)?;
    measures(&mut text, medians)?;
    for system in options.systems() {
        beside(&mut text, options, medians, system)?;
    }
    Ok(text)
}

/// The command that measures the same, wherever the programs of rivals are.
fn command(options: &Options) -> Result<String> {
    let mut command = format!(
        "cargo xtask bench --rounds {} --seconds {} --keys {} --value-bytes {}",
        options.rounds, options.seconds, options.keys, options.value_bytes
    );
    for rival in &options.rivals {
        let file = rival.path.file_name().unwrap_or_default();
        write!(command, " --rival {}={}", rival.name, file.display())?;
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

/// What every phase came to.
fn phases(text: &mut String, options: &Options, medians: &Figures) -> Result<()> {
    text.push_str("## Throughput, latency and server CPU\n\n");
    text.push_str(
        "CPU is that of all servers together, user and system, in seconds per 100 thousand\n\
         operations. A ratio is hstore over etcd: more is better for throughput, less is better for\n\
         the others. Where clients are a number they ask again when they have their answer; a rate\n\
         is kept whatever the answers do, and its latencies begin when the question was due. With\n\
         watchers, what is counted are events, the latency is that of the 16 writers, and the CPU is\n\
         that of beginning the watches, writing and telling. Busy cores are those of the servers and\n\
         of the generator: where both together are close to what the machine has, the cores are the\n\
         limit; where not, it is the wait for the disk, for peers and for clients.\n\n",
    );
    writeln!(
        text,
        "The nodes of `3-apart` are {} ms from each other, each way, as in regions that are neighbours;\n\
         clients are beside their node.\n",
        APART.as_millis()
    )?;
    text.push_str(
        "| nodes | operation | clients | etcd /s | hstore /s | ratio | etcd p50, p99 ms | \
         hstore p50, p99 ms | ratio of p50 | of p99 | etcd CPU-s | hstore CPU-s | ratio | \
         etcd busy cores | hstore busy cores |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    for layout in Layout::ALL {
        for phase in options.phases(System::Hstore, layout) {
            let of = |metric| {
                let what = What::Of(phase, metric);
                (
                    at(medians, System::Etcd, layout, what),
                    at(medians, System::Hstore, layout, what),
                )
            };
            let rate = of(Metric::PerSecond);
            if rate == (None, None) {
                continue;
            }
            let (p50, p99, cpu) = (of(Metric::P50), of(Metric::P99), of(Metric::Cpu));
            let (server, own) = (of(Metric::ServerCores), of(Metric::GeneratorCores));
            writeln!(
                text,
                "| {layout} | {phase} | {} | {} | {} | {}, {} | {}, {} | {} | {} | {} | {} | {} | \
                 {} + {} | {} + {} |",
                show(rate.0, 0),
                show(rate.1, 0),
                ratio(rate),
                show(p50.0, 2),
                show(p99.0, 2),
                show(p50.1, 2),
                show(p99.1, 2),
                ratio(p50),
                ratio(p99),
                show(cpu.0, 2),
                show(cpu.1, 2),
                ratio(cpu),
                show(server.0, 1),
                show(own.0, 1),
                show(server.1, 1),
                show(own.1, 1),
            )?;
        }
    }
    Ok(())
}

/// What is measured once of every cluster.
fn measures(text: &mut String, medians: &Figures) -> Result<()> {
    text.push_str("\n## Memory, disk, start, loss of the leader\n\n");
    text.push_str(
        "A restart stops all nodes as SIGKILL does and starts them again. The leader is killed as\n\
         SIGKILL does; the time ends with the first acknowledged write that began after the kill.\n\n",
    );
    text.push_str("| measure | nodes | etcd | hstore | ratio |\n| --- | --- | --- | --- | --- |\n");
    for (name, what, digits) in [
        (
            "resident memory of the largest node with all keys, MiB",
            What::Resident,
            0,
        ),
        (
            "bytes written to the disk of all nodes for a byte that is put, while loading",
            What::WrittenPerByte,
            2,
        ),
        (
            "first process to first acknowledged write, s",
            What::FirstWrite,
            3,
        ),
        ("first process until every node votes, s", What::Complete, 3),
        (
            "restart of all nodes to first acknowledged write, s",
            What::Restart,
            3,
        ),
        (
            "leader killed to first acknowledged write, s",
            What::LeaderKilled,
            3,
        ),
    ] {
        for layout in Layout::ALL {
            let pair = (
                at(medians, System::Etcd, layout, what),
                at(medians, System::Hstore, layout, what),
            );
            if pair == (None, None) {
                continue;
            }
            writeln!(
                text,
                "| {name} | {layout} | {} | {} | {} |",
                show(pair.0, digits),
                show(pair.1, digits),
                ratio(pair)
            )?;
        }
    }
    Ok(())
}

// What is said of a store above its figures.

const REDIS: &str = "\
    Redis with `appendfsync always`, which syncs what came in one turn of its loop at once: a\n\
    ceiling, without a quorum, revisions, history or typed messages.";

const CONSUL: &str = "\
    Consul replicates keys and values by Raft as well, and syncs them before it acknowledges. It is\n\
    asked over HTTP/1.1, where each client has a connection of its own and the generator works more\n\
    for a question, on the same cores: a part of the difference is that of the wires. Its version is\n\
    that of the list above, which may be years old.";

const RIVAL: &str = "\
    It speaks etcd's wire, is started with etcd's flags and asked the same as etcd. Whether what it\n\
    acknowledges is on the disk was not looked at. A size of cluster that is above and missing here\n\
    is one that it could not be brought to in every round.";

/// A store beside hstore, if it was measured.
fn beside(text: &mut String, options: &Options, medians: &Figures, system: System) -> Result<()> {
    let (title, about) = match system {
        // The tables above are theirs.
        System::Etcd | System::Hstore => return Ok(()),
        System::Redis => ("One node beside Redis".to_owned(), REDIS),
        System::Consul => ("Beside Consul".to_owned(), CONSUL),
        System::Rival(rival) => (format!("Beside {}", rival.name), RIVAL),
    };
    // One that starts and then takes nothing has figures of its start alone.
    let of_phases = medians
        .keys()
        .filter(|figure| matches!(figure.what, What::Of(..)));
    let layouts: BTreeSet<_> = of_phases
        .filter(|figure| figure.system == system)
        .map(|figure| figure.layout)
        .collect();
    if layouts.is_empty() {
        return Ok(());
    }
    let name = system.name();
    writeln!(
        text,
        "\n## {title}\n\n{about}\n\
         A dash: it failed there, or was not measured.\n\n\
         | nodes | operation | clients | {name} /s | hstore /s | ratio | {name} p50, p99 ms | \
         hstore p50, p99 ms | {name} CPU-s | hstore CPU-s | ratio |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |"
    )?;
    let mut memory = String::new();
    for layout in layouts {
        let of = |what| {
            (
                at(medians, system, layout, what),
                at(medians, System::Hstore, layout, what),
            )
        };
        for phase in options.phases(system, layout) {
            let of = |metric| of(What::Of(phase, metric));
            let (rate, cpu) = (of(Metric::PerSecond), of(Metric::Cpu));
            let (p50, p99) = (of(Metric::P50), of(Metric::P99));
            if rate == (None, None) {
                continue;
            }
            writeln!(
                text,
                "| {layout} | {phase} | {} | {} | {} | {}, {} | {}, {} | {} | {} | {} |",
                show(rate.0, 0),
                show(rate.1, 0),
                ratio(rate),
                show(p50.0, 2),
                show(p99.0, 2),
                show(p50.1, 2),
                show(p99.1, 2),
                show(cpu.0, 2),
                show(cpu.1, 2),
                ratio(cpu),
            )?;
        }
        let resident = of(What::Resident);
        if resident.0.is_some() {
            writeln!(
                memory,
                "- resident memory of the largest node of {layout} with all keys: {name} {} MiB, \
                 hstore {} MiB",
                show(resident.0, 0),
                show(resident.1, 0)
            )?;
        }
    }
    write!(text, "\n{memory}")?;
    Ok(())
}

fn at(medians: &Figures, system: System, layout: Layout, what: What) -> Option<f64> {
    let figure = Figure {
        system,
        layout,
        what,
    };
    medians.get(&figure).copied()
}

/// The median time of an append of 4 KiB and its `fdatasync`, in milliseconds.
pub(super) fn sync_ms(folder: &Path) -> Result<f64> {
    let mut file = tempfile::tempfile_in(folder)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let begin = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(begin.elapsed().as_secs_f64() * 1000.0);
    }
    times.sort_by(f64::total_cmp);
    Ok(times[times.len() / 2])
}

fn machine(sync_ms: f64) -> String {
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

fn show(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// What hstore has of what the other has.
fn ratio((other, hstore): (Option<f64>, Option<f64>)) -> String {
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
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn options(line: &[&str]) -> Options {
        Line::parse_from([&["bench"][..], line].concat()).options
    }

    #[test]
    fn a_figure_that_was_not_measured_is_a_dash() {
        assert_eq!(show(None, 2), "-");
        assert_eq!(ratio((Some(2.0), None)), "-");
        assert_eq!(ratio((Some(2.0), Some(3.0))), "1.50");
    }

    #[test]
    fn a_store_stands_beside_hstore_only_if_it_was_measured() {
        let options = options(&["--phase", "put | 64"]);
        let written = |medians: &Figures| {
            let mut text = String::new();
            beside(&mut text, &options, medians, System::Consul).unwrap();
            text
        };
        let figure = |system, nodes, what| Figure {
            system,
            layout: Layout::near(nodes),
            what,
        };
        let rate = What::Of(
            options.phases(System::Consul, Layout::near(1))[0],
            Metric::PerSecond,
        );
        let started = (figure(System::Consul, 1, What::FirstWrite), 1.0);
        assert_eq!(written(&Figures::from([started])), "");
        let text = written(&Figures::from([
            (figure(System::Consul, 1, What::Resident), 70.0),
            (figure(System::Consul, 1, rate), 2.0),
            (figure(System::Hstore, 1, rate), 3.0),
            (figure(System::Hstore, 3, rate), 4.0),
        ]));
        assert!(text.contains("| 1 | put | 64 | 2 | 3 | 1.50 |"), "{text}");
        assert!(!text.contains("| 3 | put"), "{text}");
        assert!(
            text.contains("of 1 with all keys: consul 70 MiB, hstore - MiB"),
            "{text}"
        );
        assert!(!text.contains("node of 3"), "{text}");
    }

    #[test]
    fn the_command_names_the_file_of_a_rival_and_not_its_folder() {
        // Tests run in the folder of their crate.
        let options = options(&["--rival", "mine=src/main.rs", "--nodes", "1"]);
        let written = command(&options).unwrap();
        let end = "--value-bytes 256 --rival mine=main.rs --nodes 1";
        assert!(written.ends_with(end), "{written}");
    }
}
