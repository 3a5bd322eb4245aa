//! A wrong clock is reported, and automatic certificates heal when it is corrected.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use hstore_harness::clock::compile_shim;
use hstore_harness::world::*;

use crate::descriptors::metric;
use crate::etcd_mode::{client, etcd};

const YEAR_S: i64 = 365 * 86_400;

pub(crate) fn shifted(
    world: &World,
    library: &Path,
    mut command: Command,
    seconds: i64,
) -> Command {
    let file = world.file("shift", &seconds.to_ne_bytes());
    command
        .env("LD_PRELOAD", library)
        .env("CLOCK_SHIFT_FILE", file);
    command
}

fn correct(world: &World) {
    shift(world, 0);
}

pub(crate) fn shift(world: &World, seconds: i64) {
    // The file is mapped, so it must not be truncated.
    let file = fs::File::options().write(true).open(world.path("shift"));
    file.unwrap()
        .write_all_at(&seconds.to_ne_bytes(), 0)
        .unwrap();
}

#[test]
fn member_in_the_wrong_time_zone_joins_and_is_reported() {
    let world = World::new();
    let metrics = closed_address();
    let library = require!(compile_shim(world.dir()));
    world.file("secret", &[b's'; 32]);
    let mut first = world.start(
        "n1",
        &format!("--secret-file secret --listen-metrics-urls http://{metrics}"),
    );
    let command = shifted(&world, &library, world.command(server_binary(), ""), 36_000);
    let mut second = world
        .launch_with(
            "n2",
            command,
            format!("join {} --secret-file secret", first.address()),
        )
        .ready();
    for node in [&mut first, &mut second] {
        node.process.await_output("a member's clock differs");
    }
    let id = second.record().node_id;
    let series = format!("hstore_peer_clock_offset_seconds{{member=\"{id}\"}}");
    let offset = || metric(&metrics, &series);
    wait_for("the offset is exported", || {
        matches!(offset(), Some(35_990..36_010))
    });
    correct(&world);
    wait_for("the offset is gone", || offset() == Some(0));
}

#[test]
fn certificates_are_reissued_after_a_correction_during_the_start() {
    let world = World::new();
    let library = require!(compile_shim(world.dir()));
    world.start("n1", "--tls").stop();
    for shift_s in [YEAR_S, -YEAR_S] {
        let admin = || fs::read(world.data("n1").join("tls/admin.pem")).unwrap();
        let before = admin();
        let command = shifted(
            &world,
            &library,
            world.command(server_binary(), ""),
            shift_s,
        );
        let node = world.launch_with("n1", command, "start");
        wait_for("a certificate is issued", || admin() != before);
        correct(&world);
        let node = node.ready();
        wait_for("the node serves", || node.cli("set a 1").code == 0);
    }
}

#[test]
fn self_signed_certificate_of_a_wrong_clock_is_valid_after_a_restart() {
    for shift_s in [YEAR_S, -30 * YEAR_S] {
        let world = World::new();
        let library = require!(compile_shim(world.dir()));
        let start = |shift_s| {
            let url = format!("https://{}", client(&world, "a"));
            let mut command = shifted(&world, &library, etcd(&world, "a", "http", ""), shift_s);
            command.args([
                "--auto-tls",
                "--listen-client-urls",
                &url,
                "--advertise-client-urls",
                &url,
            ]);
            let mut node = world.spawn("a", &mut command);
            node.await_output("ready to serve client requests");
            node
        };
        drop(start(shift_s));
        let _node = start(0);
        let file = files_under(world.dir())
            .into_iter()
            .find(|it| it.ends_with("cert.pem"))
            .unwrap();
        world
            .cli(format!(
                "-h {} --cacert {} set a 1",
                client(&world, "a"),
                file.display()
            ))
            .ok();
    }
}

#[test]
fn supplied_certificate_that_is_not_yet_valid_is_reported() {
    let world = World::new();
    let metrics = closed_address();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2200, 1, 1);
    world.file(
        "cert.pem",
        params.self_signed(&key).unwrap().pem().as_bytes(),
    );
    world.file("key.pem", key.serialize_pem().as_bytes());
    let flags =
        format!("--cert-file cert.pem --key-file key.pem --listen-metrics-urls http://{metrics}");
    let mut node = world.start("n1", &flags);
    node.process.await_output("a certificate is not valid yet");
    assert_eq!(
        metric(&metrics, "hstore_certificates_not_yet_valid"),
        Some(1)
    );
    wait_for("doctor reports it", || {
        node.cli("--cacert cert.pem doctor --json")
            .stdout
            .contains("certificate_not_yet_valid")
    });
}
