//! `hstore-cli top`: interactive mode in a pseudo-terminal created by `script`, and one-shot text
//! and JSON output without a terminal.

use std::io::Write as _;

use hstore_harness::world::{World, parse_json, probe, require, until};

#[test]
fn only_one_shot_output_works_without_a_terminal() {
    let world = World::new();
    let nodes = world.cluster(2, "");
    let address = nodes[0].address();
    nodes[0].put("k", "v");
    world
        .cli(format!("top -h {address}"))
        .failed(2, "invalid_argument")
        .stderr_has("--once");
    let report = until("stats from both nodes", || {
        let report = world.cli(format!("top --json -h {address}")).ok();
        let report = parse_json(&report);
        let rows = report["nodes"].as_array().unwrap();
        let all = rows
            .iter()
            .all(|row| row["vitals"]["window_ms"].as_u64() > Some(0));
        // The newest sample may predate the write.
        (rows.len() == 2 && all && rows[0]["vitals"]["keys"] == 1).then_some(report)
    });
    assert_eq!(report["health"], "healthy; tolerates no failure");
    let text = world.cli(format!("top --once -h {address}")).ok();
    assert!(
        text.starts_with("cluster ") && text.contains("leader n1"),
        "{text}"
    );
    assert!(text.contains("n2") && text.contains("REQ/S"), "{text}");
}

/// `top` redraws only changed cells and skips blanks, so the test matches single words.
#[test]
fn interactive_mode_shows_failures_handles_keys_and_restores_the_terminal() {
    require!(probe("script --version"));
    let world = World::new();
    let mut nodes = world.cluster(3, "");
    let (mut terminal, mut keyboard) = world.terminal(&format!("top -h {}", nodes[0].address()));
    for word in ["REQ/S", "n1", "n2", "n3"] {
        terminal.await_output(word);
    }
    nodes[2].kill();
    terminal.await_output("DOWN");
    keyboard.write_all(b"?").unwrap();
    terminal.await_output("Narrow");
    keyboard.write_all(b"q").unwrap();
    assert_eq!(terminal.await_exit(), 0);
    // `top` leaves the alternate screen and shows the cursor.
    terminal.await_output("\u{1b}[?1049l");
    terminal.await_output("\u{1b}[?25h");
}
