//! With etcd's command line, the defaults of flags and sockets are those of a real etcd 3.5.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use hstore_harness::tools;
use hstore_harness::world::{
    Process, World, authenticate, http_with, manual_page, probe, require, runtime, server_binary,
    until, wait_for,
};
use hstore_proto::etcdserverpb::LeaseKeepAliveRequest;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use serde_json::Value;

use crate::etcd_mode::{client, etcd, launch_member_with};

/// The flags whose default is a name or an address, which a test cannot use.
const IDENTITY: [&str; 7] = [
    "--name",
    "--data-dir",
    "--listen-client-urls",
    "--listen-peer-urls",
    "--advertise-client-urls",
    "--initial-advertise-peer-urls",
    "--initial-cluster",
];

/// Returns the flags in `etcd --help` that have a default, with that default.
fn etcd_defaults(world: &World, etcd: &Path) -> Vec<(String, String)> {
    let mut help = world.command("sh", &["-c", r#""$0" --help 2>&1"#]);
    let help = world.run(help.arg(etcd)).ok();
    let flags = help.lines().filter(|line| line.starts_with("  --"));
    let flags = flags.filter_map(|line| line.trim().split_once(' '));
    flags
        .map(|(flag, value)| match value.trim_matches('\'') {
            "math.MaxUint32" => (flag.to_owned(), u32::MAX.to_string()),
            value => (flag.to_owned(), value.to_owned()),
        })
        .filter(|(flag, value)| !value.is_empty() && !IDENTITY.contains(&flag.as_str()))
        .collect()
}

/// Starts a node, and returns its log and its settings with their origins.
fn settings_with(world: &World, name: &str, flags: &[(String, String)]) -> (String, Value) {
    let mut command = etcd(world, name, "http", &format!("--name {name}"));
    command.args(flags.iter().map(|(flag, value)| format!("{flag}={value}")));
    let mut node = world.spawn(name, &mut command);
    node.await_output("ready to serve client requests");
    let host = client(world, name);
    let print = format!("config print --origin --node {name} -h {host} -o json");
    (node.output(), world.server(print).json())
}

/// Returns whether the first cell of a row under "Defaults" names `flag`, and the last gives a reason.
fn has_reason(flag: &str) -> bool {
    let page = manual_page("etcd-compatibility.md");
    let (_, section) = page.split_once("### Defaults\n").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with("### "));
    let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    cells
        .filter(|cells| cells.len() == 6 && !cells[4].is_empty())
        .any(|cells| {
            let mut names = cells[1].split('`').skip(1).step_by(2);
            names.any(|name| match name.strip_suffix('*') {
                Some(prefix) => flag.starts_with(prefix),
                None => flag == name,
            })
        })
}

#[test]
fn every_default_is_etcds_or_has_a_reason() {
    let real = require!(tools::find("etcd", "etcd"));
    let world = World::with_default_failover();
    let flags = etcd_defaults(&world, &real);
    assert!(flags.len() > 40, "{flags:?}");
    let (_, omitted) = settings_with(&world, "a", &[]);
    let (log, stated) = settings_with(&world, "b", &flags);
    let reference = manual_page("reference/settings.md");
    let mut differences = Vec::new();
    for (flag, value) in &flags {
        let is_off = ["false", "0", "0s"].contains(&value.as_str());
        if log.contains(&format!("{flag} is ignored")) && !is_off {
            differences.push(flag.clone());
        }
    }
    for (key, setting) in stated.as_object().unwrap() {
        let [origin, value] = ["origin", "value"].map(|it| setting[it].as_str().unwrap());
        let row = format!("| `--{key} ");
        let row = reference.lines().find(|line| line.starts_with(&row));
        if flags.iter().any(|(flag, _)| flag == origin) {
            let is_same = match omitted[key]["value"].as_str() {
                Some(default) => default == value,
                // The node applies the default of such a setting only where it uses it.
                None => {
                    value == "false"
                        || row.is_some_and(|it| it.contains(&format!("[default: {value}]")))
                }
            };
            differences.extend((!is_same).then(|| origin.to_owned()));
        } else if origin == "default" && row.is_some() && !["off", "false"].contains(&value) {
            // No flag of etcd replaces this default of hstore.
            differences.push(format!("HSTORE_{}", key.to_uppercase().replace('-', "_")));
        }
    }
    differences.retain(|name| !has_reason(name));
    assert!(
        differences.is_empty(),
        "use etcd's default, or give a reason in docs/etcd-compatibility.md: {differences:?}"
    );
}

/// Returns the backlog of each listening socket of a process.
fn backlogs(process: &Process) -> Vec<String> {
    let sockets = probe("ss --no-header --listening --numeric --processes --tcp --unix").unwrap();
    let owner = format!("pid={},", process.id());
    let own = sockets.lines().filter(|line| line.contains(&owner));
    let fields = own.map(|line| line.split_whitespace().collect::<Vec<_>>());
    fields
        .filter(|fields| fields[1] == "LISTEN")
        .map(|fields| fields[3].to_owned())
        .collect()
}

#[test]
fn every_listener_has_the_largest_backlog() {
    require!(probe("ss --version"));
    let largest = require!(probe("cat /proc/sys/net/core/somaxconn"));
    let world = World::new();
    let extra = world.addresses("extra");
    let flags = format!(
        "--listen-client-http-urls http://{},unix://{} --listen-metrics-urls http://{}",
        extra.client,
        world.path("socket").display(),
        extra.peer
    );
    let waiting = launch_member_with(&world, "a", &flags);
    let mut demo = world.command(server_binary(), "demo");
    let mut demo = world.spawn("demo", demo.env("TMPDIR", world.dir()));
    // The demo listens for its dashboard, and for each of at least three nodes.
    for (process, count) in [(&waiting, 5), (&demo, 4)] {
        let found = until("the process listens", || {
            Some(backlogs(process)).filter(|found| found.len() >= count)
        });
        assert!(found.iter().all(|it| it == largest.trim()), "{found:?}");
    }
    demo.await_stop();
}

/// Returns the options of the server's end of a new connection to `address`.
#[cfg(target_os = "linux")]
fn socket_options(server: &Process, address: std::net::SocketAddr) -> anyhow::Result<String> {
    use rustix::net::sockopt;
    use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

    let mut stream = until("the server listens", || TcpStream::connect(address).ok());
    // The options are set once the server responds.
    stream.write_all(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
    stream.read_exact(&mut [0])?;
    let pid = Pid::from_raw(server.id().try_into()?).unwrap();
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    for entry in std::fs::read_dir(format!("/proc/{}/fd", server.id()))? {
        let number = entry?.file_name().to_string_lossy().parse()?;
        let end = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Err(rustix::io::Errno::BADF) => continue,
            end => TcpStream::from(end?),
        };
        if end.peer_addr().ok() == Some(stream.local_addr()?) {
            let options = (
                sockopt::socket_keepalive(&end)?,
                sockopt::tcp_keepidle(&end)?,
                sockopt::tcp_keepintvl(&end)?,
                sockopt::tcp_keepcnt(&end)?,
                sockopt::tcp_user_timeout(&end)?,
                sockopt::tcp_nodelay(&end)?,
                sockopt::socket_linger(&end)?,
                sockopt::socket_reuseaddr(&end)?,
                sockopt::socket_reuseport(&end)?,
            );
            return Ok(format!("{options:?}"));
        }
    }
    panic!("the server has closed the connection to {address}");
}

#[test]
#[cfg(target_os = "linux")]
fn connections_have_the_socket_options_of_etcd() {
    let real = require!(tools::find("etcd", "etcd"));
    let world = World::new();
    let options = |name: &str, is_real: bool| -> anyhow::Result<_> {
        let metrics = world.addresses(&format!("{name}-metrics")).client;
        let flags = format!("--listen-metrics-urls http://{metrics}");
        let mut command = etcd(&world, name, "http", &flags);
        if is_real {
            let mut real = world.command(&real, "");
            real.args(command.get_args());
            command = real;
        }
        let mut server = world.spawn(name, &mut command);
        server.await_output("ready to serve client requests");
        Ok([
            socket_options(&server, world.addresses(name).client)?,
            socket_options(&server, metrics)?,
        ])
    };
    let expected = require!(options("real", true));
    assert_eq!(options("a", false).unwrap(), expected);
}

#[test]
fn node_without_a_cluster_pings_at_the_configured_interval() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING_HEADER: &[u8] = b"\0\0\x08\x06\0\0\0\0\0";
    let world = World::new();
    let flags = "--grpc-keepalive-interval 1s --grpc-keepalive-timeout 1s";
    let _waiting = launch_member_with(&world, "a", flags);
    let connect = || TcpStream::connect(client(&world, "a")).ok();
    let mut stream = until("the node listens", connect);
    // This is below hstore's own default of 30 s.
    let limit = Duration::from_secs(20);
    stream.set_read_timeout(Some(limit)).unwrap();
    stream.write_all(PREFACE).unwrap();
    let mut received = Vec::new();
    stream.read_to_end(&mut received).unwrap();
    assert!(memchr::memmem::find(&received, PING_HEADER).is_some());
}

