//! Input as people type and paste it: quoting, other clients' commands, `-h HOST` and node names.

use std::io::Write as _;

use hstore_harness::world::{
    DetachedGuard, World, assert_contains, closed_address, probe, require, server_binary, wait_for,
};

#[test]
fn scripts_and_transactions_store_values_as_typed() {
    let world = World::new();
    let node = world.start("n1", "");
    let script = "\u{feff}SET json {\"on\": true, \"dir\": \"a\\\\b\"}\r\nset path D:\\tmp\\run\r\n\
                  set list [\r\n  \"a\"\r\n]\r\nset tab a\\tb\r\n";
    let output = node.cli_with_input("", script);
    assert_eq!(output.stderr.lines().count(), 2, "{output:?}");
    assert_contains(
        &output.stderr,
        "line 2: D:\\tmp\\run is taken as a drive path",
    );
    output.stderr_has("note: line 6: escapes or quotes changed a\\tb");
    let clauses = "\u{feff}IF exists json\rthen set txn {\"a\":\"b\"}\r";
    node.cli_with_input("txn", clauses).ok();
    for (key, value) in [
        ("json", r#"{"on": true, "dir": "a\\b"}"#),
        ("path", r"D:\tmp\run"),
        ("list", "[\n  \"a\"\n]"),
        ("tab", "a\tb"),
        ("txn", r#"{"a":"b"}"#),
    ] {
        assert_eq!(node.get(key), value);
    }
    let long = node.cli_with_input("", &"x".repeat(100_000));
    assert!(long.failed(2, "invalid_argument").stderr.len() < 1_000);
}

#[test]
fn pasted_lines_all_run_and_open_quotes_prompt() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    let (mut terminal, mut keyboard) = world.terminal("");
    // The editor enables bracketed paste when it starts to read.
    terminal.await_output("\x1b[?2004h");
    for (input, output) in [
        (
            "\x1b[200~# go\rset a 1 # one\rget none\rset b 2\x1b[201~\r",
            "rev 3",
        ),
        ("set c 3\rset a 4\rset d 'five\r", "... "),
        ("six'\r", "rev 6"),
    ] {
        keyboard.write_all(input.as_bytes()).unwrap();
        terminal.await_output(output);
    }
    keyboard.write_all(b"exit\r").unwrap();
    assert_eq!(terminal.await_exit(), 0);
    let values = ["a", "b", "c", "d"].map(|key| node.get(key));
    assert_eq!(values, ["4", "2", "3", "five\nsix"]);
}

#[test]
fn commands_of_other_clients_work() {
    let world = World::new();
    let node = world.start("n1", "");
    for (args, expected) in [
        ("write -k job/1 -v a", "OK  rev 2\n"),
        ("SET job/2 b", "OK  rev 3\n"),
        ("set job/10 -- -Xss1m", "OK  rev 4\n"),
        ("update -v c -k job/2", "OK  rev 5\n"),
        ("read -k job/2", "c\n"),
        ("keys job/?", "job/1\njob/2\n"),
        ("get job/1 --prefix --raw", "job/1\ta\njob/10\t-Xss1m\n"),
        ("exists job/1 none job/2 -w json", "{\"count\":2}\n"),
        ("mget job/2 none", "job/2  c\nnone  (not found)\n"),
        ("ttl job/1", "-1\n"),
        ("del job/1 none job/10 job/1", "OK  2 keys deleted  rev 6\n"),
        ("keys", "job/2\n"),
    ] {
        assert_eq!(node.cli(args).ok(), expected, "{args}");
    }
    for args in ["ttl none", "expire none 60", "del none other"] {
        node.cli(args).failed(3, "key_not_found");
    }
    assert_eq!(node.cli("lease list").ok(), "");
    node.cli("expire job/2 1h").ok();
    let ttl: u64 = node.cli("ttl job/2").ok().trim().parse().unwrap();
    assert!((3_000..=3_600).contains(&ttl), "{ttl}");
    assert_eq!(node.get("job/2"), "c");
    node.cli("expire job/2 2").ok();
    wait_for("the key expires", || node.cli("exists job/2").ok() == "0\n");
    node.cli("scan job/*").stderr_has("keys PATTERN");
}

#[test]
fn host_flag_takes_addresses_and_node_names_in_both_programs() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let first = closed_address();
    let start = format!("start -h {first} --peer-listen 127.0.0.1:0 --name one --detach");
    world.server(start).ok();
    let ports = "--listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    world
        .server(format!("join -h one {ports} --name two --detach"))
        .ok();
    let second = world.server("status -h two --json").json()["client_address"].clone();
    let second = second.as_str().unwrap();
    assert_contains(&world.server("-h two list").ok(), &first);
    assert_contains(&world.cli("-h two status").ok(), second);
    world.cli("write -h one -k k -v v").ok();

    let localhost = second.replace("127.0.0.1", "localhost");
    for (args, expected) in [
        (format!("kill -h {second}"), "two killed"),
        (format!("restart -h {localhost}"), "two started"),
        (format!("stop two -h {first}"), "two stopped"),
        ("start -h two --detach".to_owned(), "two"),
        ("restart -h two".to_owned(), "two restarted"),
    ] {
        assert_contains(&world.server(args).ok(), expected);
    }
    assert_eq!(world.cli("read -h two -k k --timeout 30s").ok(), "v\n");
    assert_contains(&world.server("stop -h").ok(), "Usage:");
    assert_eq!(world.running().len(), 2);

    // Another user has no record of these nodes.
    let other = World::new();
    let run = |args: &str| {
        other.run(
            other
                .command(server_binary(), args)
                .env("HSTORE_HOST", &first),
        )
    };
    for args in ["stop two", "kill two"] {
        run(args).failed(3, "node_not_found").stderr_has("-h HOST");
    }
    run("status two").ok();
    assert_contains(&run("restart two").ok(), "two restarted");
    assert_contains(&run(&format!("stop two -h {first}")).ok(), "two stopped");
    world.server("stop -h one").ok();
    wait_for("the nodes exit", || world.running().is_empty());
}

