//! Separate machines on one private network, made of namespaces and a bridge.
//!
//! The namespaces have no names and no link to the real host. They last only as long as their
//! processes, so a failed test leaves nothing behind, and no packet can leave.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Args, CommandOutput, Process, World, cli_binary, probe, server_binary, until};

/// The bridge's own address, at which `Network::serve_dns` listens.
const BRIDGE_IP: &str = "10.77.0.254";

/// A bridge that connects hosts.
pub struct Network {
    switch: Host,
    /// Carries the packets between sites.
    forwarder: Option<Process>,
}

/// A machine with its own addresses, host name, home directory and node registry.
pub struct Host {
    pub world: World,
    pub name: String,
    pub ip: Ipv4Addr,
    /// Holds the namespaces. It exits when its stdin closes, even if the test process is killed.
    holder: Process,
}

/// A running capture of all packets that cross the bridge.
pub struct Capture<'a> {
    switch: &'a Host,
    tcpdump: Process,
}

impl Network {
    /// Creates a network with hosts named a, b, ... at 10.77.0.1, 10.77.0.2, ... They have no
    /// default route. Fails without root or the required tools.
    pub fn with_hosts<const N: usize>() -> anyhow::Result<(Network, [Host; N])> {
        probe("unshare --net --mount --uts ip link add name br0 type bridge")?;
        probe("tcpdump --version")?;
        probe("dnsmasq --version")?;
        let switch = Host::new("switch", BRIDGE_IP.parse()?);
        // Without snooping, the bridge forwards multicast to every port.
        switch.shell(&format!(
            "ip link add name br0 up type bridge mcast_snooping 0
             ip address add {BRIDGE_IP}/24 dev br0"
        ));
        let hosts = std::array::from_fn(|index| {
            let name = char::from(b'a' + index as u8).to_string();
            let host = Host::new(&name, Ipv4Addr::new(10, 77, 0, index as u8 + 1));
            let pid = host.holder.id();
            let ip = host.ip;
            switch.shell(&format!(
                "ip link add name port-{name} up master br0 type veth peer name eth0 netns {pid}"
            ));
            host.shell(&format!(
                "ip address add {ip}/24 dev eth0; ip link set eth0 up"
            ));
            host
        });
        Ok((
            Network {
                switch,
                forwarder: None,
            },
            hosts,
        ))
    }

    /// Makes the switch drop the frames from and to `faulty` that exceed `mtu`, without telling a host.
    pub fn set_mtu(&self, hosts: &[Host], faulty: &Host, mtu: u32) {
        for host in hosts {
            // Otherwise a veth pair passes many segments as one packet, whatever its MTU.
            host.shell("ip link set eth0 gso_max_segs 1");
        }
        self.switch
            .shell(&format!("ip link set port-{} mtu {mtu}", faulty.name));
    }

    /// Moves each group of hosts to a bridge of its own, `round_trip` away from the others. Open
    /// connections survive. Fails without Python.
    pub fn split_into_sites(
        &mut self,
        sites: &[&[&Host]],
        round_trip: Duration,
    ) -> anyhow::Result<()> {
        probe("python3 --version")?;
        let delay = (round_trip / 2).as_secs_f64().to_string();
        let mut command = self
            .switch
            .command("python3", &["-c", include_str!("delay.py"), &delay]);
        let mut moves = Vec::new();
        for (site, hosts) in sites.iter().enumerate() {
            self.switch.shell(&format!(
                "ip link add name site{site} up type bridge
                 ip link add name uplink{site} up master site{site} type veth peer name wan{site}
                 ip link set wan{site} up"
            ));
            command.arg(format!("wan{site}"));
            let names = hosts.iter().map(|host| &host.name);
            moves.extend(names.map(|name| format!("link set port-{name} master site{site}")));
        }
        let forwarder = self.switch.world.spawn("delay", &mut command);
        self.forwarder.insert(forwarder).await_output("ready");
        self.switch
            .shell(&format!("ip -batch - <<<'{}'", moves.join("\n")));
        Ok(())
    }

    /// Silently drops all packets between a site and the others.
    pub fn cut_site(&self, site: usize) {
        self.switch
            .shell(&format!("ip link set uplink{site} nomaster"));
    }

    pub fn restore_site(&self, site: usize) {
        self.switch
            .shell(&format!("ip link set uplink{site} master site{site}"));
    }

