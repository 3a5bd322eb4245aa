//! `cargo xtask clients`: runs unmodified third-party clients against a three-node cluster.
//!
//! Each test program in `clients/` reads the cluster's addresses from `ENDPOINTS` and prints `name:
//! N passed, N failed` as its last line. With `--endpoints`, the same programs can run against
//! etcd. Without it, the examples of the applications guide run too.
//!
//! Invariants:
//! - Clients are installed in the target directory, at the versions pinned in the repository.
//! - A client that cannot run on this host is reported, and fails the task in CI.
//! - A client that prints no summary line has failed.

mod examples;
pub(crate) mod install;

pub(crate) use install::npm_install;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use hstore_harness::fleet::{Fleet, FleetConfig};
use hstore_harness::{shell, tools};

const NODES: u32 = 3;

const EXAMPLES: &str = "examples";

/// Time limit for each client.
const CLIENT_SECONDS_MAX: u32 = 180;

/// Options of `clients`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Test a running cluster at `host:port,host:port` instead of starting three nodes.
    #[arg(long)]
    endpoints: Option<String>,
    /// Run only clients whose name contains this string, such as `python` or `examples`.
    #[arg(long)]
    only: Option<String>,
}

struct Client {
    name: String,
    /// The test command, or the reason the client is unavailable.
    command: Result<Command>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct TestCounts {
    passed: u64,
    failed: u64,
}

/// Runs every client.
pub(crate) fn run(options: &Options) -> Result<()> {
    let only = options.only.as_deref().unwrap_or_default();
    if only != EXAMPLES {
        run_third_party(options, only)?;
    }
    if only == EXAMPLES || only.is_empty() && options.endpoints.is_none() {
        println!("{EXAMPLES}: {} passed, 0 failed", examples::run()?);
    }
    Ok(())
}

fn run_third_party(options: &Options, only: &str) -> Result<()> {
    let mut clients = install_clients(only)?;
    clients.retain(|client| client.name.contains(only));
    let runtime = hstore_harness::runtime()?;
    let (endpoints, fleet) = if let Some(endpoints) = &options.endpoints {
        (endpoints.clone(), None)
    } else {
        let config = FleetConfig::new(shell::server_or_debug_build(None)?, NODES);
        let fleet = runtime.block_on(Fleet::start(&config))?;
        let addresses: Vec<_> = fleet.endpoints.iter().map(ToString::to_string).collect();
        (addresses.join(","), Some(fleet))
    };
    let mut total = TestCounts::default();
    let mut missing = 0;
    for client in clients {
        match client.command {
            Err(error) => {
                println!("not run: {}: {error:#}", client.name);
                missing += 1;
            }
            Ok(mut command) => {
                let counts = run_client(&client.name, command.env("ENDPOINTS", &endpoints))?;
                total.passed += counts.passed;
                total.failed += counts.failed;
            }
        }
    }
    println!("clients: {} passed, {} failed", total.passed, total.failed);
    if total.failed > 0
        && let Some(fleet) = &fleet
    {
        println!("{}", runtime.block_on(fleet.log_tails()));
    }
    if missing > 0 && std::env::var_os("CI").is_some() {
        bail!("{missing} clients were not run");
    }
    match (total.passed, total.failed) {
        (0, 0) => bail!("no client was run"),
        (_, 0) => Ok(()),
        (_, failed) => bail!("{failed} client checks failed"),
    }
}

fn install_clients(only: &str) -> Result<Vec<Client>> {
    let dir = shell::root().join("testing/interop/clients");
    let target = shell::target()?;
    let mut clients = Vec::new();
    let system_etcdctl = shell::succeeds("etcdctl", &["version"])
        .then(|| PathBuf::from("etcdctl"))
        .context("etcdctl is not installed (package etcd-client)");
    for program in [system_etcdctl, tools::find("etcd", "etcdctl")] {
        let command = program.map(|program| {
            let mut command = Command::new(dir.join("etcdctl/run.sh"));
            command.env("ETCDCTL", program);
            command
        });
        clients.push(Client {
            name: "etcdctl".to_owned(),
            command,
        });
    }
    // The others take minutes to install.
    if only == "etcdctl" {
        return Ok(clients);
    }
    let requirements = dir.join("python/requirements.txt");
    let python = install::python(&requirements, &target.join("clients/python"));
    for script in ["etcd3_client.py", "aetcd_client.py", "etcd3gw_client.py"] {
        clients.push(Client {
            name: format!("python/{script}"),
            command: program(python.as_ref(), &dir.join("python").join(script)),
        });
    }
    let modules = install::node(&dir.join("node"), &target);
    let script = "etcd3_client.js";
    let node = modules.as_ref().map(|_| Path::new("node"));
    let command = program(node, &dir.join("node").join(script));
    clients.push(Client {
        name: format!("node/{script}"),
        command: command.map(|mut command| {
            command.env("NODE_PATH", modules.as_deref().unwrap_or(Path::new("")));
            command
        }),
    });
    let rust = install::rust(&dir.join("rust"), &target);
    clients.push(Client {
        name: "rust/etcd-client".to_owned(),
        command: rust.map(Command::new),
    });
    Ok(clients)
}

fn program(
    interpreter: Result<impl AsRef<Path>, &anyhow::Error>,
    script: &Path,
) -> Result<Command> {
    match interpreter {
        Err(error) => bail!("{error:#}"),
        Ok(interpreter) => {
            let mut command = Command::new(interpreter.as_ref());
            command.arg(script);
            Ok(command)
        }
    }
}

/// Runs a client, prints its output and returns its test counts.
fn run_client(name: &str, command: &mut Command) -> Result<TestCounts> {
    // `timeout` also kills the client's child processes.
    let mut bounded = Command::new("timeout");
    bounded
        .args(["--kill-after=5", &CLIENT_SECONDS_MAX.to_string()])
        .arg(command.get_program())
        .args(command.get_args())
        .stdin(Stdio::null())
        .stderr(Stdio::inherit());
    for (variable, value) in command.get_envs() {
        if let Some(value) = value {
            bounded.env(variable, value);
        }
    }
    let output = bounded
        .output()
        .with_context(|| format!("cannot start {name}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    let counts = stdout.lines().last().and_then(parse_summary);
    Ok(match counts {
        Some(counts) if output.status.success() == (counts.failed == 0) => counts,
        _invalid => {
            println!("{name}: no valid summary line ({})", output.status);
            TestCounts {
                passed: 0,
                failed: 1,
            }
        }
    })
}

/// Parses a line such as `name: 3 passed, 1 failed`.
fn parse_summary(line: &str) -> Option<TestCounts> {
    let (_name, counts) = line.rsplit_once(": ")?;
    let (passed, failed) = counts.split_once(", ")?;
    Some(TestCounts {
        passed: passed.strip_suffix(" passed")?.parse().ok()?,
        failed: failed.strip_suffix(" failed")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_summary_line() {
        let table = [
            ("a-client: 3 passed, 1 failed", Some((3, 1))),
            ("a: b: 0 passed, 0 failed", Some((0, 0))),
            ("a-client: 3 passed", None),
            ("3 passed, 1 failed", None),
            ("a-client: many passed, 1 failed", None),
            ("", None),
        ];
        for (line, counts) in table {
            let counts = counts.map(|(passed, failed)| TestCounts { passed, failed });
            assert_eq!(parse_summary(line), counts, "{line}");
        }
    }

    #[test]
    fn missing_summary_or_contradicting_exit_status_fails() {
        let table = [
            ("echo a: 3 passed, 0 failed", 3, 0),
            ("echo a: 3 passed, 0 failed; exit 1", 0, 1),
            ("echo a: 3 passed, 2 failed; exit 1", 3, 2),
            ("echo a: 3 passed, 2 failed", 0, 1),
            ("echo nothing", 0, 1),
        ];
        for (script, passed, failed) in table {
            let counts = run_client("a", Command::new("sh").args(["-c", script])).unwrap();
            assert_eq!(counts, TestCounts { passed, failed }, "{script}");
        }
    }
}
