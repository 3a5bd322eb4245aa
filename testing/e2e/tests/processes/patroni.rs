//! Runs Patroni and PostgreSQL on a cluster with etcd's command line, mutual TLS and host names.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hstore_harness::tools;
use hstore_harness::world::{Host, Network, Process, World, poll, probe, require, server_binary};
use serde_json::json;

use crate::import_tls::Authority;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Several times the TTL of Patroni's leader key, which cannot be less than 20 s.
const DEADLINE: Duration = Duration::from_mins(2);

#[test]
#[ignore = "needs Patroni and PostgreSQL; see docs/etcd-compatibility.md"]
fn patroni_fails_over_when_a_machine_is_lost() {
    let patroni = require!(tools::find("patroni", "patroni"));
    let postgres = PathBuf::from(require!(probe("pg_config --bindir")).trim());
    let (network, hosts) = require!(Network::with_hosts::<3>());
    let records = NAMES.iter().zip(&hosts);
    let records = records.map(|(name, host)| format!("--host-record={name}.test,{}", host.ip));
    let _dns = network.serve_dns(&records.collect::<Vec<_>>().join(" "));
    let pki = World::new();
    let ca = Authority::new(&pki, "ca");
    for name in NAMES {
        ca.sign(&pki, name, &[&format!("{name}.test")], false);
    }
    let [node_a, _b, _c] = [0, 1, 2].map(|i| start_node(&hosts[i], NAMES[i], pki.dir()));
    let start = |i: usize| start_patroni(&hosts[i], NAMES[i], pki.dir(), &patroni, &postgres);
    let await_sql = |host: &Host, sql: &str, expected: &str| {
        let check = || {
            let mut psql = host.command(postgres.join("psql"), "-h localhost -U postgres -tAc");
            (host.world.run(psql.arg(sql)).stdout.trim() == expected).then_some(())
        };
        poll(sql, DEADLINE, check).unwrap();
    };

    let primary = start(0);
    await_sql(&hosts[0], "CREATE TABLE t AS SELECT 1 AS n", "SELECT 1");
    let _replica = start(1);
    await_sql(&hosts[1], "SELECT n FROM t", "1");

    drop((primary, node_a));
    await_sql(&hosts[1], "INSERT INTO t VALUES (2)", "INSERT 0 1");

    let _node = start_node(&hosts[0], "a", pki.dir());
    let _former_primary = start(0);
    let query = "SELECT sum(n), pg_is_in_recovery() FROM t";
    await_sql(&hosts[0], query, "3|t");
}

fn start_node(host: &Host, name: &str, pki: &Path) -> Process {
    let members = NAMES.map(|name| format!("{name}=https://{name}.test:2380"));
    let flags = format!(
        "--name {name} --initial-cluster {} \
         --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls https://{name}.test:2379 \
         --listen-peer-urls https://0.0.0.0:2380 \
         --initial-advertise-peer-urls https://{name}.test:2380",
        members.join(",")
    );
    let mut command = host.command(server_binary(), flags);
    for prefix in ["ETCD", "ETCD_PEER"] {
        command
            .env(format!("{prefix}_CLIENT_CERT_AUTH"), "true")
            .env(format!("{prefix}_TRUSTED_CA_FILE"), pki.join("ca.pem"))
            .env(
                format!("{prefix}_CERT_FILE"),
                pki.join(format!("{name}.pem")),
            )
            .env(
                format!("{prefix}_KEY_FILE"),
                pki.join(format!("{name}.key")),
            );
    }
    host.world.spawn("node", &mut command)
}

fn start_patroni(host: &Host, name: &str, pki: &Path, patroni: &Path, postgres: &Path) -> Process {
    let config = json!({
        "scope": "test",
        "name": name,
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": format!("{name}.test:8008")},
        "etcd3": {
            "hosts": NAMES.map(|name| format!("{name}.test:2379")),
            "protocol": "https",
            "cacert": pki.join("ca.pem"),
            "cert": pki.join(format!("{name}.pem")),
            "key": pki.join(format!("{name}.key")),
        },
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9, "postgresql": {"use_pg_rewind": true}},
            "initdb": ["no-sync", "data-checksums"],
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": format!("{name}.test:5432"),
            "bin_dir": postgres,
            "data_dir": host.world.path("postgres"),
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator"},
            },
            // Nothing may be left outside the test's directory.
            "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
        },
        "watchdog": {"mode": "off"},
    });
    host.world
        .file("patroni.yml", config.to_string().as_bytes());
    // PostgreSQL refuses to run as root. The PID namespace ends its processes along with Patroni.
    let isolation = "--map-user=nobody --map-group=nogroup --ipc --pid --mount-proc --kill-child";
    let mut command = host.command("unshare", isolation);
    command.arg(patroni).arg("patroni.yml");
    host.world.spawn("patroni", &mut command)
}
