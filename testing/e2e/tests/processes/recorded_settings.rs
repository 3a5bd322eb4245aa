//! A restart keeps the recorded settings that protect a node.

use std::fs;

use hstore_harness::world::*;
use rcgen::{CertificateParams, DnType, KeyPair};

const CERTIFICATES: &str =
    "--cert-file c.pem --key-file k.pem --trusted-ca-file c.pem --client-cert-auth";
const AS_ROOT: &str = "--cacert c.pem --cert c.pem --key k.pem";
const PASSWORD: &str = "--root-password-file root.txt";

/// Returns a world with the files of `CERTIFICATES` and `PASSWORD`.
fn world() -> World {
    let world = World::new();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "root");
    world.file("c.pem", params.self_signed(&key).unwrap().pem().as_bytes());
    world.file("k.pem", key.serialize_pem().as_bytes());
    world.file("root.txt", b"pw");
    world
}

/// Starts n1 with one variable, and waits until it is ready.
fn start_with(world: &World, (name, value): (&str, &str), flags: &str) -> Node {
    let mut command = world.command(server_binary(), "start");
    command.env(name, value);
    world.launch_with("n1", command, flags).ready()
}

/// Returns the output of a start of n1 that must be refused.
#[track_caller]
fn refusal(world: &World, args: impl Args) -> String {
    let (code, output) = world.launch("n1", args).wait_exit();
    assert_eq!(code, 2, "{output}");
    output
}

fn serves_plaintext(node: &Node) -> bool {
    node.kv().get_serializable("k").is_ok()
}

/// Disables authentication, unless the node requires it.
fn requires_auth(node: &Node) -> bool {
    let disable = node.cli("--user root:pw auth disable");
    if disable.code != 0 {
        disable.stderr_has("requires authentication");
    }
    disable.code != 0
}

#[test]
fn every_way_to_start_again_keeps_certificates_and_retention() {
    let world = world();
    let mut node = world.start("n1", &format!("{CERTIFICATES} --auto-compaction off"));
    node.cli(format!("{AS_ROOT} set k secret")).ok();
    fs::create_dir(world.path("elsewhere")).unwrap();
    for (is_recovered, subcommand) in [(false, "start"), (false, "join"), (true, "start")] {
        node.stop();
        if is_recovered {
            let data = node.data.display();
            world.server(format!("recover --data {data} --yes")).ok();
        }
        let mut command = world.command(server_binary(), subcommand);
        command.current_dir(world.path("elsewhere"));
        node = world.launch_with("n1", command, "").ready();

        assert!(!serves_plaintext(&node), "{subcommand}");
        assert_ne!(node.cli("--cacert c.pem --timeout 1s get k").code, 0);
        assert_eq!(node.cli(format!("{AS_ROOT} get k")).ok(), "secret\n");
        let retention = node.cli(format!("{AS_ROOT} --json config get auto-compaction"));
        assert_eq!(retention.json()["value"], "off");
        assert_contains(
            &node.output(),
            "kept from the last start: auto-compaction, cert-file, key-file, trusted-ca-file, \
             client-cert-auth;",
        );
    }
}

#[test]
fn a_missing_file_stops_the_start_until_it_is_replaced_or_forgotten() {
    let world = world();
    world.start("n1", CERTIFICATES).stop();
    fs::rename(world.path("k.pem"), world.path("moved.pem")).unwrap();
    let output = refusal(&world, "start");
    assert_contains(&output, "k.pem");
    assert_contains(&output, "--forget");

    let mut node = world.start("n1", "--cert-file c.pem --key-file moved.pem");
    assert_contains(&node.output(), "start: trusted-ca-file, client-cert-auth;");
    node.stop();
    let output = refusal(&world, "start --forget cert-file,key-file");
    assert_contains(&output, "trusted-ca-file has no effect without cert-file");
    assert_contains(&refusal(&world, "start --forget cert"), "cert-file");

    let mut node = world.start("n1", "--forget all");
    assert!(serves_plaintext(&node));
    node.stop();
    node.restart();
    assert!(serves_plaintext(&node));
}

