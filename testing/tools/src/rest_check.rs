//! `cargo xtask rest-check`: fuzzes a node's REST API from its OpenAPI document.
//!
//! Schemathesis, installed from PyPI into the target directory, reads `/openapi.json` and sends
//! valid and invalid requests to every operation that is not excluded from fuzzing.
//!
//! The task fails if:
//! - A response has an undocumented status, content type or schema. Status 500 is never documented.
//! - The node restarts, stops responding or exceeds its memory limit.
//! - Too few requests were generated.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_harness::shell;

use crate::clients::install;

/// The applicable Schemathesis checks. The others assume that every well-formed request succeeds.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_headers_conformance,response_schema_conformance,\
                      negative_data_rejection,unsupported_method,allow_header_conformance,bounded";

/// Time limit for the whole run.
const SECONDS_MAX: u32 = 600;

/// Longer than the deadline of any generated request.
const REQUEST_SECONDS_MAX: u32 = 30;

/// Memory limit for the node, allowing for a debug build.
const RESIDENT_MIB_MAX: u64 = 1024;

/// Options of `rest-check`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Maximum number of generated requests per operation and phase.
    #[arg(long, default_value_t = 60)]
    examples: u32,
    /// Seed for request generation.
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// Fail if fewer requests than this were generated.
    #[arg(long, default_value_t = 2000)]
    at_least: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let sources = shell::root().join("testing/interop/clients/openapi");
    let target = shell::target()?;
    let requirements = sources.join("requirements.txt");
    let python = install::python(&requirements, &target.join("clients/openapi"));
    let python = match python {
        Ok(python) => python,
        Err(error) if std::env::var_os("CI").is_none() => {
            println!("not run: schemathesis: {error:#}");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let config = FleetConfig::new(shell::server_or_debug_build(None)?, 1);
    let runtime = hstore_harness::runtime()?;
    let fleet = runtime.block_on(Fleet::start(&config))?;
    let before = runtime.block_on(process_info(&fleet))?;
    let address = fleet.endpoints.first().context("the fleet has no nodes")?;
    let dir = tempfile::tempdir()?;
    // `timeout` also kills the tool's child processes.
    let mut tool = Command::new("timeout");
    tool.args(["--kill-after=5", &SECONDS_MAX.to_string()])
        .arg(python.with_file_name("schemathesis"))
        .arg("--config-file")
        .arg(sources.join("schemathesis.toml"))
        .args(["--no-color", "run"])
        .arg(format!("http://{address}/openapi.json"))
        .args(["--checks", CHECKS])
        .args(["--exclude-by", "/x-hstore-not-made-up == true"])
        .args(["--phases", "coverage,fuzzing"])
        .args(["--max-examples", &options.examples.to_string()])
        .args(["--seed", &options.seed.to_string()])
        .args(["--generation-database", "none"])
        .args(["--request-timeout", &REQUEST_SECONDS_MAX.to_string()])
        .args(["--suppress-health-check", "all"])
        // Use one worker, because the parser of Python 3.11 is not thread-safe.
        .args(["--warnings", "off", "--workers", "1"])
        .env("SCHEMATHESIS_HOOKS", sources.join("hooks.py"))
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .stderr(Stdio::inherit());
    let output = tool.output().context("cannot start schemathesis")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    let after = runtime.block_on(process_info(&fleet));
    if after.as_ref().ok().map(|process| process.id) != Some(before.id) {
        let tails = runtime.block_on(fleet.log_tails());
        bail!("the node did not survive the run: {after:?}\n{tails}");
    }
    let after = after?;
    println!("the node uses {} MiB", after.resident_mib);
    if after.resident_mib > RESIDENT_MIB_MAX {
        bail!("the node uses more than {RESIDENT_MIB_MAX} MiB");
    }
    if !output.status.success() {
        bail!("schemathesis found failures or timed out; see above");
    }
    match request_count(&stdout) {
        Some(requests) if requests >= options.at_least => Ok(()),
        count => bail!("generated {count:?} requests, need {}", options.at_least),
    }
}

#[derive(Debug)]
struct Process {
    id: u32,
    resident_mib: u64,
}

/// Returns the process ID and memory usage of the only node. Fails if it does not respond.
async fn process_info(fleet: &Fleet) -> Result<Process> {
    let statuses = fleet.statuses().await;
    let response = statuses.into_iter().next().flatten();
    let info = response.and_then(|status| status.process);
    let info = info.context("the node is not responding")?;
    let node = fleet.node(0);
    let process = node.process().context("the node is not running")?;
    Ok(Process {
        id: info.pid,
        resident_mib: process.resident_bytes()? >> 20,
    })
}

/// Parses the request count from a line such as `1337 generated, 1337 passed`.
fn request_count(stdout: &str) -> Option<u64> {
    stdout.lines().find_map(|line| {
        let (count, rest) = line.trim().split_once(' ')?;
        let count = rest.starts_with("generated").then_some(count)?;
        count.replace(',', "").parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_request_count() {
        let stdout =
            "Failures:\n  8\n\nTest cases:\n  1,337 generated, 9 found 10 failures\n\nSeed: 1\n";
        assert_eq!(request_count(stdout), Some(1337));
        assert_eq!(request_count("Test cases:\n  none generated\n"), None);
        assert_eq!(request_count(""), None);
    }
}
