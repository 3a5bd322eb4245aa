//! Runs a microbenchmark workload so that `cargo xtask bench count` can count its instructions.
//!
//! `hstore-micro` lists the workloads. `hstore-micro NAME COUNT` runs `COUNT` operations of one.

use std::io::{self, Write as _};
use std::process::ExitCode;

use hstore_storage::micro::{WORKLOADS, Workload};

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => {
            let mut out = io::stdout().lock();
            for workload in WORKLOADS {
                writeln!(out, "{}\t{}", workload.name, workload.operation)?;
            }
            Ok(ExitCode::SUCCESS)
        }
        [name, count] => {
            let (Some(workload), Ok(count)) = (Workload::find(name), count.parse()) else {
                return Ok(ExitCode::FAILURE);
            };
            workload.begin()(count);
            Ok(ExitCode::SUCCESS)
        }
        _ => Ok(ExitCode::FAILURE),
    }
}
