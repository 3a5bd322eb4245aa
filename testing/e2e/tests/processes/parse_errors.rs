//! Errors in settings files, certificates, patches and request bodies give their positions.

use hstore_harness::world::{World, assert_contains, closed_address, http, server_binary};

#[test]
fn settings_errors_name_the_line() {
    let toml = "config print --config f";
    let yaml = "--config-file f";
    #[rustfmt::skip]
    let cases: [(&str, &[u8], &str); 8] = [
        (toml, b"\ncolour = 1", "line 2: there is no setting"),
        (toml, b"\nname = 1", "line 2: name must be"),
        (toml, b"\ncache-bytes = 'much'", "line 2)"),
        (yaml, b"\nname: caf\xe9", "line 2: the text is not valid UTF-8"),
        (yaml, b"\nname=a", "line 2: the file must"),
        (yaml, b"a: [b]\nName: {c: d}\ne: name", "line 2: name must be"),
        (yaml, b"\nheartbeat-interval: soon", "f:2"),
        (yaml, b"peer-transport-security:\n  cert-file: a\n  auto-tls: maybe", "f:3"),
    ];
    let world = World::new();
    for (args, content, expected) in cases {
        world.file("f", content);
        world
            .run(&mut world.command(server_binary(), args))
            .stderr_has(expected);
    }
}

#[test]
fn certificate_errors_name_the_line_and_the_remedy() {
    let world = World::new();
    let address = closed_address();
    world.file("f", b"comment\n-----BEGIN CERTIFICATE-----\nAAAA\n");
    let flags = "--cert-file f --key-file f --peer-auto-tls";
    for output in [
        world.cli(format!("-h {address} --cacert f get k")),
        world.server(format!("list -h {address} --cacert f")),
        crate::import::import_once(&world, &address, "--cacert f"),
        world.run(&mut crate::etcd_mode::etcd(&world, "a", "https", flags)),
    ] {
        output
            .stderr_has("no matching END line in the section at line 2")
            .stderr_has("copy the file again");
    }
}

#[test]
fn request_errors_name_the_line_and_the_column() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli_with_input("patch k -", "{\n\"a\" 1}")
        .failed(2, "line 2 column 5 (invalid_patch)");
    for (request, body) in [
        ("POST /write", "{\n\"key\":1}"),
        ("PUT /api/k", "{\n,}"),
        ("PATCH /cluster/config", "{\n\"cluster\":1}"),
        ("POST /v3/kv/txn", "{\n},\"success\":[]}"),
        (
            "POST /change/k",
            r#"{"function":"json-patch","argument":"[\n,]"}"#,
        ),
    ] {
        let (status, response) = http(&node.address(), request, body);
        assert_eq!(status, 400, "{request}: {response}");
        assert_contains(&response, "line 2 column");
    }
}
