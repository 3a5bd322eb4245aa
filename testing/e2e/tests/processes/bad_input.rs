//! Invalid ports, directories, hosts, flags, files and requests fail with a clear message and a
//! stable error code, and change nothing.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use hstore_harness::world::{
    Disk, World, assert_code, assert_contains, closed_address, code_of, concurrently, parse_json,
    put_op, require, server_binary, txn, wait_for,
};
use tonic::Code;

#[test]
fn explicit_port_in_use_is_a_conflict() {
    let world = World::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for flag in ["--listen", "--peer-listen"] {
        let output = world.server(format!("start --data data-n1 {flag} {address}"));
        output.failed(4, "port_in_use").stderr_has(&address);
        let output = world.server(format!(
            "--output json start --data data-n1 {flag} {address}"
        ));
        let last = output.stderr.trim_end().lines().last().unwrap_or_default();
        let error = parse_json(last);
        assert_eq!(error["error"]["code"], "port_in_use", "{error}");
    }
}

#[test]
fn data_directory_in_use_is_rejected() {
    let world = World::new();
    let node = world.start("n1", "");
    for subcommand in ["start", &format!("join {}", node.address())] {
        world
            .server(format!("{subcommand} --data data-n1"))
            .failed(4, "data_in_use");
    }
    node.put("still", "there");
}

#[test]
fn unusable_data_directory_is_reported() {
    let world = World::new();
    world.file("file", b"not a directory");
    for data in ["file/data", "file"] {
        world
            .server(format!("start --data {data}"))
            .failed(1, "data_unusable");
    }
    let mount = require!(Disk::tmpfs(world.dir(), "mount", "size=1m"));
    mount.remount("ro").unwrap();
    world
        .server("start --data mount/data")
        .failed(6, "data_unusable");
}

#[test]
fn data_directory_of_another_cluster_is_rejected() {
    let world = World::new();
    let mut one = world.start("n1", "--cluster one");
    let two = world.start("m1", "--cluster two");
    one.stop();
    for subcommand in ["start --cluster two", &format!("join {}", two.address())] {
        world
            .server(format!("{subcommand} --name n1 --data data-n1"))
            .failed(4, "cluster_mismatch");
    }
    let one = world.start("n1", "--cluster one");
    one.kv().put("a", "1").expect("nothing was changed");
    assert_eq!(two.members().map(|rows| rows.len()), Some(1));
}

#[test]
fn data_directory_with_newer_format_is_rejected() {
    let world = World::new();
    let mut node = world.start("n1", "");
    node.put("a", "1");
    node.stop();
    let segment = crate::faults::last_segment(&node.data);
    for (file, version_at) in [(node.data.join("identity"), 0), (segment, 7)] {
        let original = fs::read(&file).unwrap();
        let mut newer = original.clone();
        newer[version_at] = 4;
        fs::write(&file, &newer).unwrap();
        world
            .server("start --name n1 --data data-n1")
            .failed(1, "format_too_new");
        assert_eq!(
            fs::read(&file).unwrap(),
            newer,
            "a failed start changes nothing"
        );
        fs::write(&file, &original).unwrap();
    }
    let node = world.start("n1", "");
    assert_eq!(node.get("a"), "1");
}

#[test]
fn failed_join_creates_no_cluster() {
    let world = World::new();
    let closed = closed_address();
    // Try a closed port and a port that serves a different protocol.
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    let foreign_address = foreign.local_addr().unwrap().to_string();
    let foreign_server = std::thread::spawn(move || {
        use std::io::Write as _;
        foreign.set_nonblocking(false).unwrap();
        for connection in foreign.incoming().take(3) {
            let mut connection = connection.unwrap();
            drop(connection.write_all(b"SSH-2.0-something else\r\n"));
        }
    });
    drop(foreign_server);
    // The resolver rejects a label of more than 63 bytes without sending a query.
    let unresolvable = format!("{}.invalid:2379", "x".repeat(64));
    for host in [closed, foreign_address, unresolvable] {
        let output = world.server(format!("join {host} --wait=0 --data data-n1"));
        output.failed(5, "unreachable");
    }
    let output = world.server("join --wait=0 --data data-n1");
    output.failed(3, "node_not_found");
    let output = world.server(&[
        "join",
        "--wait=0",
        "--data",
        "data-n1",
        "--seeds",
        &closed_address(),
    ]);
    assert_ne!(output.code, 0, "{output:?}");
    let output = world.server("list");
    assert_eq!(output.stderr.matches("panicked").count(), 0, "{output:?}");
    assert!(
        !world.data("n1").join("wal").exists(),
        "no cluster was created"
    );
    // The data directory is still usable.
    let node = world.start("n1", "");
    node.put("a", "1");
}

