//! Subcommands and exit codes of `hstore-cli`.

use hstore_harness::world::{
    World, assert_contains, closed_address, concurrently, parse_json, wait_for,
};

#[test]
fn subcommands_return_the_expected_exit_codes() {
    let world = World::new();
    let node = world.start("n1", "");
    for (args, code) in [
        ("set foo bar", 0),
        ("get foo", 0),
        ("get nothing", 3),
        ("update foo baz", 0),
        ("update nothing x", 3),
        ("cas foo --if-value baz qux", 0),
        ("cas foo --if-value baz x", 4),
        ("cas foo --if-rev 1 x", 4),
        ("history foo", 0),
        ("history nothing", 3),
        ("scan f", 0),
        ("scan none", 0),
        ("read", 0),
        ("read foo", 0),
        ("write w 1", 0),
        ("nodes", 0),
        ("leader", 0),
        ("leader transfer nobody", 3),
        ("status", 0),
        ("compact", 2),
        ("compact --yes", 0),
        ("compact --yes", 0),
        ("compact 2", 1),
        ("snapshot restore file --data-dir x", 2),
        ("role", 2),
        ("delete foo", 0),
        ("delete foo", 3),
        ("export", 0),
        ("get", 2),
        ("nosuchverb", 2),
        ("get foo --no-such-flag", 2),
        ("set only-a-key --file /nonexistent/file", 1),
    ] {
        let output = node.cli(args);
        if args.contains("--file") {
            assert_ne!(output.code, 0, "{args:?}: {output:?}");
        } else {
            assert_eq!(output.code, code, "{args:?}: {output:?}");
        }
        assert!(!output.stderr.contains("panicked"), "{args:?}: {output:?}");
        if code != 0 {
            assert!(
                output.stdout.is_empty(),
                "stdout must be empty: {args:?}: {output:?}"
            );
            assert!(!output.stderr.is_empty(), "{args:?} prints an error");
        }
    }
}

#[test]
fn closed_port_is_reported_as_unreachable() {
    let world = World::new();
    let closed = closed_address();
    let subcommands = ["get foo", "set foo bar", "read", "nodes", "export"];
    concurrently(&subcommands, |subcommand| {
        let output = world.cli(format!("-h {closed} {subcommand}"));
        output.failed(5, "unreachable");
        assert!(output.stdout.is_empty(), "{output:?}");
    });
}

#[test]
fn json_output_applies_to_errors() {
    let world = World::new();
    let node = world.start("n1", "");
    let output = node.cli("--output json get nothing");
    assert_eq!(output.code, 3, "{output:?}");
    let last = output.stderr.trim_end().lines().last().unwrap_or_default();
    let error = parse_json(last);
    assert_eq!(error["error"]["code"], "key_not_found", "{error}");
    node.cli("set foo bar").ok();
    let out = node.cli("--output json get foo").ok();
    let value = parse_json(&out);
    assert_eq!(value["value"], "bar", "{value}");
}

#[test]
fn binary_value_round_trips() {
    let world = World::new();
    let node = world.start("n1", "");
    let all_bytes: Vec<u8> = (0..=255).collect();
    world.file("odd", &all_bytes);
    node.cli("set odd --file odd").ok();
    let output = node.cli("--output raw get odd");
    assert_eq!(output.code, 0, "{output:?}");
    let got = output
        .stdout_bytes
        .strip_suffix(b"\n")
        .unwrap_or(&output.stdout_bytes);
    assert!(
        got == all_bytes || output.stdout_bytes == all_bytes,
        "raw output is the value's bytes"
    );
}

#[test]
fn export_and_import_round_trip_any_bytes() {
    let world = World::new();
    let node = world.start("n1", "");
    let mut kv = node.kv();
    for n in 0..=255_u8 {
        kv.put(vec![b'k', n], vec![n; usize::from(n) * 3]).unwrap();
    }
    let exported = node.cli("export");
    assert_eq!(exported.code, 0, "{}", exported.stderr);
    world.file("lines", &exported.stdout_bytes);
    let other = world.start("m1", "--cluster other");
    other.cli("import lines").ok();
    assert_eq!(other.cli("export").stdout_bytes, exported.stdout_bytes);
    assert_eq!(other.kv().count().unwrap(), 256);
    for format in ["json", "yaml", "csv"] {
        node.cli(format!("export --format {format} --file out"))
            .ok();
        other.cli(format!("import out --prefix {format}/")).ok();
        let copy = other.cli(format!("export {format}/ --strip-prefix"));
        assert_eq!(copy.stdout_bytes, exported.stdout_bytes, "{format}");
    }
}

#[test]
fn the_local_cluster_is_found_without_a_host() {
    let world = World::new();
    let _node = world.start("n1", "");
    world.cli("set foo bar").ok();
    assert_eq!(world.cli("get foo").ok().trim_end(), "bar");
}

#[test]
fn lines_from_stdin_run_as_a_script() {
    let world = World::new();
    let node = world.start("n1", "");
    let out = node
        .cli_with_input("", "set foo 'a b'\nget foo\nlist nodes\n")
        .ok();
    assert_contains(&out, "a b");
    assert_contains(&out, "n1");
}

#[test]
fn leases_are_granted_renewed_revoked_and_expired() {
    let world = World::new();
    let node = world.start("n1", "");
    let ok = |args: &str| node.cli(args).ok();

    let granted = ok("lease grant 1m --id 7f -o json");
    let expected = "{\"keys\":[],\"lease\":\"7f\",\"remaining\":60,\"ttl\":60}\n";
    assert_eq!(granted, expected);
    ok("set a 1 --lease 7f");
    assert_eq!(ok("lease renew 7f --once"), "OK  lease 7f  60 s\n");
    let shown = ok("lease show 7f");
    assert!(
        shown.starts_with("lease 7f  ") && shown.ends_with(" of 60 s  a\n"),
        "{shown}"
    );
    assert_eq!(ok("lease list"), "7f\n");
    node.cli("lease grant 1m --id 7f").failed(4, "lease_exists");
    assert_eq!(ok("lease revoke 7f"), "OK  rev 3\n");
    node.cli("get a").failed(3, "key_not_found");
    for args in [
        "lease show 7f",
        "lease renew 7f",
        "lease revoke 7f",
        "set a 1 --lease 7f",
    ] {
        node.cli(args).failed(3, "lease_not_found");
    }

    let written = ok("set short x --ttl 2s");
    assert!(written.starts_with("OK  rev 4  lease "), "{written}");
    wait_for("the key expires", || node.cli("get short").code == 3);
}
