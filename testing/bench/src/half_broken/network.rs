//! Three hosts and two name servers, in network namespaces that have no link to the real host.
//!
//! Host `i` has the name `n<i>.db.test`. It reaches its peers over a bridge, and has a second link
//! for clients, which no fault affects. The benchmark itself runs in the bridge's namespace.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Result;
use hstore_harness::process::Process;
use hstore_harness::wait::TIMEOUT;
use hstore_harness::{launch, shell};

pub(super) const HOSTS: usize = 3;

const NAME_SERVERS: [&str; 2] = ["10.77.0.253", "10.77.0.254"];

pub(super) fn host_name(host: usize) -> String {
    format!("n{host}.db.test")
}

pub(super) fn client_ip(host: usize) -> String {
    format!("10.78.{host}.1")
}

fn peer_ip(host: usize) -> String {
    format!("10.77.0.{}", host + 1)
}

/// An address whose packets every host loses.
const SILENT_IPV6: &str = "2001:db8::dead";

pub(super) struct Network {
    dir: PathBuf,
    /// Each holds the namespaces of one host, until its stdin closes.
    holders: Vec<Process>,
    name_servers: Vec<Process>,
}

impl Network {
    /// Creates the hosts. The calling process must have a network namespace of its own.
    pub(super) fn create(dir: &Path) -> Result<Network> {
        let resolvers = NAME_SERVERS.map(|ip| format!("nameserver {ip}\n"));
        fs::write(dir.join("resolv.conf"), resolvers.concat())?;
        fs::write(dir.join("nsswitch.conf"), "hosts: dns\n")?;
        run("ip link set lo up; ip link add name br0 up type bridge")?;
        for ip in NAME_SERVERS {
            run(&format!("ip address add {ip}/24 dev br0"))?;
        }
        let mut network = Network {
            dir: dir.to_owned(),
            holders: Vec::new(),
            name_servers: Vec::new(),
        };
        (0..HOSTS).try_for_each(|host| network.add_host(host))?;
        Ok(network)
    }

    fn add_host(&mut self, host: usize) -> Result<()> {
        let script = "for file in resolv.conf nsswitch.conf; do mount --bind $file /etc/$file; done
                      echo ready; exec cat";
        let mut command = launch::isolated("unshare", &self.dir);
        command.args(["--net", "--mount", "sh", "-ec", script]);
        let log = self.dir.join(format!("host{host}.log"));
        let mut holder = Process::start(command.stdin(Stdio::piped()), &log)?;
        holder.wait_for_output("ready", TIMEOUT)?;
        let pid = holder.id();
        self.holders.push(holder);
        run(&format!(
            "ip link add name port{host} up master br0 type veth peer name peers netns {pid}
             ip link add name client{host} up type veth peer name clients netns {pid}
             ip address add 10.78.{host}.2/24 dev client{host}"
        ))?;
        // With larger segments, a veth pair passes a packet whatever its MTU.
        let script = format!(
            "ip link set lo up; ip link set clients up; ip link set peers up gso_max_segs 1
             ip address add {}/24 dev peers; ip address add {}/24 dev clients
             ip address add 2001:db8::{}/64 dev peers nodad
             ip neighbor add {SILENT_IPV6} lladdr 02:00:00:00:00:01 dev peers",
            peer_ip(host),
            client_ip(host),
            host + 1
        );
        shell::read(self.command(host, &self.dir).args(["sh", "-ec", &script])).map(drop)
    }

    /// Returns a command that runs its arguments on `host`, in `dir`.
    pub(super) fn command(&self, host: usize, dir: &Path) -> Command {
        let mut command = launch::isolated("nsenter", dir);
        let target = format!("--target={}", self.holders[host].id());
        command.args([&target, "--net", "--mount", "--wd=."]);
        command
    }

    /// Removes all faults.
    pub(super) fn repair(&mut self) -> Result<()> {
        for host in 0..HOSTS {
            run(&format!(
                "ip link set port{host} mtu 1500; tc qdisc replace dev port{host} root pfifo"
            ))?;
        }
        self.start_name_servers("")
    }

    pub(super) fn silence_first_name_server(&self) -> Result<()> {
        self.name_servers[0].set_paused(true)
    }

    /// Gives every name an IPv6 address whose packets are lost.
    pub(super) fn publish_silent_ipv6(&mut self) -> Result<()> {
        self.start_name_servers(&format!(",{SILENT_IPV6}"))
    }

    /// Makes the bridge drop the large frames from and to `host`, without telling the sender.
    pub(super) fn lower_mtu(host: usize) -> Result<()> {
        run(&format!("ip link set port{host} mtu 1400"))
    }

    /// Limits the traffic from the peers to `host` to 10 Mbit/s.
    pub(super) fn limit_bandwidth(host: usize) -> Result<()> {
        run(&format!(
            "tc qdisc replace dev port{host} root tbf rate 10mbit burst 32kb latency 200ms"
        ))
    }

    fn start_name_servers(&mut self, more_addresses: &str) -> Result<()> {
        self.name_servers.clear();
        let options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/test/ \
                       --bind-interfaces";
        for ip in NAME_SERVERS {
            let mut command = Command::new("dnsmasq");
            command.args(options.split(' '));
            command.arg(format!("--listen-address={ip}"));
            for host in 0..HOSTS {
                let name = host_name(host);
                let address = peer_ip(host);
                command.arg(format!("--host-record={name},{address}{more_addresses}"));
            }
            let mut server = Process::start(&mut command, &self.dir.join(format!("{ip}.log")))?;
            server.wait_for_output("started", TIMEOUT)?;
            self.name_servers.push(server);
        }
        Ok(())
    }
}

fn run(script: &str) -> Result<()> {
    shell::read(Command::new("sh").args(["-ec", script])).map(drop)
}
