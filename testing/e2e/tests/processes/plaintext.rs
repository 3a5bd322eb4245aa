//! No secret crosses the network in plaintext by omission, or stays in the arguments of a process.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use hstore_harness::world::*;

use crate::hosts::START;

const PASSWORD: &str = "hunter2-password";

/// Runs one of hstore's programs on `host` as root, with a password.
fn as_root(host: &Host, line: &str) -> CommandOutput {
    host.world.run(&mut root_command(host, line))
}

fn root_command(host: &Host, line: &str) -> std::process::Command {
    let mut command = match line.split_once(' ').unwrap() {
        ("cli", args) => host.command(cli_binary(), args),
        (_, args) => host.command(server_binary(), args),
    };
    command.env("HSTORE_USER", "root");
    command.env("HSTORE_PASSWORD", PASSWORD);
    command
}

fn arguments_of(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap()
}

#[test]
fn tls_port_sends_no_settings_in_plaintext_but_explains_to_http1() {
    let world = World::new();
    let node = world.start("n1", "--tls");
    for address in [node.address(), node.record().peer_address.clone()] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        stream.write_all(preface).unwrap();
        let mut answer = Vec::new();
        stream.take(8).read_to_end(&mut answer).unwrap();
        assert_eq!(answer, [0x15, 3, 3, 0, 2, 2, 10], "only a TLS alert");
    }
    let (status, body) = http(&node.address(), "GET /read/k", "");
    assert_eq!(status, 400);
    assert_contains(&body, "https://");
}

#[test]
fn client_without_tls_sends_no_request_to_a_tls_cluster() {
    require!(probe(ETCDCTL));
    let (network, [a, b]) = require!(Network::with_hosts());
    let _node = a.start(START);
    let capture = network.capture();
    for host in [a.ip.to_string(), format!("http://{}", a.ip)] {
        for line in ["cli set k secret-value", "server status", "server kill"] {
            let output = as_root(&b, &format!("{line} -h {host}"));
            output.failed(1, "tls_failed").stderr_has("requires TLS");
        }
    }
    let output = b.cli(format!("-h {} set k secret-value", a.ip));
    output.failed(1, "tls_failed").stderr_has("https://");
    let endpoint = format!(
        "--endpoints {}:2379 --dial-timeout 1s --command-timeout 1s",
        a.ip
    );
    for args in [
        &format!("--user root:{PASSWORD} get k"),
        "put k secret-value",
    ] {
        let mut etcdctl = b.command("etcdctl", format!("{endpoint} {args}"));
        assert_ne!(b.world.run(&mut etcdctl).code, 0);
    }
    let packets = capture.finish();
    assert!(packets.contains("PRI * HTTP/2.0"));
    assert!(!packets.contains(PASSWORD) && !packets.contains("secret-value"));
}

#[test]
fn password_crosses_the_network_in_plaintext_only_to_an_http_address() {
    let (network, [a, b, c]) = require!(Network::with_hosts());
    for host in [&a, &c] {
        host.world.file("password", PASSWORD.as_bytes());
    }
    let _first = a.start(format!(
        "{START} --insecure --name a --root-password-file password"
    ));
    let bare = a.ip.to_string();
    let explicit = format!("http://{}", a.ip);

    let capture = network.capture();
    for line in [
        format!("cli -h {bare} set k v"),
        format!("cli -h {bare} doctor"),
        format!("server status -h {bare}"),
        format!("server join {bare} --insecure"),
        format!("server --user root import-etcd {bare} --once"),
    ] {
        let output = as_root(&c, &line);
        assert_ne!(output.code, 0, "{line}");
        assert_contains(&(output.stdout + &output.stderr), "starts with http://");
    }
    for change in ["add", "password"] {
        let mut command = c.command(cli_binary(), format!("-h {bare} user {change} app"));
        let output = c.world.run_with_input(&mut command, PASSWORD);
        output.failed(1, "starts with http://");
    }
    assert!(!capture.finish().contains(PASSWORD));

    let join = format!("server join {explicit} --insecure --name b");
    let mut second = b.world.spawn("node", &mut root_command(&b, &join));
    second.await_ready();
    // These commands reach the second node at the address that the first one lists.
    for line in ["cli hash", "server status b", "server restart b"] {
        as_root(&c, &format!("{line} -h {explicit}")).ok();
        as_root(&a, line).ok();
    }
    let mut shell = root_command(&c, &format!("cli -h {explicit}"));
    c.world.run_with_input(&mut shell, "set k v -h b").ok();
    as_root(&a, "cli -h b get k").ok();
    let doctor = as_root(&a, "cli doctor");
    assert!(!doctor.stdout.contains("tls_failed"), "{doctor:?}");
}

#[test]
fn join_token_does_not_stay_in_the_arguments() {
    let world = World::new();
    let _founder = world.start("n1", "--tls");
    let created = world.server("token create --json").json();
    let token = created["token"].as_str().unwrap().to_owned();
    let _second = world.launch("n2", format!("join --token {token}")).ready();
    let flags = "--name n3 --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --data n3 --detach";
    world.server(format!("join --token={token} {flags}")).ok();
    let running = world.running();
    let all: Vec<_> = running.iter().map(|node| arguments_of(node.pid)).collect();
    world.server("kill n3").ok();
    assert_eq!(all.len(), 3);
    assert!(!all.concat().contains(&token), "{all:?}");
}

#[test]
fn password_argument_reaches_neither_the_process_list_nor_a_child() {
    let world = World::new();
    world.file("password", PASSWORD.as_bytes());
    let node = world.start("n1", "--root-password-file password");
    let user = format!("root:{PASSWORD}");
    let script = "cat /proc/$PPID/cmdline; env";
    for login in [&["--user", &user][..], &[&format!("--user={user}")]] {
        let mut command = node.cli_command(login);
        let seen = world
            .run(command.args(["lock", "l", "--", "sh", "-c", script]))
            .ok();
        assert_contains(&seen, "\0lock\0");
        assert!(!seen.contains(PASSWORD));
    }
}

#[test]
fn password_in_an_address_is_not_repeated() {
    let world = World::new();
    let url = "http://root:hunter2@127.0.0.1:1";
    for output in [
        world.cli(format!("-h {url} get k")),
        world.server(format!("-h {url} list")),
        world.server(format!("import-etcd {url}")),
    ] {
        assert_contains(&output.stderr, "cannot have a user name or password");
        assert!(!output.stderr.contains("hunter2"), "{output:?}");
    }
}
