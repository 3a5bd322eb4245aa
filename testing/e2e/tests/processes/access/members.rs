//! Who may become a member without a certificate, and what a removed member keeps.

use std::fs;
use std::path::Path;

use hstore_core::auth::AuthCommand;
use hstore_core::command::Command;
use hstore_core::id::LogIndex;
use hstore_harness::world::{
    Node, STRACE, World, assert_code, assert_contains, endpoint, files_under, probe, require,
    runtime, server_binary, wait_for,
};
use hstore_node::Replay;
use hstore_proto::hstore::v1::{AddMemberRequest, Member};
use hstore_storage::os::OsDisk;
use hstore_storage::wal::{LogEntry, WalReader};
use prost::Message as _;

use crate::import_tls::Authority;
use crate::worst_input::open;

fn join_peer_port(world: &World, name: &str, seed: &Node, flags: &str) -> Node {
    let peer = &seed.record().peer_address;
    world.launch(
        name,
        format!("start --replica --join-peers --seeds {peer} {flags}"),
    )
}

#[test]
fn address_of_a_member_admits_a_node_only_while_that_member_is_down() {
    let world = World::new();
    let first = world.start("n1", "");
    let mut second = world.join("n2", &first, "--replica");
    first.enable_auth();
    let claim = format!("--advertise-peer {}", second.record().peer_address);
    let (code, output) = join_peer_port(&world, "n3", &first, &claim).wait_exit();
    assert_eq!(code, 6, "{output}");
    assert_contains(&output, "member add");

    second.kill();
    // It keeps trying, because its name may not resolve to it yet.
    let peer = &first.record().peer_address;
    let mut claimant = world.launch("n4", format!("join {peer} {claim}"));
    claimant.process.await_output("does not respond at");
    wait_for("it has tried again, past the client ports", || {
        let log = fs::read_to_string(first.data.join("audit/changes.log")).unwrap();
        log.matches(r#""result":"timeout""#).count() > 1
    });
    claimant.kill();
    assert!(!first.cli_as("root", "member list").ok().contains("n4"));

    fs::remove_dir_all(&second.data).unwrap();
    join_peer_port(&world, "n2", &first, "").ready();
}

#[test]
fn command_that_member_add_prints_needs_no_login() {
    let world = World::new();
    let first = world.start("n1", "");
    first.enable_auth();
    let added = first.cli_as("root", format!("member add {}", world.addresses("n2").peer));
    let (_, command) = added.stderr.split_once("hstore-server ").unwrap();
    // The harness passes that address itself.
    let (_, cluster) = command.trim().rsplit_once(' ').unwrap();
    world
        .launch("n2", format!("join --cluster {cluster}"))
        .ready();
}

#[test]
fn password_of_root_admits_a_node_that_has_only_its_own_certificates() {
    let world = World::new();
    Authority::new(&world, "ca").sign(&world, "node", &["127.0.0.1"], false);
    world.file("root.txt", b"right\n");
    let tls = ["", "peer-"].map(|it| {
        format!("--{it}cert-file node.pem --{it}key-file node.key --{it}trusted-ca-file ca.pem")
    });
    let tls = tls.join(" ");
    let first = world.start("n1", &format!("{tls} --root-password-file root.txt"));
    let mut command = world.command(server_binary(), "");
    command.env("HSTORE_USER", "root:right");
    let join = format!("join {} --join-peers {tls}", first.record().peer_address);
    world.launch_with("n2", command, join).ready();
}

#[test]
fn file_with_the_root_password_admits_a_node() {
    let world = World::new();
    world.file("root.txt", b"right\n");
    world.file("wrong.txt", b"wrong\n");
    let first = world.start("n1", "--root-password-file root.txt");
    let refused =
        join_peer_port(&world, "n2", &first, "--root-password-file wrong.txt").wait_exit();
    assert_eq!(refused.0, 6, "{}", refused.1);
    join_peer_port(&world, "n2", &first, "--root-password-file root.txt").ready();
    // A plaintext peer port is a seed like any other.
    let seeds = [first.record().peer_address.clone(), first.address()];
    for (name, seed) in ["n3", "n4"].into_iter().zip(seeds) {
        let start = format!("start --replica --seeds {seed} --root-password-file root.txt");
        world.launch(name, start).ready();
    }
}

#[test]
fn expected_nodes_join_without_a_login_but_not_after_their_removal() {
    let world = World::new();
    world.file("root.txt", b"root");
    let names = ["n1", "n2", "n3"];
    let seeds = names.map(|name| world.addresses(name).client.to_string());
    let start = format!(
        "start --bootstrap-expect 3 --seeds {} --require-auth",
        seeds.join(",")
    );
    // Only one node knows the password, and it may not be the founder.
    let flags = |name| {
        if name == "n1" {
            "--root-password-file root.txt"
        } else {
            ""
        }
    };
    let nodes = names.map(|name| world.launch(name, format!("{start} {}", flags(name))));
    let [first, _second, mut third] = nodes.map(Node::ready);
    wait_for("root removes n3", || {
        first.cli_as("root", "member remove n3 --yes").code == 0
    });
    third.wait_exit();
    fs::remove_dir_all(&third.data).unwrap();
    assert_eq!(world.launch("n3", start).wait_exit().0, 6);
}

#[test]
fn node_cannot_skip_the_allocation_of_its_id() {
    let world = World::new();
    let node = world.start("n1", "");
    // This allocates an ID, and every lower one passes the leader's check.
    node.cli("member add 127.0.0.1:1 --learner").ok();
    node.enable_auth();
    let member = Member {
        node_id: 2,
        name: "other".to_owned(),
        peer_address: "127.0.0.1:2".to_owned(),
        client_address: "127.0.0.1:3".to_owned(),
        incarnation: 7,
        ..Member::default()
    };
    let request = AddMemberRequest {
        member: Some(member),
        moved: false,
    };
    let refused = runtime().block_on(async {
        let channel = endpoint(&node.record().peer_address).connect_lazy();
        let path = "/hstore.v1.Cluster/AddMember";
        open(channel, path, ("token", ""), request.encode_to_vec().into()).await
    });
    assert_code(
        &refused.unwrap_err(),
        tonic::Code::InvalidArgument,
        "auth_failed",
    );
}

fn log(data: &Path) -> Vec<LogEntry> {
    let reader = WalReader::open(&OsDisk::new(), &data.join("wal")).unwrap();
    let state = reader.state();
    let first = state.purged.map_or(0, |id| id.index.0 + 1);
    let end = state.last.unwrap().index.0 + 1;
    reader
        .read(LogIndex(first)..LogIndex(end), usize::MAX)
        .unwrap()
}

/// Returns a part of the CA's key, and the key that signs login tokens.
fn keys(data: &Path) -> Vec<Vec<u8>> {
    let commands = log(data)
        .into_iter()
        .flat_map(|entry| Replay::commands(&entry));
    let signing_keys = commands.filter_map(|command| match command {
        Command::Auth(AuthCommand::Enable { key }) => Some(key.0.to_vec()),
        _ => None,
    });
    let keys: Vec<_> = signing_keys.chain([b"PRIVATE KEY".to_vec()]).collect();
    assert!(keys.len() > 1, "the log has no signing key");
    keys
}

fn files_with(keys: &[Vec<u8>], data: &Path) -> Vec<String> {
    let holders = files_under(data).into_iter().filter(|file| {
        let bytes = fs::read(file).unwrap();
        keys.iter()
            .any(|key| memchr::memmem::find(&bytes, key).is_some())
    });
    let names = holders.map(|file| file.strip_prefix(data).unwrap().display().to_string());
    names.collect()
}

/// Returns the two members of a cluster with its own CA, of which the second is stopped and removed.
fn cluster_with_removed_member(world: &World) -> (Node, Node) {
    let first = world.start("n1", "--tls");
    let mut second = world.join("n2", &first, "--replica");
    second.cli("set k v").ok();
    second.cli("get k").ok();
    second.stop();
    first.cli("member remove n2 --yes").ok();
    (first, second)
}

#[track_caller]
fn assert_recovers(world: &World, node: &mut Node, key: &str) {
    let recover = format!("recover --data data-{} --yes --assume-down", node.name);
    world.server(recover).ok();
    node.restart();
    assert_eq!(node.cli(format!("get {key}")).ok().trim(), "v");
}

#[test]
fn removed_member_drops_the_keys_of_the_cluster_and_no_other_file() {
    let world = World::new();
    let (_first, mut second) = cluster_with_removed_member(&world);
    let keys = keys(&second.data);
    assert!(files_with(&keys, &second.data).len() > 3);
    // A recovery or a repair leaves such a directory.
    let mut copy = world.command("cp", "-a data-n2 aside");
    world.run(&mut copy).ok();
    fs::remove_dir_all(world.path("aside/tls")).unwrap();
    fs::rename(world.path("aside"), second.data.join("replaced-9")).unwrap();
    fs::write(second.data.join("tls/operator.pem"), "PRIVATE KEY").unwrap();

    assert_contains(&world.launch("n2", "start").wait_exit().1, "node_removed");
    assert_eq!(files_with(&keys, &second.data), ["tls/operator.pem"]);
    assert_recovers(&world, &mut second, "k");
}

#[test]
fn member_that_a_recovery_removes_keeps_the_entries_that_it_has_not_applied() {
    let world = World::new();
    let mut first = world.start("n1", "--tls");
    let mut second = world.join("n2", &first, "");
    first.cli("set acknowledged v").ok();
    second.kill();
    // Without a quorum, this stays in the log.
    first.cli("--timeout 1s set pending v");
    first.kill();
    let keys = keys(&first.data);
    let before: Vec<_> = log(&first.data).iter().map(|entry| entry.id).collect();
    assert_recovers(&world, &mut second, "acknowledged");

    let (_code, output) = world.launch("n1", "start").wait_exit();
    assert_contains(&output, "removed");
    assert_eq!(files_with(&keys, &first.data), [""; 0]);
    let after: Vec<_> = log(&first.data).iter().map(|entry| entry.id).collect();
    assert!(after.starts_with(&before), "{before:?} {after:?}");
    second.kill();
    assert_recovers(&world, &mut first, "pending");
}

#[test]
fn removal_of_the_keys_survives_a_kill_at_every_sync() {
    require!(probe(STRACE));
    let world = World::new();
    let (first, mut second) = cluster_with_removed_member(&world);
    let keys = keys(&second.data);
    let record = format!(
        "removed-{}-{}",
        second.record().cluster_id,
        second.record().node_id
    );
    fs::write(second.data.join(&record), "").unwrap();
    drop(first);
    world
        .run(&mut world.command("cp", "-a data-n2 original"))
        .ok();
    for nth in 1.. {
        fs::remove_dir_all(&second.data).unwrap();
        world
            .run(&mut world.command("cp", "-a original data-n2"))
            .ok();
        let mut start = world.command("strace", "-f -o /dev/null -efsync");
        start.arg(format!("-einject=fsync:signal=KILL:when={nth}"));
        let killed = world.run(
            start
                .arg(server_binary())
                .args(["start", "--data", "data-n2"]),
        );
        let revision = || {
            world
                .server("recover --data data-n2 --dry-run --output json")
                .json()["last_revision"]
                .clone()
        };
        assert_eq!(revision(), 2, "{nth}");
        world
            .server("start --data data-n2")
            .stderr_has("node_removed");
        assert_eq!(files_with(&keys, &second.data), [""; 0], "{nth}");
        assert_eq!(revision(), 2, "{nth}");
        if killed.stderr.contains("node_removed") {
            assert!(nth > 5, "{nth}");
            break;
        }
    }
    assert_recovers(&world, &mut second, "k");
}

#[test]
fn removed_member_names_the_files_from_which_it_cannot_drop_the_keys() {
    let world = World::new();
    let (_first, second) = cluster_with_removed_member(&world);
    let segment = files_under(&second.data.join("wal")).into_iter();
    let segment = segment
        .max_by_key(|file| fs::metadata(file).unwrap().len())
        .unwrap();
    let mut damaged = fs::read(&segment).unwrap();
    damaged[200..600].fill(0xff);
    let aside = second.data.join("replaced-9/wal");
    fs::create_dir_all(&aside).unwrap();
    let copy = aside.join(segment.file_name().unwrap());
    fs::write(&copy, &damaged).unwrap();

    let (code, output) = world.launch("n2", "start").wait_exit();
    assert_eq!(code, 1, "{output}");
    assert_contains(&output, "keys may remain in");
    assert_contains(&output, "replaced-9");
    assert!(fs::read(&copy).unwrap() == damaged);
}