#[test]
fn cluster_flag_selects_among_local_nodes_of_the_same_name() {
    let world = World::new();
    let _guard = DetachedGuard { world: &world };
    let ports = "--listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    for cluster in ["red", "blue"] {
        let start = format!("start --name n --cluster {cluster} --data {cluster} {ports} --detach");
        world.server(start).ok();
    }
    world.cli("-h n get k").failed(4, "several_clusters");
    world.server("-h n list").failed(4, "several_clusters");
    world.cli("--cluster red -h n set k v").ok();
    assert_eq!(world.cli("--cluster red get k").ok(), "v\n");
    world.cli("--cluster blue get k").failed(3, "key_not_found");
    world
        .cli("--cluster green get k")
        .failed(3, "node_not_found");
    let red = world.server("status -h n --cluster red --json").json()["client_address"].clone();
    let red = red.as_str().unwrap();
    let port = red.rsplit(':').next().unwrap();
    for command in ["stop", "kill", "restart"] {
        for target in [
            format!("-h {red}"),
            format!("-h localhost:{port}"),
            format!("n -h {red}"),
        ] {
            let args = format!("{command} {target} --cluster green");
            world.server(args).failed(3, "node_not_found");
        }
    }
    assert_eq!(world.running().len(), 2);
    World::new()
        .server(format!("stop -h {red} --cluster red"))
        .ok();
    world.server("stop --all").ok();
}

#[test]
fn stale_record_does_not_hide_a_live_node_at_its_address() {
    let world = World::new();
    let other = World::new();
    let _guards = [&world, &other].map(|world| DetachedGuard { world });
    let address = closed_address();
    let start = format!("start --listen {address} --peer-listen 127.0.0.1:0 --detach");
    world
        .server(format!("{start} --name old --cluster red"))
        .ok();
    world.server("kill old").ok();
    for host in [address.replace("127.0.0.1", "localhost"), address.clone()] {
        let stop = format!("stop {host}");
        assert_contains(&world.server(stop.clone()).ok(), "old is stopped already");
        other.server(format!("{start} --name new")).ok();
        assert_contains(
            &world.server(format!("{stop} --cluster red")).ok(),
            "stopped already",
        );
        assert_contains(&world.server(stop).ok(), &format!("{host} stopped"));
        wait_for("the node exits", || other.running().is_empty());
    }
}
