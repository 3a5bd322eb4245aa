//! The demo passes its scenarios and cleans up however it exits. Its fault controls are unavailable
//! to ordinary nodes.

use std::fs;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hstore_harness::process;
use hstore_harness::world::{
    Host, Process, STRACE, Signal, TIMEOUT, World, assert_contains, poll, probe, require, runtime,
    server_binary, until, wait_for,
};
use rustix::process::kill_process;

/// A running `hstore-server demo` process. Its child processes exit with it.
struct Demo {
    process: Process,
    tmp_dir: PathBuf,
}

/// Creates the directory used as the demo's `TMPDIR`.
fn create_tmp_dir(world: &World) -> PathBuf {
    let dir = world.path("tmp");
    fs::create_dir_all(&dir).unwrap();
    dir
}

impl Demo {
    /// Starts the demo and waits until its cluster is ready.
    fn start(world: &World) -> Demo {
        Demo::spawn(world, world.command(server_binary(), "demo"))
    }

    fn spawn(world: &World, mut command: Command) -> Demo {
        let tmp_dir = create_tmp_dir(world);
        let mut process = world.spawn("demo", command.env("TMPDIR", &tmp_dir).process_group(0));
        let ready = poll("the demo cluster is ready", TIMEOUT * 2, || {
            assert!(!process.has_exited());
            process.output().contains("follow one leader").then_some(())
        });
        ready.unwrap();
        Demo { process, tmp_dir }
    }
}

#[track_caller]
fn await_cleanup(tmp_dir: &Path) {
    wait_for("the demo's processes and files are gone", || {
        let entries = fs::read_dir(tmp_dir).unwrap().count();
        process::using(tmp_dir).is_empty() && entries == 0
    });
}

#[test]
fn check_passes_all_scenarios_and_cleans_up() {
    let world = World::new();
    let tmp_dir = create_tmp_dir(&world);
    let mut command = world.command(server_binary(), &["demo", "--check", "--json"]);
    let output = world.run(command.env("TMPDIR", &tmp_dir));
    let report: serde_json::Value =
        serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    assert_eq!(output.code, 0, "{report:#}");
    assert_eq!(report["held"], true, "{report:#}");
    let stories = report["stories"].as_array().unwrap();
    assert_eq!(stories.len(), 4, "{report:#}");
    for story in stories {
        assert_eq!(story["verdict"]["held"], true, "{story:#}");
        for line in story["lines"].as_array().unwrap() {
            assert_eq!(line["state"], "held", "{line:#}");
        }
    }
    let writes = &report["writes"];
    assert!(writes["acknowledged"].as_u64().unwrap() > 100, "{writes}");
    assert_eq!(writes["read_back"], writes["acknowledged"], "{writes}");
    assert_eq!(writes["lost"], 0, "{writes}");
    assert!(
        world.running().is_empty(),
        "demo nodes use a separate registry"
    );
    await_cleanup(&tmp_dir);
}

#[test]
fn interrupted_demo_prints_write_summary_and_cleans_up() {
    let world = World::new();
    let mut demo = Demo::start(&world);
    // Three nodes and the reaper.
    assert_eq!(process::using(&demo.tmp_dir).len(), 4);
    demo.process.signal(Signal::INT).unwrap();
    assert_eq!(demo.process.await_exit(), 0);
    let output = demo.process.output();
    assert_contains(&output, "writes acknowledged");
    assert_contains(&output, " 0 lost");
    await_cleanup(&demo.tmp_dir);
}

#[test]
fn killed_demo_cleans_up_even_paused_nodes() {
    let world = World::new();
    let mut demo = Demo::start(&world);
    let mut processes = process::using(&demo.tmp_dir).into_iter();
    let node = processes.find(|(_, line)| line.contains("demo-node"));
    kill_process(node.expect("a node runs").0, Signal::STOP).unwrap();
    demo.process.signal(Signal::KILL).unwrap();
    assert_eq!(demo.process.await_exit(), -1);
    await_cleanup(&demo.tmp_dir);
}

type HttpResponse = tonic::codegen::http::Response<String>;

impl Demo {
    /// Returns the address of the demo's dashboard.
    fn address(&self) -> String {
        let output = self.process.output();
        let (_, after) = output
            .split_once("http://")
            .expect("the demo prints its URL");
        after.split_whitespace().next().unwrap().to_owned()
    }

