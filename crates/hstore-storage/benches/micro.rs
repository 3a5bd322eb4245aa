//! Times the microbenchmark workloads: `cargo bench -p hstore-storage --features micro [NAME]`.
//!
//! Timings are noisy, so regressions are checked by instruction count (`cargo xtask bench count`).
#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a benchmark reads the real clock and prints its results"
)]

use std::time::{Duration, Instant};

use hstore_storage::micro::WORKLOADS;

const SAMPLES: usize = 21;
const SAMPLE_TIME_MIN: Duration = Duration::from_millis(50);

fn main() {
    let (flags, names): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|it| it.starts_with('-'));
    // `cargo test --all-targets` also runs this program, but without the flag.
    if !flags.iter().any(|flag| flag == "--bench") {
        return;
    }
    for workload in WORKLOADS {
        let name = workload.name;
        if !names.is_empty() && !names.iter().any(|part| name.contains(part)) {
            continue;
        }
        let mut work = workload.begin();
        let mut time = |operations| {
            let start = Instant::now();
            work(operations);
            start.elapsed()
        };
        // Finding the size of a sample also warms up the workload.
        let mut operations = 1024;
        while time(operations) < SAMPLE_TIME_MIN {
            operations *= 2;
        }
        let mut samples = [(); SAMPLES].map(|()| time(operations));
        samples.sort_unstable();
        let [fastest, median, slowest] = [0, SAMPLES / 2, SAMPLES - 1]
            .map(|index| samples[index].as_nanos() as f64 / operations as f64);
        println!("{name:<20} {median:>10.1} ns  ({fastest:.1} to {slowest:.1})");
    }
}
