//! Three members of either store, started with the same etcd flags and with mutual TLS.
//!
//! The peer certificates contain only host names. Each log passes through a pipe, as under a
//! container runtime.

use std::fs;
use std::io::{PipeWriter, pipe};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use hstore_client::Tls;
use hstore_harness::fleet::NodeConnection;
use hstore_harness::process::Process;
use hstore_harness::wait::eventually;
use hstore_proto::etcdserverpb::StatusResponse;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

use super::network::{HOSTS, Network, client_ip, host_name};

/// On slow disks, a cluster takes a minute to form.
const START_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) struct Members {
    processes: [Option<Process>; HOSTS],
    /// For each member, the command that runs its arguments as the server.
    pub(super) wrappers: [Vec<String>; HOSTS],
    logs: Vec<LogPipe>,
    /// The processes that keep the log pipes full.
    fillers: Vec<Process>,
    program: PathBuf,
    tls: Tls,
    dir: TempDir,
}

struct LogPipe {
    reader: Process,
    writer: PipeWriter,
}

impl Members {
    /// Creates the certificates and the log pipes under `parent`, but starts no server.
    pub(super) fn prepare(program: PathBuf, parent: &Path) -> Result<Members> {
        let dir = TempDir::with_prefix_in("members-", parent)?;
        let mut logs = Vec::new();
        for host in 0..HOSTS {
            let (input, writer) = pipe()?;
            let file = dir.path().join(format!("n{host}.log"));
            let reader = Process::start(Command::new("cat").stdin(input), &file)?;
            logs.push(LogPipe { reader, writer });
        }
        Ok(Members {
            processes: Default::default(),
            wrappers: Default::default(),
            logs,
            fillers: Vec::new(),
            program,
            tls: write_certificates(dir.path())?,
            dir,
        })
    }

    /// Starts a member, without waiting for it.
    pub(super) fn start(&mut self, network: &Network, host: usize) -> Result<()> {
        let peer_url = |host: usize| format!("https://{}:2380", host_name(host));
        let cluster: Vec<_> = (0..HOSTS)
            .map(|it| format!("n{it}={}", peer_url(it)))
            .collect();
        let mut command = network.command(host, self.dir.path());
        command.args(["sh", "-c", r#"exec "$@" 2>&1"#, "sh"]);
        command.args(&self.wrappers[host]).arg(&self.program);
        let flags = format!(
            "--name=n{host} --data-dir=n{host} --initial-cluster={} \
             --listen-client-urls=https://{ip}:2379 --advertise-client-urls=https://{ip}:2379 \
             --listen-peer-urls=https://0.0.0.0:2380 --initial-advertise-peer-urls={} \
             --client-cert-auth --trusted-ca-file=ca.pem --cert-file=client.pem --key-file=client.key \
             --peer-client-cert-auth --peer-trusted-ca-file=ca.pem \
             --peer-cert-file=n{host}.pem --peer-key-file=n{host}.key",
            cluster.join(","),
            peer_url(host),
            ip = client_ip(host),
        );
        command.args(flags.split(' '));
        command.stdout(self.logs[host].writer.try_clone()?);
        let log = self.dir.path().join("launch.log");
        self.processes[host] = Some(Process::start_logging_stderr(&mut command, &log)?);
        Ok(())
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.processes[host] = None;
    }

    /// Stops the reader of every log, and fills the pipes.
    pub(super) fn fill_log_pipes(&mut self) -> Result<()> {
        for log in &self.logs {
            log.reader.set_paused(true)?;
            let mut command = Command::new("yes");
            command.stdout(log.writer.try_clone()?);
            let errors = self.dir.path().join("launch.log");
            self.fillers
                .push(Process::start_logging_stderr(&mut command, &errors)?);
        }
        Ok(())
    }

    /// Returns a new connection to a member.
    pub(super) fn connect(&self, host: usize) -> NodeConnection {
        let ip = client_ip(host).parse().expect("the address is valid");
        NodeConnection::with_tls(SocketAddr::new(ip, 2379), Some(&self.tls))
    }

    pub(super) async fn statuses(&self) -> Vec<Option<StatusResponse>> {
        join_all((0..HOSTS).map(async |host| self.connect(host).etcd_status().await)).await
    }

    /// Waits until all members are voters that follow one leader, and returns that leader.
    pub(super) async fn wait_until_formed(&self) -> Result<usize> {
        let check = || async {
            let statuses: Option<Vec<_>> = self.statuses().await.into_iter().collect();
            let statuses = statuses.context("a member does not respond")?;
            let leader = statuses[0].leader;
            let follows = |status: &StatusResponse| status.leader == leader && !status.is_learner;
            ensure!(statuses.iter().all(follows), "a member is not a voter yet");
            let position = statuses.iter().position(|it| member_id(it) == leader);
            position.context("there is no leader")
        };
        let leader = eventually(START_TIMEOUT, check).await;
        leader.with_context(|| format!("the log of n0:\n{}", self.logs[0].reader.output()))
    }
}

pub(super) fn member_id(status: &StatusResponse) -> u64 {
    status.header.as_ref().map_or(0, |header| header.member_id)
}

/// Writes a certificate for each member's peer port, and one for the client ports and the clients.
fn write_certificates(dir: &Path) -> Result<Tls> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "ca");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    fs::write(dir.join("ca.pem"), ca.pem())?;
    let issue = |name: &str, hosts: Vec<String>| -> Result<(String, String)> {
        let mut params = CertificateParams::new(hosts)?;
        let key = KeyPair::generate()?;
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &ca)?.pem();
        let key = key.serialize_pem();
        fs::write(dir.join(format!("{name}.pem")), &certificate)?;
        fs::write(dir.join(format!("{name}.key")), &key)?;
        Ok((certificate, key))
    };
    for host in 0..HOSTS {
        issue(&format!("n{host}"), vec![host_name(host)])?;
    }
    let (certificate, key) = issue("client", (0..HOSTS).map(client_ip).collect())?;
    let identity = (certificate.as_bytes(), key.as_bytes());
    Ok(Tls::from_pem(Some(ca.pem().as_bytes()), Some(identity))?)
}
