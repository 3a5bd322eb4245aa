//! The command lines that start hstore and etcd nodes. No flag here affects guarantees.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;
use hstore_links::Addresses;

use crate::process::Process;

/// Creates a command whose node registry and contexts are in `dir`, so it reaches no other nodes.
pub fn command(program: impl AsRef<OsStr>, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env("HSTORE_RUNTIME_DIR", dir.join("runtime"))
        .env("XDG_CONFIG_HOME", dir.join("config"))
        .env("XDG_STATE_HOME", dir.join("state"))
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());
    command
}

/// Like `command`, but runs in `dir` and inherits no settings of hstore or etcd.
pub fn isolated(program: impl AsRef<OsStr>, dir: &Path) -> Command {
    let mut command = command(program, dir);
    for (name, _) in std::env::vars_os() {
        let has_prefix = |prefix| name.to_string_lossy().starts_with(prefix);
        if ["HSTORE_", "ETCD_", "ETCDCTL_"].into_iter().any(has_prefix)
            && name != "HSTORE_RUNTIME_DIR"
        {
            command.env_remove(name);
        }
    }
    command.current_dir(dir);
    command
}

/// Appends the flags of an hstore node to a `start` or `join` command.
pub fn hstore(command: &mut Command, name: &str, data: &Path, addresses: &Addresses) {
    command
        .args(["--name", name, "--data"])
        .arg(data)
        .args(["--listen", &addresses.client.to_string()])
        .args(["--peer-listen", &addresses.peer.to_string()]);
    if addresses.client_told != addresses.client {
        command.args(["--advertise", &addresses.client_told.ip().to_string()]);
    }
}

/// Starts an etcd cluster of one member for a test, without waiting for it.
pub fn start_etcd(
    command: &mut Command,
    data: &Path,
    addresses: Addresses,
    scheme: &str,
    log: &Path,
) -> Result<Process> {
    etcd(command, data, &[addresses], 0, scheme);
    // At the default cost, hashing takes half the time of a test that logs in for each command.
    Process::start(command.arg("--bcrypt-cost=4"), log)
}

/// Appends the flags of the etcd node `members[index]`, whose client URL has the given scheme.
pub fn etcd(command: &mut Command, data: &Path, members: &[Addresses], index: usize, scheme: &str) {
    etcd_with_schemes(command, data, members, index, (scheme, "http"));
}

/// Like `etcd`, with the schemes of the client and the peer URLs.
pub(crate) fn etcd_with_schemes(
    command: &mut Command,
    data: &Path,
    members: &[Addresses],
    index: usize,
    (scheme, peer_scheme): (&str, &str),
) {
    let cluster: Vec<_> = (1..)
        .zip(members)
        .map(|(number, member)| format!("n{number}={peer_scheme}://{}", member.peer_told))
        .collect();
    let own = members[index];
    command.arg("--data-dir").arg(data).args([
        format!("--name=n{}", index + 1),
        format!("--listen-client-urls={scheme}://{}", own.client),
        format!("--advertise-client-urls={scheme}://{}", own.client_told),
        format!("--listen-peer-urls={peer_scheme}://{}", own.peer),
        format!(
            "--initial-advertise-peer-urls={peer_scheme}://{}",
            own.peer_told
        ),
        format!("--initial-cluster={}", cluster.join(",")),
    ]);
    command.args(["--initial-cluster-state=new", "--logger=zap"]);
}
