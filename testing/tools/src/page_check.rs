//! `cargo xtask page-check`: tests the dashboard in a browser.
//!
//! The script in `clients/page` reads addresses from `NODES`, `TLS_NODE` and `DEMO`, drives
//! Chromium and Firefox, and prints `page: N passed, N failed` as its last line. It kills and starts nodes
//! through the dashboard, so the nodes run detached.
//!
//! Invariants:
//! - The browser driver is installed in the target directory, at the pinned version.
//! - No node outlives the task.
//! - A missing browser is reported, and fails the task in CI.
//! - Screenshots are saved in the target directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use hstore_harness::process::{Process, tail};
use hstore_harness::wait::{TIMEOUT, poll};
use hstore_harness::{launch, shell};

use crate::clients::npm_install;

const NODES: u32 = 3;

/// Time limit for the whole browser test.
const SECONDS_MAX: u32 = 900;

/// Path of Chromium on Debian.
const BROWSER: &str = "/usr/bin/chromium";

/// Path of Firefox on Debian.
const FIREFOX: &str = "/usr/bin/firefox-esr";

/// Options of `page-check`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only checks whose name contains this string.
    #[arg(long)]
    only: Option<String>,
}

/// Starts two clusters and a demo, and runs the browser checks against them.
pub(crate) fn run(options: &Options) -> Result<()> {
    let dir = match install_driver() {
        Ok(dir) => dir,
        Err(error) if std::env::var_os("CI").is_none() => {
            println!("not run: page: {error:#}");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let cluster = DetachedCluster::start(&[])?;
    let tls_cluster = DetachedCluster::start(&["--tls"])?;
    let (_demo, demo_address) = start_demo(&cluster)?;
    let mut check = Command::new("timeout");
    check
        .args(["--kill-after=5", &SECONDS_MAX.to_string(), "node"])
        .arg(shell::root().join("testing/interop/clients/page/check.mjs"))
        .env("NODES", cluster.addresses.join(","))
        .env("TLS_NODE", &tls_cluster.addresses[0])
        .env("TLS_PASSWORD", tls_cluster.create_admin()?)
        .env("TLS_CREDENTIALS", tls_cluster.credentials())
        .env("DEMO", demo_address)
        .env("OUT", &dir)
        .env("MODULES", dir.join("node_modules"))
        .env("BROWSER", BROWSER)
        .env("FIREFOX", FIREFOX);
    if let Some(only) = &options.only {
        check.env("ONLY", only);
    }
    let result = shell::run(check.stdin(Stdio::null()));
    println!("screenshots are in {}", dir.display());
    if result.is_err() {
        cluster.print_logs();
        tls_cluster.print_logs();
    }
    result
}

/// Installs the browser driver and returns its directory, which also receives the screenshots.
fn install_driver() -> Result<PathBuf> {
    for (program, package) in [(BROWSER, "chromium"), (FIREFOX, "firefox-esr")] {
        if !Path::new(program).exists() {
            bail!("{program} not found (package {package})");
        }
    }
    let dir = shell::target()?.join("page-check");
    npm_install(
        &shell::root().join("testing/interop/clients/page/package.json"),
        &dir,
    )?;
    Ok(dir)
}

/// Nodes started with `--detach` and killed on drop.
struct DetachedCluster {
    server: PathBuf,
    dir: tempfile::TempDir,
    addresses: Vec<String>,
}

impl DetachedCluster {
    fn start(founder_flags: &[&str]) -> Result<DetachedCluster> {
        let dir = tempfile::Builder::new().prefix("hstore-page-").tempdir()?;
        let server = shell::server_or_debug_build(None)?;
        let mut cluster = DetachedCluster {
            server,
            dir,
            addresses: Vec::new(),
        };
        for number in 1..=NODES {
            let address = cluster.add(number, if number == 1 { founder_flags } else { &[] })?;
            cluster.addresses.push(address);
        }
        Ok(cluster)
    }

    /// Returns a server command with a private runtime directory, which isolates node discovery.
    fn command(&self) -> Command {
        let mut command = launch::command(&self.server, self.dir.path());
        // Explicit timing disables early elections, which a busy debug build could cause.
        command.env("HSTORE_HEARTBEAT", "100ms");
        command
    }

    fn data(&self, number: u32) -> PathBuf {
        self.dir.path().join(format!("n{number}"))
    }

    /// Starts a node and returns its client address.
    fn add(&self, number: u32, flags: &[&str]) -> Result<String> {
        let subcommand = if number == 1 { "start" } else { "join" };
        let mut command = self.command();
        command.args([
            subcommand,
            "--detach",
            "--output",
            "json",
            "--listen",
            "127.0.0.1:0",
        ]);
        command.args(["--name", &format!("n{number}"), "--data"]);
        let banner = shell::read(command.arg(self.data(number)).args(flags))?;
        let banner: serde_json::Value = serde_json::from_str(&banner)
            .with_context(|| format!("n{number} printed invalid JSON: {banner}"))?;
        let address = banner["client"]
            .as_str()
            .context("missing client address")?;
        let address = address.split_once("://").map_or(address, |(_, rest)| rest);
        Ok(address.to_owned())
    }

    fn credentials(&self) -> PathBuf {
        self.dir.path().join("credentials")
    }

    /// Creates the user `admin` with the root role and returns its password.
    fn create_admin(&self) -> Result<String> {
        let dir = self.credentials();
        let mut command = self.command();
        command.args(["credentials", "admin", "--role", "root", "--dir"]);
        shell::read(command.arg(&dir))?;
        let password = std::fs::read_to_string(dir.join("password"))?;
        Ok(password.trim().to_owned())
    }

    fn print_logs(&self) {
        for number in 1..=NODES {
            let log = self.data(number).join("server.log");
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            println!("== n{number}\n{}", tail(&text));
        }
    }
}

impl Drop for DetachedCluster {
    fn drop(&mut self) {
        for number in 1..=NODES {
            // The exit status is ignored, because the node may already be stopped.
            let mut command = self.command();
            command.args(["kill", &format!("n{number}")]);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            if let Err(error) = command.status() {
                println!("n{number} may still be running: {error}");
            }
        }
    }
}

/// Starts the demo and returns its dashboard address. Killing it also removes its nodes and files.
fn start_demo(cluster: &DetachedCluster) -> Result<(Process, String)> {
    let log = cluster.dir.path().join("demo.log");
    let demo = Process::start(cluster.command().args(["demo", "--no-open"]), &log)?;
    let address = poll("the demo prints its address", 2 * TIMEOUT, || {
        let output = demo.output();
        let (_, rest) = output.split_once("dashboard  http://")?;
        Some(rest.split_once('\n')?.0.to_owned())
    })
    .with_context(|| demo.output())?;
    Ok((demo, address))
}
