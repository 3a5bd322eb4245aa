//! Tab completes the names of nodes and settings.

use std::io::Write as _;

use hstore_harness::world::{World, cli_binary, probe, require, server_binary};

/// Prints what bash offers for the program `$0` with the arguments `$1`.
const PRESS_TAB: &str = r#"
    source <("$0" completion bash)
    read -ra spec < <(complete -p)
    COMP_LINE="program $1" COMP_POINT=${#COMP_LINE} COMP_WORDS=("$0" $1)
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    "${spec[-2]}" "$0" "${1##* }" ""
    echo "${COMPREPLY[*]}""#;

#[test]
fn bash_completes_nodes_and_settings_of_both_programs() {
    require!(probe("bash --version"));
    let world = World::new();
    let remote = World::new();
    world.start("stopped", "").stop();
    let _nodes = world.cluster(2, "");
    let far = remote.start("far", "");
    let server = server_binary();
    let cli = cli_binary();
    for (program, line, expected) in [
        (&server, "restart ", "n1 n2 stopped"),
        (&server, "--json stop n1 --timeout 5s n", "n1 n2"),
        (&server, &format!("-h {} logs ", far.address()), "far"),
        (&server, "config set log", "log-level"),
        (&server, "config get --node=s", "stopped"),
        (&server, "stop --stan", "--standby"),
        (&cli, "member remove ", "n1 n2"),
        (&cli, "-h ", "n1 n2"),
        (&cli, "config unset scrub", "scrub-interval scrub-rate"),
        (&cli, "config set name log", ""),
        (&cli, "member rem", "remove"),
    ] {
        let mut bash = world.command("bash", &["-c", PRESS_TAB]);
        assert_eq!(
            world.run(bash.arg(program).arg(line)).ok().trim(),
            expected,
            "{line}"
        );
    }
}

#[test]
fn shell_completes_nodes_and_settings() {
    require!(probe("script --version"));
    let world = World::new();
    let node = world.start("alpha", "");
    let (mut terminal, mut keyboard) = world.terminal("");
    terminal.await_output("\x1b[?2004h");
    keyboard
        .write_all(b"config set log\twarn --node al\t\rexit\r")
        .unwrap();
    assert_eq!(terminal.await_exit(), 0);
    assert!(
        node.cli("config list").ok().contains("alpha"),
        "{}",
        terminal.output()
    );
}