#[test]
fn token_in_use_on_one_node_is_not_idle_for_forwarded_requests() {
    let world = World::new();
    let nodes = world.cluster(2, "--auth-token-idle-timeout 3s");
    let logs = format!("GET /cluster/nodes/{}/logs", nodes[1].record().node_id);
    nodes[0].enable_auth();
    let token = authenticate(&nodes[0].address(), "root", "root").unwrap();
    let header = format!("authorization: Bearer {token}");
    let issued_at = Instant::now();
    let status =
        |node: usize, request: &str| http_with(&nodes[node].address(), request, &[&header], "").0;
    wait_for("the token is idle on the second node", || {
        assert_eq!(status(0, "GET /cluster/whoami"), 200);
        issued_at.elapsed().as_secs() >= 5
    });
    assert_eq!(status(0, &logs), 200);
    assert_eq!(status(1, "GET /cluster/whoami"), 401);
}

#[test]
fn renewals_on_an_open_stream_keep_a_token_in_use() {
    let world = World::new();
    let node = world.start("n1", "--auth-token-idle-timeout 3s");
    let address = node.address();
    node.enable_auth();
    let token = authenticate(&address, "root", "root").unwrap();
    let issued_at = Instant::now();
    runtime().block_on(async {
        let renewals = futures::stream::unfold((), move |()| async move {
            tokio::time::sleep(Duration::from_millis(200)).await;
            (issued_at.elapsed().as_secs() < 5).then_some((LeaseKeepAliveRequest { id: 1 }, ()))
        });
        let mut request = tonic::Request::new(renewals);
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
        let mut client = LeaseClient::connect(format!("http://{address}"))
            .await
            .unwrap();
        let mut responses = client.lease_keep_alive(request).await.unwrap().into_inner();
        while responses.message().await.unwrap().is_some() {}
    });
    let header = format!("authorization: Bearer {token}");
    assert_eq!(
        http_with(&address, "GET /cluster/whoami", &[&header], "").0,
        200
    );
}
