//! A job that has only the pre-shared secret gets an administrator certificate.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hstore_harness::world::{World, assert_contains, cli_binary, files_under, server_binary};

const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef\n";

#[test]
fn secret_yields_an_administrator_certificate_without_the_ca_key() {
    let world = World::new();
    world.file("secret", SECRET);
    let node = world.start("n1", "--secret-file secret");
    let host = node.address();
    let before = node.cli("auth status").ok();
    let enroll = format!("enroll {host} --secret-file secret --dir job");
    assert_contains(&world.server(enroll.clone()).ok(), "--cert job/admin.pem");
    assert_eq!(node.cli("auth status").ok(), before);
    world.server(enroll).failed(4, "conflict");
    let mut command = world.command(server_binary(), format!("enroll {host} --dir other"));
    world.run(command.env("HSTORE_SECRET_FILE", "secret")).ok();

    let files = files_under(&world.path("job"));
    assert_eq!(
        files,
        ["job/admin.pem", "job/ca.pem"].map(|it| world.path(it))
    );
    assert_eq!(files[0].metadata().unwrap().permissions().mode() & 0o077, 0);
    let keys = files.iter().map(|file| {
        let text = fs::read_to_string(file).unwrap();
        text.matches("BEGIN PRIVATE KEY").count()
    });
    assert_eq!(keys.collect::<Vec<_>>(), [1, 0]);

    // Without the registry, the CLI cannot find the node's own certificate.
    let add_user = |flags: &str| {
        let line = format!("-h {host} --cacert job/ca.pem {flags} user add app --no-password");
        let mut command = world.command(cli_binary(), line);
        world.run(command.env("HSTORE_RUNTIME_DIR", world.path("elsewhere")))
    };
    assert_eq!(add_user("").code, 6);
    add_user("--cert job/admin.pem --key job/admin.pem").ok();
}

#[test]
fn wrong_or_missing_secret_yields_nothing() {
    let world = World::new();
    world.file("secret", SECRET);
    world.file("other", &[b'x'; 32]);
    let node = world.start("n1", "--secret-file secret");
    for (flags, cause) in [
        (
            "--secret-file other",
            "does not have the same pre-shared secret",
        ),
        ("--secret-file missing", "cannot read missing"),
        ("", "the pre-shared secret is missing"),
    ] {
        let output = world.server(format!("enroll {} --dir job {flags}", node.address()));
        assert_ne!(output.stderr_has(cause).code, 0);
        assert!(!world.path("job").exists());
    }
}
