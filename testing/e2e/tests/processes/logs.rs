//! The server log of real processes: level validation, filtering and rotation.

use std::fs;

use hstore_harness::world::{World, http, server_binary, until};

#[test]
fn a_mistyped_level_is_rejected_from_every_source() {
    let world = World::new();
    let node = world.start("n1", "");
    for (level, is_valid) in [("verbose", false), ("warning", true)] {
        world.file("config.toml", format!("log-level = {level:?}").as_bytes());
        let mut check = world.command(server_binary(), "");
        for result in [
            world.run(
                check
                    .args(["config", "check"])
                    .env("HSTORE_LOG_LEVEL", level),
            ),
            world.server(format!("config check --log-level {level}")),
            world.server("config check --config config.toml"),
            world.server(format!("config set log-level {level}")),
            node.cli(format!("config set log-level {level}")),
        ] {
            if is_valid {
                result.ok();
            } else {
                result
                    .failed(2, "invalid_config")
                    .stderr_has("use error, warn");
            }
        }
        let body = format!(r#"{{"cluster":{{"log-level":{level:?}}}}}"#);
        let (code, _) = http(&node.address(), "PATCH /cluster/config", &body);
        assert_eq!(code, if is_valid { 200 } else { 400 });
    }
}

#[test]
fn an_invalid_level_recorded_by_an_earlier_version_falls_back_to_info() {
    let world = World::new();
    world.start("n1", "--log-level error").stop();
    let path = world.data("n1").join("settings.toml");
    let recorded = fs::read_to_string(&path).unwrap();
    fs::write(&path, recorded.replace("error", "verbose")).unwrap();
    let log = world.start("n1", "--recorded").output();
    assert!(log.contains("ignoring the invalid log level"));
    assert!(log.contains(" INFO "));
}

#[test]
fn a_detached_node_rotates_its_log_and_stderr_follows() {
    let world = World::new();
    // `--detach` runs the node with `--background`, and leaves no handle to kill it with.
    let node = world.launch("n1", "start --background");
    until("the node is ready", || world.running().pop());
    let path = node.data.join("server.log").canonicalize().unwrap();
    let file = fs::File::options().append(true).open(&path).unwrap();
    file.set_len(16 << 20).unwrap();
    world.server("config set log-level trace").ok();
    until("the log is rotated", || {
        let log = fs::read_to_string(&path).ok()?;
        (log.len() < 1 << 20 && log.contains("changed the log level")).then_some(())
    });
    assert!(node.data.join("server.log.1").exists());
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o077,
        0
    );
    assert_eq!(
        fs::read_link(format!("/proc/{}/fd/2", node.process.id())).unwrap(),
        path
    );
}
