//! A destructive command asks at a terminal, and needs `--yes` in a script only if it destroys more
//! than it names.

use std::io::Write as _;

use hstore_harness::world::{World, assert_contains, server_binary};

#[test]
fn script_needs_yes_only_for_what_it_does_not_name() {
    let world = World::new();
    let node = world.start("n1", "");
    for value in ["old", "new"] {
        node.put("app/a", value);
    }
    node.put("other", "kept");
    for unnamed in [
        &["delete", "", "--prefix"][..],
        &["revert", "", "--prefix", "--to", "2"],
        &["compact"],
        &["compact", "--wait"],
    ] {
        node.cli(unnamed).failed(2, "pass --yes");
    }
    assert_eq!(node.cli("get app/a --rev 2").ok(), "old\n");
    assert_eq!(node.cli("get other").ok(), "kept\n");

    for named in [
        "user add bob --no-password",
        "user delete bob",
        "compact 3",
        "delete app/ --prefix",
    ] {
        node.cli(named).ok();
    }
    node.cli(&["delete", "", "--prefix", "--yes"]).ok();
    node.cli("get other").failed(3, "key_not_found");
}

#[test]
fn terminal_is_asked_even_if_the_output_is_redirected() {
    let world = World::new();
    let node = world.start("n1", "");
    for value in ["old", "new"] {
        node.put("app/a", value);
    }
    node.cli("user add bob --no-password").ok();
    node.cli("role add reader").ok();
    let answer = |command: &str, question: &str, answer: &[u8]| {
        let line = format!("-h {} {command} >/dev/null 2>&1", node.address());
        let (mut screen, mut keyboard) = world.terminal(&line);
        screen.await_output(question);
        keyboard.write_all(answer).unwrap();
        screen.await_exit() == 0
    };
    for (command, question) in [
        ("delete app/ --prefix", "Delete 1 key under app/"),
        ("revert app/ --prefix --to 2", "Apply this"),
        ("compact", "before rev 3"),
        ("compact 3 --erase", "before rev 3"),
        ("user delete bob", "Delete the user bob"),
        ("role delete reader", "Delete the role reader"),
        ("lease revoke 1", "Revoke the lease 1"),
        ("auth disable", "Disable authentication"),
    ] {
        assert!(!answer(command, question, b"n\n"), "{command}");
    }
    assert_eq!(node.cli("get app/a").ok(), "new\n");
    assert_eq!(node.cli("get app/a --rev 2").ok(), "old\n");
    assert_contains(&node.cli("user list").ok(), "bob");

    let line = format!("-h {} delete app/ --prefix", node.address());
    let (mut screen, mut keyboard) = world.terminal(&line);
    screen.await_output("[y/N]");
    keyboard.write_all(b"\x03").unwrap();
    screen.await_output("nothing was changed");

    assert!(answer("compact", "[y/N]", b"y\n"));
    node.cli("get app/a --rev 2").failed(1, "compacted");
}

#[test]
fn finishing_a_rotation_does_not_silently_lock_out_a_user() {
    let world = World::new();
    let _node = world.start("n1", "--tls");
    world.server("credentials app --dir old").ok();
    world.server("tls rotate-ca").ok();
    for finish in ["tls rotate-ca --finish", "tls rotate-ca --finish --json"] {
        world.server(finish).failed(2, "locks out app");
    }
    let line = "tls rotate-ca --finish 2>/dev/null";
    let (mut screen, mut keyboard) = world.terminal_of(&server_binary(), line);
    screen.await_output("locks out app");
    keyboard.write_all(b"n\n").unwrap();
    assert_eq!(screen.await_exit(), 1);

    world.server("credentials app --dir new").ok();
    let finished = world.server("tls rotate-ca --finish").ok();
    assert_contains(&finished, "no longer trusted");
}