    /// Sends an HTTP request such as `GET /` with additional headers.
    fn send(&self, request: &str, headers: &[(&'static str, &str)], body: &str) -> HttpResponse {
        let address = self.address();
        let response = hstore_harness::http::fetch(&address, request, headers, body);
        let bounded = async { tokio::time::timeout(TIMEOUT, response).await };
        runtime().block_on(bounded).unwrap().unwrap()
    }

    fn get(&self, path: &str) -> HttpResponse {
        self.send(&format!("GET {path}"), &[], "")
    }

    fn act(&self, body: &str) -> HttpResponse {
        self.send("POST /demo/act", &[], body)
    }

    fn state(&self) -> serde_json::Value {
        let response = self.get("/demo/state");
        assert_eq!(response.status(), 200);
        serde_json::from_str(response.body()).unwrap()
    }

    /// Waits until `poll` returns a value for the demo's state.
    #[track_caller]
    fn await_state<T>(
        &self,
        description: &str,
        poll: impl Fn(&serde_json::Value) -> Option<T>,
    ) -> T {
        until(description, || poll(&self.state()))
    }
}

#[test]
fn dashboard_injects_and_heals_faults_and_survives_node_failure() {
    let world = World::new();
    let demo = Demo::start(&world);
    for (path, expected) in [
        ("/", "demo"),
        ("/demo", "id=\"demo\""),
        ("/demo.js", "EventSource"),
        ("/demo.css", "#demo"),
    ] {
        let response = demo.get(path);
        assert_eq!(response.status(), 200, "{path}");
        assert_contains(response.body(), expected);
        assert!(response.headers().contains_key("content-security-policy"));
    }
    let leader = demo.await_state("a leader", |state| state["leader"].as_u64());
    let kill = format!("{{\"action\":\"kill\",\"node\":{leader}}}");
    assert_eq!(demo.act(&kill).status(), 200);
    let node_state = move |state: &serde_json::Value| {
        let node = &state["nodes"][leader as usize - 1];
        node["life"].as_str().map(str::to_owned)
    };
    demo.await_state("the node is dead", |state| {
        (node_state(state)? == "dead").then_some(())
    });
    demo.await_state("a new leader", |state| {
        (state["leader"].as_u64()? != leader).then_some(())
    });
    // Other paths are proxied to a live node.
    wait_for("a live node is healthy", || {
        let health = demo.get("/health");
        health.status() == 200 && health.body().contains("true")
    });

    let other = leader % 3 + 1;
    let link = format!(
        "{{\"action\":\"link\",\"from\":{leader},\"to\":{other},\"both-ways\":true,\"mode\":\"\
         slow\"}}"
    );
    assert_eq!(demo.act(&link).status(), 200);
    let links = demo.state()["links"].as_array().unwrap().len();
    assert_eq!(links, 2);
    let pause = format!("{{\"action\":\"pause\",\"node\":{leader}}}");
    let rejected = demo.act(&pause);
    assert_eq!(
        rejected.status(),
        409,
        "a dead node cannot be paused: {}",
        rejected.body()
    );
    assert_eq!(demo.act("{\"action\":\"heal\"}").status(), 200);
    demo.await_state("the cluster has recovered", |state| {
        let open = state["links"].as_array()?.is_empty();
        let all = state["nodes"].as_array()?.iter();
        let responding = all.filter(|node| !node["says"].is_null()).count();
        (open && responding == 3 && state["leader"].is_u64()).then_some(())
    });
    let story = "{\"action\":\"tell\",\"story\":\"lose-the-leader\"}";
    assert_eq!(demo.act(story).status(), 200);
    assert_eq!(demo.act(story).status(), 409, "one story at a time");
    assert_eq!(demo.act("{\"action\":\"heal\"}").status(), 409);
    let passed = demo.await_state("the story ends", |state| {
        state["told"]["verdict"]["held"].as_bool()
    });
    assert!(passed, "{:#}", demo.state());
    assert_eq!(demo.state()["writes"]["lost"], 0);
}

#[test]
fn demo_survives_the_loss_of_its_leader_as_soon_as_it_is_ready() {
    require!(probe(STRACE));
    let world = World::new();
    // Slow syncs prolong the last promotion.
    let slow = "-D -f --seccomp-bpf -o /dev/null -etrace=fdatasync \
                -einject=fdatasync:delay_enter=150ms";
    let mut command = world.command("strace", slow);
    command.arg(server_binary()).arg("demo");
    let demo = Demo::spawn(&world, command);
    let leader = demo.await_state("a leader", |state| state["leader"].as_u64());
    let kill = format!("{{\"action\":\"kill\",\"node\":{leader}}}");
    assert_eq!(demo.act(&kill).status(), 200);
    demo.await_state("a new leader", |state| {
        (state["leader"].as_u64()? != leader).then_some(())
    });
}

#[test]
#[cfg(all(target_os = "linux", not(hstore_portable)))]
fn another_user_cannot_reach_a_node_through_the_demo() {
    use hstore_harness::world::OTHER_USER;

    require!(probe(&format!("setpriv {OTHER_USER} curl --version")));
    let world = World::new();
    let demo = Demo::start(&world);
    let relay = demo.state()["nodes"][0]["client"].clone();
    for address in [&demo.address(), relay.as_str().unwrap()] {
        for (user, is_served) in [(OTHER_USER, false), ("--reuid=0", true)] {
            let curl = format!("{user} curl -s --noproxy * http://{address}/cluster/config");
            let output = world.run(&mut world.command("setpriv", curl));
            assert_eq!(output.code == 0, is_served, "{output:?}");
        }
    }
}

#[test]
fn demo_serves_and_stops_on_a_host_with_many_sockets() {
    // Each connection stays in the kernel's table for a minute. The last ones reach the demo.
    const CONNECT: &str = "
import socket, sys
server = socket.create_server(('127.0.0.1', 0))
for _ in range(5_000):
    socket.create_connection(server.getsockname()).close()
    server.accept()[0].close()
for _ in range(1_000):
    with socket.create_connection(sys.argv[1].split(':')) as client:
        client.send(b'GET')
";
    require!(probe("curl --version").and(probe("python3 --version")));
    let host = require!(Host::isolated());
    let world = &host.world;
    let mut demo = Demo::spawn(world, host.command(server_binary(), "demo"));
    let output = demo.process.output();
    let (_, clients) = output.split_once("clients").unwrap();
    let relay = clients.split_whitespace().next().unwrap();
    let mut connect = host.command("python3", &["-c", CONNECT, relay]);
    world.run(&mut connect).ok();
    for address in [relay, &demo.address()] {
        // Any status will do, because a busy host can cause an election.
        let curl = format!("-sS --max-time 40 --noproxy * http://{address}/health");
        world.run(&mut host.command("curl", curl)).ok();
    }
    demo.process.signal(Signal::INT).unwrap();
    assert_eq!(demo.process.await_exit(), 0);
}

#[test]
fn cross_site_and_invalid_requests_are_rejected() {
    let world = World::new();
    let demo = Demo::start(&world);
    let heal = "{\"action\":\"heal\"}";
    let act = "POST /demo/act";
    let rejected = |response: HttpResponse, status: u16, code: &str| {
        assert_eq!(response.status(), status, "{code}: {}", response.body());
        assert_contains(response.body(), code);
    };
    for header in [
        ("origin", "http://evil.example"),
        ("sec-fetch-site", "cross-site"),
    ] {
        rejected(demo.send(act, &[header], heal), 403, "cross_origin");
    }
    for (request, body) in [(act, heal), ("GET /", ""), ("GET /demo/state", "")] {
        let response = demo.send(request, &[("host", "evil.example")], body);
        rejected(response, 421, "unknown_host");
    }
    for request in ["GET /demo/act", "POST /demo/state"] {
        rejected(demo.send(request, &[], ""), 405, "method_not_allowed");
    }
    rejected(demo.get("/demo/nothing"), 404, "no_such_path");
    for body in [
        "",
        r#"{"action":"explode"}"#,
        r#"{"action":"kill","node":9}"#,
        r#"{"action":"tell","story":"no"}"#,
    ] {
        rejected(demo.act(body), 400, "invalid_argument");
    }
    rejected(demo.act(r#"{"action":"stop-telling"}"#), 409, "conflict");
    let long = format!("{{\"action\":\"heal\"{}}}", " ".repeat(5000));
    assert_eq!(demo.act(&long).status(), 400, "the body size is limited");
    // Same-origin and non-browser requests are accepted.
    let address = format!("http://{}", demo.address());
    assert_eq!(demo.send(act, &[("origin", &address)], heal).status(), 200);
    assert_eq!(demo.act(heal).status(), 200);
}

#[test]
fn ordinary_node_ignores_disk_fault_commands() {
    let world = World::new();
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let mut command = world.command(server_binary(), "");
    command.stdin(Stdio::from(OwnedFd::from(theirs)));
    let node = world.launch_with("n1", command, "start").ready();
    // This command would stall all writes on a demo node.
    ours.write_all(b"stuck\n").unwrap();
    for number in 0..10 {
        let response = node.kv().put(format!("key {number}"), "value");
        response.expect("the node ignores stdin");
    }
    drop(ours);
    node.put("after the end", "value");
}

#[test]
fn internal_subcommands_require_the_demo_as_parent() {
    let world = World::new();
    let dir = world.path("hstore-demo-of-somebody");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("DEMO"), "").unwrap();
    let name = dir.to_str().unwrap();
    for args in [&["demo-node", "--data", name][..], &["demo-reaper", name]] {
        // First without a control socket, then with one from a different parent program.
        world.server(args).failed(2, "invalid_argument");
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut command = world.command(server_binary(), args);
        command.stdin(Stdio::from(OwnedFd::from(theirs)));
        drop(ours);
        let rejected = world.run(&mut command);
        rejected.failed(2, "invalid_argument");
        rejected.stderr_has("only hstore-server demo");
        assert!(dir.join("DEMO").exists(), "{args:?} removed it");
    }
}

#[test]
fn invalid_demo_options_are_rejected() {
    let world = World::new();
    for args in [
        &["demo", "--nodes", "2"][..],
        &["demo", "--nodes", "51"],
        &["demo", "--story", "slow-disk"],
        &["demo", "--check", "--story", "no-such-story"],
        &["demo", "--check", "--port", "8080"],
    ] {
        let output = world.server(args);
        output.failed(2, "invalid_argument");
    }
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let output = world.server(format!("demo --port {port}"));
    assert!(output.stderr.contains("port_in_use"), "{output:?}");
}
