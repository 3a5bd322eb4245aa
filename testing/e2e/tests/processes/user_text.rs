//! Text from other users cannot act on a terminal, and files with data are private.

use std::os::unix::fs::PermissionsExt as _;

use hstore_harness::world::*;

const HOSTILE: &str = "a\x1b]0;title\x07\u{9b}2J\u{202e}";

#[test]
fn names_and_values_are_escaped_in_every_format() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("n1", "");
    node.put("k", HOSTILE);
    node.put("return", "shown\rforged");
    node.cli(&["user", "add", HOSTILE, "--no-password"]).ok();
    node.cli(&["role", "add", HOSTILE]).ok();
    node.cli("user add plain --no-password").ok();
    node.cli(&["user", "grant", "plain", HOSTILE]).ok();
    let is_safe = |text: &str| {
        text.contains("title") && !text.contains(['\x1b', '\x07', '\u{9b}', '\u{202e}'])
    };
    for format in ["table", "json", "raw"] {
        for command in [
            "get k",
            "user list",
            "user show plain",
            "role list",
            "export",
        ] {
            let (mut screen, _keyboard) = world.terminal(&format!("-o {format} {command}"));
            assert_eq!(screen.await_exit(), 0);
            let output = screen.output().replace("\r\x1b[2K", "");
            assert!(is_safe(&output), "{format} {command}: {output:?}");
        }
    }
    assert!(is_safe(&world.server(&["status", HOSTILE]).stderr));
    let (mut screen, _keyboard) = world.terminal("get return");
    screen.await_output("shown\\rforged");
    assert_eq!(
        node.cli("-o raw get k").ok(),
        HOSTILE,
        "a pipe gets the exact bytes"
    );
}

#[test]
fn exports_and_logs_are_private() {
    let world = World::new();
    let node = world.start("n1", "");
    node.cli("role add a").ok();
    node.cli("export --file export").ok();
    node.cli("snapshot save snapshot").ok();
    let audit = node.data.join("audit/changes.log");
    wait_for("the change is recorded", || audit.exists());
    for path in [
        world.path("export"),
        world.path("snapshot"),
        audit,
        node.data.clone(),
    ] {
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}