#[test]
fn required_authentication_ends_only_on_request() {
    let world = world();
    world.file("forget.toml", b"forget = ['require-auth']");
    let empty = ("HSTORE_FORGET", "");
    for (variable, flags, is_kept) in [
        (empty, "", true),
        (("HSTORE_REQUIRE_AUTH", ""), "", true),
        (("HSTORE_ROOT_PASSWORD_FILE", ""), "", true),
        (empty, "--forget auto-compaction", true),
        (empty, "--forget require-auth", false),
        (empty, "--config forget.toml", false),
        (("HSTORE_FORGET", "all"), "", false),
        (("HSTORE_REQUIRE_AUTH", "false"), "", false),
    ] {
        world.start("n1", PASSWORD).stop();
        let mut node = start_with(&world, variable, flags);
        assert_eq!(requires_auth(&node), is_kept, "{variable:?} {flags}");
        node.stop();
    }
}

/// The chart sets the variable, and passes the requirement as a flag.
#[test]
fn restart_does_not_forget_the_flags_of_its_start() {
    let world = world();
    let node = start_with(&world, ("HSTORE_FORGET", "all"), PASSWORD);
    let restart = "restart n1 --user root --password-file root.txt";
    world.server(restart).ok();
    assert!(requires_auth(&node));
}

#[test]
fn an_empty_list_does_not_end_a_restriction() {
    let world = world();
    let restriction = "--client-cert-allowed-hostname";
    let flags = format!("{CERTIFICATES} {restriction} 127.0.0.1");
    world.start("n1", &flags).stop();
    let output = refusal(&world, format!("start {CERTIFICATES} {restriction}="));
    assert_contains(&output, "--forget client-cert-allowed-hostname");
}

#[test]
fn config_print_shows_what_a_start_keeps_and_it_admits_nobody() {
    let world = world();
    let flags = "--insecure --cors * --allowed-hosts * --auth-token-lifetime 1h";
    let mut node = world.start("n1", flags);
    node.stop();
    let print = format!("config print --json --data {}", node.data.display());
    let settings = world.server(print).json();
    assert_eq!(settings["auth-token-lifetime"], "1h");
    assert_eq!(settings["insecure"], false);
    assert!(settings["cors"].is_null() && settings["allowed-hosts"].is_null());
}

#[test]
fn a_node_that_only_waited_for_a_cluster_keeps_its_protections_in_a_join() {
    let world = world();
    let seed = world.start("seed", "");
    let seeds = format!("{},{}", world.addresses("n1").client, closed_address());
    let wait = format!("start --bootstrap-expect 2 --seeds {seeds} --auto-compaction off");
    let mut waiting = world.launch("n1", wait);
    wait_for("the node has recorded its settings", || {
        waiting.data.join("settings.toml").exists()
    });
    waiting.kill();
    let node = world.join("n1", &seed, "");
    assert_contains(&node.output(), "start: auto-compaction;");
}

#[test]
fn etcd_command_line_keeps_nothing() {
    let world = world();
    let addresses = world.addresses("n1");
    let client = addresses.client;
    let peer = addresses.peer;
    let start = |scheme: &str, flags: &str| {
        let args = format!(
            "--name n1 --data-dir n1.etcd --listen-client-urls {scheme}://{client} \
             --advertise-client-urls {scheme}://{client} --listen-peer-urls http://{peer} \
             --initial-advertise-peer-urls http://{peer} --initial-cluster n1=http://{peer} {flags}"
        );
        let mut process = world.spawn(scheme, &mut world.command(server_binary(), args));
        process.await_ready();
        process
    };
    drop(start("https", CERTIFICATES));
    let _process = start("http", "");
    Kv::connect(&client.to_string()).put("k", "v").unwrap();
}
