//! Installs hstore outside the checkout as a user would, and runs a cluster from that copy.
//!
//! Invariant: the nodes listen on free loopback ports and do not outlive the check.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::net::{self, AddressFamily, SocketType};

use super::target::Target;
use super::{PROGRAMS, notices, tree};
use crate::shell;

const START_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The subdirectory of the target directory in which `install-check` leaves the programs.
pub(crate) const INSTALLED: &str = "installed";

/// Extracts a tarball without its top-level directory.
pub(crate) fn unpack(tarball: &Path, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    shell::run(
        Command::new("tar")
            .current_dir(dir)
            .args(["--extract", "--strip-components=1", "--file"])
            .arg(tarball),
    )
}

/// Unpacks the packages and runs a cluster from each.
pub(super) fn packages(target: Target<'_>, tarball: &Path, deb: &Path, rpm: &Path) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    unpack(tarball, dir)?;
    shell::run(Command::new("dpkg-deb").arg("--extract").args([deb, dir]))?;
    super::rpm::unpack(rpm, &dir.join("rpm"))?;
    for (package, prefix) in [
        (tarball, dir),
        (deb, &dir.join("usr")),
        (rpm, &dir.join("rpm/usr")),
    ] {
        let server = |prefix: &Path| fs::read(prefix.join("bin/hstore-server"));
        ensure!(
            server(prefix)? == server(dir)?,
            "{} has another server",
            package.display()
        );
        let licenses = [notices::OWN, notices::CRATES, notices::RUST_STD].into_iter();
        let licenses = licenses.chain(target.is_static.then_some(notices::GLIBC));
        let licenses = licenses.map(|name| format!("{}/{name}", tree::LICENSES));
        for path in licenses.chain([tree::UNIT, tree::MAN_PAGES].map(str::to_owned)) {
            let is_present = prefix.join(&path).exists();
            ensure!(is_present, "{} lacks {path}", package.display());
        }
        run_cluster(target, &prefix.join("bin"))?;
        println!("dist: ran three nodes from {}", package.display());
    }
    Ok(())
}

/// `cargo xtask install-check`: builds the packaged client library, then installs the committed
/// programs with `cargo install --git` and runs a cluster.
pub(crate) fn installation(is_debug: bool) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path();
    let root = shell::target()?.join(INSTALLED);
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    let crates = ["hstore-core", "hstore-net", "hstore-proto", "hstore-client"];
    // In a used target directory, cargo could reuse an older package with the same version.
    shell::run(
        shell::cargo()
            .args(["package", "--locked", "--allow-dirty", "--target-dir"])
            .arg(dir.join("package"))
            .args(crates.map(|name| format!("--package={name}"))),
    )?;
    // Outside the checkout, `.cargo/config.toml` does not apply. Without `--locked`, neither does
    // the lock file.
    shell::run(
        shell::cargo()
            .current_dir(dir)
            .args(["install", "--target-dir=target", "--root"])
            .arg(&root)
            .arg(format!("--git=file://{}", shell::root().display()))
            .args(is_debug.then_some("--debug"))
            .args(PROGRAMS),
    )?;
    run_cluster(Target::HOST, &root.join("bin"))?;
    println!("install-check: passed");
    Ok(())
}

/// A server process, killed on drop.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        // Both fail only if the process is already gone.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Starts three nodes from the programs in `bin`, writes a key and reads it from each node.
fn run_cluster(target: Target<'_>, bin: &Path) -> Result<()> {
    let home = tempfile::tempdir()?;
    let command = |program: &str| {
        let mut command = target.command(&bin.join(program));
        command.current_dir(home.path()).stdin(Stdio::null());
        command.env_clear().env("HOME", home.path());
        command.env("HSTORE_RUNTIME_DIR", home.path().join("runtime"));
        command
    };
    let mut nodes = Vec::new();
    let mut addresses = Vec::<String>::new();
    for name in ["n1", "n2", "n3"] {
        let (_client, client) = reserve_address()?;
        let (_peer, peer) = reserve_address()?;
        let mut server = command("hstore-server");
        match addresses.first() {
            None => server.arg("start"),
            Some(first) => server.args(["join", first]),
        };
        let log = home.path().join(format!("{name}.log"));
        let file = File::create(&log)?;
        server
            .arg(format!("--name={name}"))
            .args([
                format!("--listen={client}"),
                format!("--peer-listen={peer}"),
            ])
            .stdout(file.try_clone()?)
            .stderr(file);
        let mut node = Node(server.spawn()?);
        let start = Instant::now();
        while !is_ready(client).unwrap_or(false) {
            ensure!(
                node.0.try_wait()?.is_none() && start.elapsed() < START_TIMEOUT,
                "{name} did not become a voter:\n{}",
                fs::read_to_string(&log)?
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        nodes.push(node);
        addresses.push(client.to_string());
    }
    let cli = |host: &str, arguments: &[&str]| {
        shell::read(
            command("hstore-cli")
                .args(["--output=raw", "-h", host])
                .args(arguments),
        )
    };
    cli(&addresses[0], &["set", "key", "value"])?;
    for address in &addresses {
        let value = cli(address, &["get", "key"])?;
        ensure!(value.trim() == "value", "{address} returned {value:?}");
    }
    Ok(())
}

/// Binds a socket to a free port. The kernel assigns that port to no other socket, but a server can
/// still listen on it.
fn reserve_address() -> Result<(OwnedFd, SocketAddr)> {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0)))?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    let address = net::getsockname(&socket)?.try_into()?;
    Ok((socket, address))
}

/// Returns whether the node is a voter with a quorum.
fn is_ready(address: SocketAddr) -> Result<bool> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(START_TIMEOUT))?;
    write!(stream, "GET /readyz HTTP/1.1\r\nhost: {address}\r\n\r\n")?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    Ok(&status == b"HTTP/1.1 200")
}