#[test]
fn requests_over_the_limits_fail_with_etcd_errors() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut kv = node.kv();
    let put = |n: usize| put_op(format!("k{n}"), "v");
    let rejected = |status: Option<tonic::Status>, code: &str, message: &str| {
        let status = status.expect(code);
        assert_code(&status, Code::InvalidArgument, code);
        assert_eq!(status.message(), format!("etcdserver: {message}"));
    };
    rejected(kv.put("", "v").err(), "empty_key", "key is not provided");
    let large = kv.put("k", vec![0; 2 << 20]).err();
    rejected(large, "request_too_large", "request is too large");
    let many = kv.txn(txn((0..129).map(put).collect())).err();
    rejected(
        many,
        "too_many_operations",
        "too many operations in txn request",
    );
    let twice = kv.txn(txn(vec![put(1), put(1)])).err();
    rejected(twice, "duplicate_key", "duplicate key given in txn request");
    let status = kv.put(vec![b'k'; 9 << 10], "v").expect_err("a long key");
    assert_eq!(code_of(&status).1, "key_too_large");

    // Requests just within the limits succeed on the same connection.
    kv.put(vec![b'k'; 8 << 10], "v").expect("the longest key");
    kv.put("k", vec![0; (3 << 19) - 64])
        .expect("nearly the largest request");
    kv.txn(txn((0..128).map(put).collect()))
        .expect("128 operations");
    assert!(kv.count().expect("the node responds") >= 130);
}

#[test]
fn request_limits_are_configurable() {
    let world = World::new();
    let limits = "--max-request-bytes 4MiB --max-key-bytes 16 --max-txn-ops 2";
    let node = world.start("n1", limits);
    let mut kv = node.kv();
    kv.put("k", vec![7; 3 << 20]).expect("three MiB");
    let status = kv
        .put("a key of many bytes", "v")
        .expect_err("more than 16 bytes");
    assert_eq!(code_of(&status).1, "key_too_large");
    assert_eq!(kv.get("k").unwrap().map(|value| value.len()), Some(3 << 20));
}

#[test]
fn largest_request_is_replicated_unless_a_member_lacks_the_memory() {
    let world = World::new();
    let flags = |memory| format!("--max-request-bytes 64MiB --memory-bytes {memory}");
    let mut leader = world.start("n1", &flags("2GiB"));
    let mut follower = world.join("n2", &leader, &flags("2GiB"));
    assert_contains(&leader.output(), "max-request-bytes is lowered to 32MiB");
    let value = bytes::Bytes::from(vec![7; (32 << 20) - 16]);
    follower.put("k", value.clone());
    follower.kill();
    follower.restart();
    wait_for("the value is read", || {
        follower
            .kv()
            .get("k")
            .is_ok_and(|it| it.as_ref() == Some(&value))
    });

    let mut small = world.join("n3", &leader, &flags("256MiB"));
    assert_contains(&small.output(), "max-request-bytes is lowered to 8MiB");
    let refuses = |node: &hstore_harness::world::Node| {
        let result = node.kv().put("k", value.slice(..9 << 20));
        result.is_err_and(|status| code_of(&status).1 == "request_too_large")
    };
    wait_for("the small member's limit applies", || refuses(&leader));
    small.kill();
    for node in [&mut leader, &mut follower] {
        node.kill();
        node.restart();
    }
    wait_for("it outlasts restarts", || refuses(&leader));
}

