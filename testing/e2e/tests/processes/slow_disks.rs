//! A cluster serves its clients while every sync on every member is slow.

use hstore_harness::world::{STRACE, World, host_list, http, probe, require, wait_for};

use crate::health::metric;

#[test]
fn members_stay_ready_and_a_write_gets_its_whole_timeout() {
    require!(probe(STRACE));
    let world = World::with_default_failover();
    let nodes = world.cluster(3, "");
    let fault = "-f -o /dev/null -etrace=fdatasync,fsync -einject=fdatasync,fsync:delay_enter=2s";
    let _tracers: Vec<_> = (nodes.iter())
        .map(|node| {
            let mut strace = world.command("strace", format!("{fault} -p {}", node.process.id()));
            world.spawn(&format!("strace-{}", node.name), &mut strace)
        })
        .collect();
    let set = |timeout| {
        world.cli(format!(
            "-h {} --timeout {timeout} set k v",
            host_list(&nodes)
        ))
    };
    wait_for("every member reports its disk, and is ready", || {
        set("30s").code == 0
            && nodes.iter().all(|node| {
                let is_ok = |path| http(&node.address(), path, "").0 == 200;
                is_ok("GET /readyz")
                    && is_ok("GET /health")
                    && metric(node, "hstore_disk_unhealthy") == 1
            })
    });
    // Half of this timeout is shorter than one sync.
    wait_for("a write succeeds", || set("3900ms").code == 0);
}
