//! Every command and route that names a member acts on that member's process, or refuses.

use std::fs;

use super::*;

const ALL: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Effect {
    /// The output has this text only if it comes from the member's process.
    Shows(&'static str),
    Restarts,
    EntersStandby,
    Resumes,
    Exits,
    /// The cluster handles it by ID, without dialing the member.
    ByCluster,
}
use Effect::*;

/// The member is always named c.
const TABLE: &[(&str, Effect)] = &[
    ("hstore-server status c", Shows("{data}")),
    ("hstore-server logs c", Shows("{client}")),
    ("hstore-server config print --node c", Shows("{data}")),
    ("hstore-server config get data --node c", Shows("{data}")),
    ("hstore-cli -h c --json status", Shows("{data}")),
    ("hstore-cli scrub", Shows("c ")),
    ("hstore-cli hash", Shows("c ")),
    ("GET /logs", Shows("{client}")),
    ("GET /load", Shows("prefixes")),
    ("GET /past", Shows("\"node\":{id},")),
    ("hstore-server restart c", Restarts),
    ("POST /restart", Restarts),
    ("hstore-server stop c --standby --force", EntersStandby),
    ("hstore-server restart c", Resumes),
    ("POST /standby?force=true", EntersStandby),
    ("POST /start", Resumes),
    ("hstore-server stop c", Exits),
    ("hstore-server kill c", Exits),
    ("POST /stop", Exits),
    ("POST /kill", Exits),
    ("GET ", ByCluster),
    ("GET /quorum", ByCluster),
    ("hstore-cli leader transfer c", ByCluster),
    ("POST /transfer", ByCluster),
    ("hstore-cli member update c --peer {peer}", ByCluster),
    ("hstore-cli config set type learner --node c", ByCluster),
    ("hstore-cli config unset type --node c", ByCluster),
    ("hstore-cli member promote c", ByCluster),
    ("hstore-server config set type learner --node c", ByCluster),
    ("hstore-server config unset type --node c", ByCluster),
    ("POST /promote", ByCluster),
    ("POST /demote", ByCluster),
    ("hstore-cli member demote c", ByCluster),
    ("hstore-server remove c --yes", ByCluster),
    ("hstore-cli member remove c --yes", ByCluster),
    ("POST /remove", ByCluster),
];

/// Returns how often a process has become ready. Fails unless it is serving.
fn starts(process: &mut Process) -> usize {
    let log = process.output();
    assert!(
        !process.has_exited() && !log.contains("in standby;"),
        "{log}"
    );
    log.matches("cluster id").count()
}

/// Runs a row through member a, from a machine without nodes. Returns the output or the error.
fn run(world: &World, line: &str, id: u64) -> Result<String, String> {
    let operator = World::new();
    let a = client(world, "a");
    let output = match line.split_once(' ').unwrap() {
        ("hstore-server", args) => operator.server(format!("{args} -h {a}")),
        ("hstore-cli", args) => {
            let context = format!("context add prod -h {a}");
            operator.cli(context).ok();
            operator.cli(format!("--context prod {args}"))
        }
        (verb, path) => {
            let (status, body) = http(&a, &format!("{verb} /cluster/nodes/{id}{path}"), "");
            return if status == 200 { Ok(body) } else { Err(body) };
        }
    };
    if output.code == 0 {
        Ok(output.stdout)
    } else {
        Err(output.stdout + &output.stderr)
    }
}

fn id_of_c(world: &World) -> u64 {
    let members = until("the members", || kv(world, "a").members().ok());
    members.iter().find(|it| it.name == "c").unwrap().id
}

/// Runs the table. Member c uses the directory and ports of `slot`. Without a `process`, its address
/// leads to one of the `others`.
fn check(world: &World, slot: &str, mut process: Option<Process>, others: &mut [Process]) {
    let id = id_of_c(world);
    let addresses = world.addresses(slot);
    let fill = |text: &str| {
        text.replace("{data}", &format!("data-{slot}"))
            .replace("{client}", &addresses.client.to_string())
            .replace("{peer}", &addresses.peer.to_string())
            .replace("{id}", &id.to_string())
    };
    let other_members = || {
        let mut members = until("the members", || kv(world, "a").members().ok());
        members.retain(|it| it.id != id);
        members
    };
    for other in &mut *others {
        other.await_output("cluster id");
    }
    let members = other_members();
    for &(line, effect) in TABLE {
        let count = |process: &Process, text| process.output().matches(text).count();
        let marker = if effect == EntersStandby {
            "in standby;"
        } else {
            "cluster id"
        };
        let before = process.as_ref().map(|it| count(it, marker));
        let mut result = run(world, &fill(line), id);
        match (&mut process, effect) {
            (_, ByCluster) => {}
            (None, _) if line == "POST /start" => assert!(result.is_err()),
            (None, _) => assert_contains(&result.expect_err(line), "the address of c leads to"),
            (Some(_), Shows(text)) => assert_contains(&result.expect(line), &fill(text)),
            (Some(process), Exits) => {
                result.expect(line);
                wait_for(line, || process.has_exited());
                *process = launch(world, slot, &ALL, "--name c");
                process.await_output("cluster id");
            }
            (Some(process), _) => {
                if line == "POST /start" && result.is_err() {
                    // Member a learns of the standby a moment later.
                    result = Ok(until(line, || run(world, line, id).ok()));
                }
                result.expect(line);
                wait_for(line, || Some(count(process, marker)) > before);
            }
        }
        assert!(others.iter_mut().all(|it| starts(it) == 1), "{line}");
        assert_eq!(other_members(), members, "{line}");
    }
    assert_eq!(kv(world, "a").members().unwrap(), members, "c was removed");
}

fn cluster(world: &World, flags_of_c: &str) -> [Process; 3] {
    let mut members =
        ALL.map(|name| launch(world, name, &ALL, if name == "c" { flags_of_c } else { "" }));
    await_voters(world, &ALL);
    for member in &mut members {
        member.await_output("cluster id");
    }
    put(world, "a", "used");
    members
}

#[test]
fn shared_address() {
    let world = World::new();
    let shared = client(&world, "b");
    let [a, b, mut c] = cluster(&world, &format!("--advertise-client-urls http://{shared}"));
    assert_contains(
        &run(&world, "hstore-cli doctor", 0).unwrap_err(),
        "shared_address",
    );
    let by_address = run(&world, &format!("hstore-server remove {shared} --yes"), 0);
    assert_contains(&by_address.unwrap_err(), "refers to both");
    // The receiver checks too.
    let refused = kv(&world, "b").get_with("hstore-member", &id_of_c(&world).to_string(), "k");
    assert_eq!(code_of(&refused.unwrap_err()).1, "cluster_mismatch");
    // On its own machine, the member is found where it listens.
    world.server("restart c").ok();
    wait_for("c restarts", || starts(&mut c) == 2);
    check(&world, "c", None, &mut [a, b]);
}

#[test]
fn reused_address() {
    let world = World::new();
    let [a, b, mut c] = cluster(&world, "");
    c.await_stop();
    let address = client(&world, "c");
    let flags = format!(
        "--name c --initial-cluster c=http://{} --listen-client-urls http://{address}",
        world.addresses("x").peer
    );
    let mut stranger = launch(&world, "x", &["x"], &flags);
    stranger.await_output("cluster id");
    let by_address = format!("stop {address} --cluster etcd-cluster");
    World::new()
        .server(by_address)
        .stderr_has("is not a known node of cluster");
    check(&world, "c", None, &mut [a, b, stranger]);
}

#[test]
fn renamed_member() {
    let world = World::new();
    let [a, mut b, mut c] = cluster(&world, "");
    c.await_stop();
    let mut taken = launch(&world, "c", &ALL, "--name b");
    assert_ne!(taken.await_exit(), 0);
    assert_contains(&taken.output(), "another member is named b");
    let d = launch(&world, "c", &ALL, "--name d");
    await_voters(&world, &["a", "b", "d"]);
    put(&world, "b", "knows d");
    b.await_stop();
    let mut renamed = launch(&world, "b", &ALL, "--name c");
    renamed.await_output("cluster id");
    await_voters(&world, &["a", "c", "d"]);
    check(&world, "b", Some(renamed), &mut [a, d]);
}

#[test]
fn replaced_member() {
    let world = World::new();
    let [a, b, mut c] = cluster(&world, "");
    let old = id_of_c(&world);
    c.await_stop();
    fs::remove_dir_all(world.data("c").join("member")).unwrap();
    let mut c = launch(&world, "c", &ALL, "");
    c.await_output("cluster id");
    wait_for("c has a new ID", || id_of_c(&world) != old);
    for (line, _) in TABLE.iter().filter(|(line, _)| line.starts_with("POST")) {
        run(&world, line, old).expect_err(line);
    }
    assert_eq!(starts(&mut c), 1);
    check(&world, "c", Some(c), &mut [a, b]);
}

#[test]
fn table_has_every_command_and_route() {
    let has = |start: &str| TABLE.iter().any(|(line, _)| line.starts_with(start));
    let reference = hstore_harness::world::manual_page("reference/commands.md");
    let mut expected = Vec::new();
    for section in reference
        .split("\n#")
        .filter(|it| it.contains("<NODE>") || it.contains("[NODE]"))
    {
        expected.push(
            section
                .lines()
                .next()
                .unwrap()
                .trim_start_matches(['#', ' '])
                .to_owned(),
        );
    }
    let node = World::new().start("a", "");
    let document = parse_json(&http(&node.address(), "GET /openapi.json", "").1);
    for (path, verbs) in document["paths"].as_object().unwrap() {
        if let Some(rest) = path.strip_prefix("/cluster/nodes/{id}") {
            let verb = if verbs["post"].is_null() {
                "GET"
            } else {
                "POST"
            };
            expected.push(format!("{verb} {rest}"));
        }
    }
    assert!(expected.len() > 25, "{expected:?}");
    expected.retain(|it| !has(it));
    assert!(expected.is_empty(), "{expected:?}");
}

#[test]
fn undo_command_is_bound_to_its_cluster() {
    let world = World::new();
    let [prod, staging] =
        ["prod", "staging"].map(|name| world.start(name, &format!("--cluster {name}")));
    prod.put("app/kept", "prod");
    staging.put("app/x", "staging");
    let mut delete = world.command(cli_binary(), "delete app/ --prefix --yes");
    let note = world
        .run(delete.env("HSTORE_HOST", staging.address()))
        .stderr;
    let undo = note
        .split_once("to undo: hstore-cli ")
        .unwrap()
        .1
        .trim()
        .to_owned()
        + " --yes";
    let misdirected = world.cli(undo.replace(&staging.address(), &prod.address()));
    misdirected
        .stderr_has("cluster_mismatch")
        .stderr_has("belongs to cluster prod");
    assert_eq!(prod.get("app/kept"), "prod");
    world.cli(undo).ok();
    assert_eq!(staging.get("app/x"), "staging");
}

#[test]
fn request_with_certificate_is_forwarded_over_tls_as_its_user() {
    require!(probe("curl --version"));
    let world = World::new();
    let nodes = world.secure_cluster();
    let line = format!(
        "-sS --noproxy * --cacert {tls}/ca.pem --cert {tls}/admin.pem https://{}/cluster/nodes/{}/logs",
        nodes[0].address(),
        nodes[1].record().node_id,
        tls = nodes[0].data.join("tls").display()
    );
    let logs = || world.run(&mut world.command("curl", &*line)).ok();
    assert_contains(&nodes[0].cli("auth status").ok(), "enabled");
    assert_contains(&logs(), "\"lines\"");
    nodes[0].cli("auth disable").ok();
    assert_contains(&logs(), "\"lines\"");
}