#[test]
fn cli_reports_invalid_keys_and_values() {
    let world = World::new();
    let node = world.start("n1", "");
    world.file("large", &vec![b'x'; 2 << 20]);
    node.cli(&["set", "", "v"]).failed(2, "empty_key");
    node.cli("set k --file large")
        .failed(2, "request_too_large");
    node.cli(&["set", &"k".repeat(9 << 10), "v"])
        .failed(2, "key_too_large");
}

#[test]
fn malformed_flags_are_usage_errors() {
    let world = World::new();
    for args in [
        vec!["start", "--no-such-flag"],
        vec!["strat"],
        vec!["start", "--cache-bytes", "lots"],
        vec!["start", "--heartbeat", "5"],
        vec!["start", "--listen", "127.0.0.1:99999"],
        vec!["start", "--listen", "not an address"],
        vec!["start", "--election", "10ms", "--heartbeat", "100ms"],
        vec!["start", "--log-format", "xml"],
        vec!["start", "--name", ""],
        vec!["start", "--listen-client-urls", "http://0.0.0.0:0"],
        vec!["join", "http://a b"],
        vec!["stop"],
    ] {
        let mut full_args = args.clone();
        if ["start", "join"].contains(&args[0]) {
            full_args.extend(["--data", "data-n1"]);
        }
        let output = world.server(&full_args[..]);
        assert_eq!(output.code, 2, "{args:?}: {output:?}");
        assert!(!output.stderr.contains("panicked"), "{args:?}: {output:?}");
        assert!(!output.stderr.trim().is_empty(), "{args:?} prints an error");
    }
    assert!(
        !world.data("n1").join("identity").exists(),
        "a usage error creates no cluster"
    );
}

#[test]
fn malformed_files_and_variables_are_reported_with_their_location() {
    let world = World::new();
    for (content, expected) in [
        ("cache-byte = \"1GiB\"\n", "cache-byte"),
        ("cache-bytes = \n", "line"),
        ("cache-bytes = \"lots\"\n", "cache-bytes"),
        ("max-txn-ops = \"many\"\n", "max-txn-ops"),
        ("[node]\nname = \"n1\"\n", "node"),
    ] {
        world.file("settings", content.as_bytes());
        for subcommand in ["start --data data-n1", "config check"] {
            world
                .server(format!("{subcommand} --config settings"))
                .failed(2, "invalid_config")
                .stderr_has(expected);
        }
    }
    let output = world.server("start --data data-n1 --config nothing");
    assert_eq!(output.code, 2, "{output:?}");

    let mut command = world.command(server_binary(), &["config", "check"]);
    command.env("HSTORE_CACHE_BYTES", "lots");
    world
        .run(&mut command)
        .failed(2, "invalid_config")
        .stderr_has("HSTORE_CACHE_BYTES");

    let node = world.start("n1", "");
    world.file("lines", b"{\"key\":\"a\",\"value\":\"1\"}\nnot json\n");
    let output = node.cli("import lines");
    assert_ne!(output.code, 0, "{output:?}");
    output.stderr_has("line 2");
    let output = node.cli("import nothing");
    assert_ne!(output.code, 0, "{output:?}");
}

#[test]
fn node_survives_garbage_on_both_ports() {
    use std::io::{Read as _, Write as _};
    let world = World::new();
    let node = world.start("n1", "");
    let peer = node.record().peer_address.clone();
    let inputs = [
        &b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"[..],
        &[0xff; 4096][..],
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff"[..],
    ];
    for address in [node.address(), peer] {
        concurrently(&inputs, |garbage| {
            let mut socket = std::net::TcpStream::connect(&address).unwrap();
            socket
                .set_read_timeout(Some(Duration::from_secs(1)))
                .unwrap();
            // The node may close the connection before the write completes.
            drop(socket.write_all(garbage));
            let mut response = Vec::new();
            drop(socket.read_to_end(&mut response));
        });
    }
    node.put("a", "1");
}
