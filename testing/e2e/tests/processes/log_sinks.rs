//! Real nodes whose log destination is stalled, closed or full.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use hstore_harness::world::{Node, World, http, parse_json, server_binary, until, wait_for};
use rustix::fs::{Mode, OFlags};

/// Opens the named pipe at `path`, which is created if it is missing. The handle never blocks, and is
/// the pipe's only reader.
fn open_pipe(path: &Path) -> File {
    if !path.exists() {
        hstore_harness::shell::run(std::process::Command::new("mkfifo").arg(path)).unwrap();
    }
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).unwrap().into()
}

fn full_pipe(path: &Path) -> File {
    let mut pipe = open_pipe(path);
    let error = pipe.write_all(&vec![b'\n'; 2 << 20]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    pipe
}

/// Reads until a whole line contains `part`, and returns that line.
#[track_caller]
fn await_line(pipe: &mut File, part: &str) -> String {
    let mut bytes = Vec::new();
    until(&format!("the log has {part:?}"), || {
        let _would_block = pipe.read_to_end(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.split_inclusive('\n');
        let line = lines.find(|line| line.contains(part) && line.ends_with('\n'))?;
        Some(line.to_owned())
    })
}

/// Creates a command that runs the server with the shell's `redirections`.
fn redirected(world: &World, redirections: &str) -> Command {
    let script = format!(r#"exec "$0" "$@" {redirections}"#);
    let mut command = world.command("sh", &["-c", &script]);
    command.arg(server_binary());
    command
}

/// Makes the node log, and checks that it serves and audits writes. Returns its address.
#[track_caller]
fn assert_serving(world: &World, node: &Node, level: &str) -> String {
    let address = until("the node is registered", || world.running().pop()).client_address;
    for setting in [&format!("log-level {level}"), "audit-prefixes *"] {
        world.cli(format!("-h {address} config set {setting}")).ok();
    }
    world.cli(format!("-h {address} put {level} value")).ok();
    wait_for("the write is audited", || {
        fs::read_to_string(node.data.join("audit/writes.log")).is_ok_and(|it| it.contains(level))
    });
    address
}

#[track_caller]
fn await_dropped_lines(address: &str) {
    wait_for("dropped lines are counted", || {
        let (_status, page) = http(address, "GET /metrics", "");
        let mut lines = page.lines();
        let count = lines.find_map(|it| it.strip_prefix("hstore_logging_lines_dropped_total "));
        count.unwrap() != "0"
    });
}

#[test]
fn node_starts_serves_and_stops_with_full_pipes() {
    for redirections in [">log 2>&1", ">banner 2>log"] {
        let world = World::new();
        let _pipes = ["banner", "log"].map(|name| full_pipe(&world.path(name)));
        let mut command = redirected(&world, redirections);
        // This causes a warning before the log starts.
        command.env("ETCD_NAME", "ignored");
        let mut node = world.launch_with("n1", command, "start");
        assert_serving(&world, &node, "debug");
        node.stop();
    }
}

#[test]
fn closed_pipe_costs_only_lines_and_its_next_reader_learns_how_many() {
    for (format, message_field) in [
        ("text", None),
        ("json", Some("message")),
        ("etcd", Some("msg")),
    ] {
        let world = World::new();
        let pipe = open_pipe(&world.path("log"));
        let command = redirected(&world, ">log 2>&1");
        let mut node = world.launch_with("n1", command, format!("start --log-format {format}"));
        assert_serving(&world, &node, "info");
        drop(pipe);
        await_dropped_lines(&assert_serving(&world, &node, "debug"));

        let mut pipe = open_pipe(&world.path("log"));
        let notice = await_line(&mut pipe, "dropped log lines");
        let count = if let Some(field) = message_field {
            let notice = parse_json(&notice);
            assert!(notice[field].is_string(), "{notice}");
            notice["lines"].as_u64()
        } else {
            notice.trim().rsplit('=').next().unwrap().parse().ok()
        };
        assert!(count > Some(0), "{notice}");
        node.stop();
        await_line(&mut pipe, "stopped");
    }
}

#[test]
fn log_at_the_limit_on_file_sizes_costs_only_lines() {
    let world = World::new();
    let limit = 1 << 30;
    let log = File::create(world.path("log")).unwrap();
    log.set_len(limit).unwrap();
    let script = format!(r#"exec prlimit --fsize={limit} "$0" "$@" >>log 2>&1"#);
    let mut command = world.command("sh", &["-c", &script]);
    command.arg(server_binary());
    let mut node = world.launch_with("n1", command, "start");
    await_dropped_lines(&assert_serving(&world, &node, "debug"));
    node.stop();
}

#[test]
fn log_file_on_a_hung_or_full_disk_does_not_affect_the_node() {
    for is_hung in [true, false] {
        let world = World::new();
        world.start("n1", "").stop();
        let path = world.data("n1").join("server.log");
        let _pipe = is_hung.then(|| full_pipe(&path));
        if !is_hung {
            std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        }
        let mut node = world.launch("n1", "start --background");
        let address = assert_serving(&world, &node, "debug");
        if !is_hung {
            await_dropped_lines(&address);
        }
        node.stop();
    }
}

#[test]
fn fatal_error_ends_the_process_although_its_pipe_is_full() {
    let world = World::new();
    world.file("file", b"");
    let _pipe = full_pipe(&world.path("log"));
    for arguments in ["start --data file/data", "--data-dir file/data"] {
        let expected = world.server(arguments);
        assert!(expected.code > 0 && expected.stderr.contains("error"));
        let mut command = redirected(&world, "2>log");
        let mut process = world.spawn("n1", command.args(arguments.split(' ')));
        assert_eq!(process.await_exit(), expected.code, "{arguments}");
    }
}
