//! A `stop` that ends the quorum.

use std::io::Write as _;

use hstore_harness::world::{World, assert_contains, http, probe, require, server_binary, until};

#[test]
fn stop_that_ends_the_quorum_warns_and_asks_only_on_a_terminal() {
    require!(probe("script --version"));
    let world = World::new();
    let laptop = World::new();
    let mut nodes = world.cluster(3, "");
    let first = nodes[0].address();
    let may_stop = || http(&first, "GET /readyz/may_stop", "").0;
    until("a voter can be spared", || {
        (may_stop() == 200).then_some(())
    });

    let (mut terminal, mut keyboard) = world.terminal_of(&server_binary(), "stop n2 n3");
    terminal.await_output("[y/N]");
    assert_contains(&terminal.output(), "stopping n2, n3 leaves cluster");
    keyboard.write_all(b"n\n").unwrap();
    assert_eq!(terminal.await_exit(), 1);
    assert_eq!(world.running().len(), 3);

    world.server("stop n3").ok();
    assert_eq!(may_stop(), 503);
    for (node, expected) in [(&nodes[1], "false"), (&nodes[2], "true")] {
        let request = format!("GET /cluster/nodes/{}/quorum", node.record().node_id);
        until(&request, || {
            http(&first, &request, "")
                .1
                .contains(expected)
                .then_some(())
        });
    }

    let remote = laptop.server(format!("stop -h {}", nodes[1].address()));
    assert_eq!(remote.stderr_has("without a quorum").code, 0);
    assert_eq!(nodes[1].wait_exit().0, 0);

    until("there is no quorum to lose", || {
        (may_stop() == 200).then_some(())
    });
    assert_eq!(world.server("stop n1").stderr, "");
}