    /// Starts the hosts' name server for the domain `test`, with records given as dnsmasq options.
    pub fn serve_dns(&self, records: &str) -> Process {
        let options = format!(
            "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/test/ {records}"
        );
        let mut command = self.switch.command("dnsmasq", options);
        let mut server = self.switch.world.spawn("dnsmasq", &mut command);
        server.await_output("started");
        server
    }

    pub fn capture(&self) -> Capture<'_> {
        let options = "-i br0 -n -U -B 16384 -Z root -w bridge.pcap";
        let mut command = self.switch.command("tcpdump", options);
        let mut tcpdump = self.switch.world.spawn("tcpdump", &mut command);
        tcpdump.await_output("listening on");
        Capture {
            switch: &self.switch,
            tcpdump,
        }
    }
}

impl Capture<'_> {
    /// Returns all packets so far as lossy text, and asserts that none was missed.
    pub fn finish(mut self) -> String {
        // tcpdump reads in batches, so a last packet shows when the file is complete.
        self.switch
            .shell("echo end-of-capture >/dev/udp/10.77.0.1/9");
        let packets = until("the capture is complete", || {
            let bytes = fs::read(self.switch.world.path("bridge.pcap")).unwrap();
            let text = String::from_utf8_lossy(&bytes);
            text.contains("end-of-capture").then(|| text.into_owned())
        });
        self.tcpdump.signal(super::Signal::TERM).unwrap();
        self.tcpdump.await_output("\n0 packets dropped by kernel");
        packets
    }
}

impl Host {
    /// Creates a host that has only a loopback interface. Fails without root or the required tools.
    pub fn isolated() -> anyhow::Result<Host> {
        probe("unshare --net --mount --uts ip link set lo up")?;
        Ok(Host::new("isolated", Ipv4Addr::LOCALHOST))
    }

    fn new(name: &str, ip: Ipv4Addr) -> Host {
        let world = World::new();
        world.file(
            "resolv.conf",
            format!("nameserver {BRIDGE_IP}\n").as_bytes(),
        );
        // Other sources, such as systemd-resolved, would query the real network.
        world.file("nsswitch.conf", b"hosts: files dns\n");
        world.file("hosts", b"127.0.0.1 localhost\n::1 localhost\n");
        // The namespace starts with copies of other tests' mounts, which would keep those in use.
        let script = format!(
            "findmnt -lno TARGET | grep /hstore-it- | xargs -r umount --lazy || true
             for file in resolv.conf nsswitch.conf hosts; do mount --bind $file /etc/$file; done
             hostname {name}; ip link set lo up; echo ready; exec cat"
        );
        let mut command = world.command("unshare", "--net --mount --uts sh -ec");
        let mut holder = world.spawn("holder", command.arg(script).stdin(Stdio::piped()));
        holder.await_output("ready");
        Host {
            world,
            name: name.to_owned(),
            ip,
            holder,
        }
    }

    /// Creates a command that runs on this host, in its home directory.
    pub fn command(&self, program: impl AsRef<OsStr>, args: impl Args) -> Command {
        let enter = format!("--target {} --net --mount --uts --wd", self.holder.id());
        let mut command = self.world.command("nsenter", enter);
        command
            .env("HOME", self.world.dir())
            .env_remove("HSTORE_NO_MDNS");
        command.arg(program).args(args.words());
        command
    }

    /// Runs a script, which must succeed.
    #[track_caller]
    pub fn shell(&self, script: &str) {
        let mut command = self.command("bash", &["-ec", script]);
        self.world.run(&mut command).ok();
    }

    /// Runs `hstore-server` to completion.
    pub fn server(&self, args: impl Args) -> CommandOutput {
        self.world.run(&mut self.command(server_binary(), args))
    }

    /// Runs `hstore-cli` to completion.
    pub fn cli(&self, args: impl Args) -> CommandOutput {
        self.world.run(&mut self.command(cli_binary(), args))
    }

    /// Starts `hstore-server` with exactly these arguments, and its output in `node.log`.
    pub fn launch(&self, args: impl Args) -> Process {
        let mut command = self.command(server_binary(), args);
        self.world.spawn("node", &mut command)
    }

    /// Like `launch`, and waits until the node is ready.
    #[track_caller]
    pub fn start(&self, args: impl Args) -> Process {
        let mut node = self.launch(args);
        node.await_ready();
        node
    }
}
