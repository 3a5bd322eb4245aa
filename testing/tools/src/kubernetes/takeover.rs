//! Replaces the three etcd members of a kubeadm cluster, one at a time, under a kube-apiserver.
//!
//! As with kubeadm, the API server uses only the member on its own node. That member is replaced
//! first, so all requests and watches pass from etcd through forwarding to hstore.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::ApiServer;
use hstore_harness::fleet::eventually;
use hstore_harness::process::Process;
use hstore_harness::{launch, shell, tools};
use serde_json::{Value, json};
use tempfile::TempDir;
use yaml_rust2::Yaml;

use super::kubeadm::{self, INIT_PHASES, NODE_IPS, node_name};
use super::load::Workload;
use super::{DEADLINE, RESOURCES, UNCACHED_SECRETS, check_progress, run_under_load};

const JOIN_PHASES: [&str; 3] = [
    "certs etcd-server",
    "certs etcd-peer",
    "etcd local --dry-run",
];

/// Must run in the network namespace of the kubeadm test.
pub(super) async fn test(server: &Path, apiserver: &Path, logs: &Path) -> Result<()> {
    let scratch = TempDir::with_prefix("hstore-takeover-")?;
    let mut cluster = Cluster {
        members: Vec::new(),
        etcdctl: tools::find("etcd", "etcdctl")?,
        dir: scratch.path().to_owned(),
    };
    cluster.add_member(logs).await?;
    cluster.add_member(logs).await?;
    let manifest = kubeadm::container(&cluster.node_dir(0).join("manifests/kube-apiserver.yaml"))?;
    let flags = kubeadm::command_line(&manifest).filter(|flag| flag.starts_with("--etcd-"));
    let flags: Vec<&str> = flags
        .chain([UNCACHED_SECRETS, "--etcd-compaction-interval=0"])
        .collect();
    let apiserver = ApiServer::start(apiserver, &flags, &logs.join("takeover-api.log")).await?;
    // etcd accepts a third member only after the second has been connected for 5 s.
    cluster.add_member(logs).await?;

    let workloads = RESOURCES.map(Workload::new);
    let scenario = async {
        check_progress(&workloads, "takeover, on etcd").await?;
        let revision = workloads[0].checker().newest_version();
        let records = cluster.records(0, revision)?;
        for (count, member) in (1..).zip(&mut cluster.members) {
            let phase = format!("takeover, {count} of {} replaced", NODE_IPS.len());
            member
                .replace(server, scratch.path())
                .await
                .context(phase.clone())?;
            check_progress(&workloads, &phase).await?;
        }
        Ok((revision, records))
    };
    let (revision, records) = run_under_load(&workloads, &apiserver.client, scenario).await?;

    // Without a cache or compaction, the API server has no reason to demand a new list.
    let [_cached, uncached] = &workloads;
    ensure!(
        !uncached.checker().has_relisted(),
        "the watch did not resume after the takeover"
    );
    for index in 0..NODE_IPS.len() {
        ensure!(
            cluster.records(index, revision)? == records,
            "{} differs from etcd at revision {revision}",
            node_name(index)
        );
        cluster.check_objects(index, &workloads)?;
    }
    for workload in &workloads {
        let list = eventually(DEADLINE, || workload.list(&apiserver.client)).await?;
        list.check(&workload.checker().acknowledged)?;
        println!("kubernetes: takeover: {workload}");
    }
    Ok(())
}

struct Cluster {
    members: Vec<Member>,
    etcdctl: PathBuf,
    dir: PathBuf,
}

impl Cluster {
    /// Starts etcd on the next node.
    async fn add_member(&mut self, logs: &Path) -> Result<()> {
        let index = self.members.len();
        let name = node_name(index);
        let dir = self.node_dir(index);
        fs::create_dir_all(dir.join("pki/etcd"))?;
        let manifest = dir.join("manifests/etcd.yaml");
        if index == 0 {
            kubeadm::generate(&dir, index, &INIT_PHASES, configure)?;
        } else {
            for file in ["pki/etcd/ca.crt", "pki/etcd/ca.key"] {
                fs::copy(self.node_dir(0).join(file), dir.join(file))?;
            }
            kubeadm::generate(&dir, index, &JOIN_PHASES, configure)?;
            fs::write(&manifest, joining(&fs::read_to_string(&manifest)?, index))?;
            let add = format!("member add {name} --peer-urls={}", peer_url(index));
            eventually(DEADLINE, || async { self.etcdctl(0, &add) }).await?;
        }
        let container = kubeadm::container(&manifest)?;
        let log = logs.join(format!("takeover-{name}.log"));
        fs::write(&log, "")?;
        let mut etcd = kubeadm::command(&tools::find("etcd", "etcd")?, &container, &dir)?;
        let process = Process::start_detached(&mut etcd, &log)?;
        eventually(DEADLINE, || kubeadm::check_probes(&container))
            .await
            .with_context(|| format!("etcd did not start on {name}"))?;
        self.members.push(Member {
            process,
            container,
            log,
        });
        Ok(())
    }

    /// Returns all keys at `revision`, with their values and metadata.
    fn records(&self, index: usize, revision: u64) -> Result<Value> {
        let get = format!("get / --prefix --rev={revision} --write-out=json");
        let mut response: Value = serde_json::from_str(&self.etcdctl(index, &get)?)?;
        ensure!(response["kvs"].is_array(), "no keys in {response}");
        Ok(response["kvs"].take())
    }

    /// Looks for every object in the store, since the watch cache could hide a loss.
    fn check_objects(&self, index: usize, workloads: &[Workload]) -> Result<()> {
        let keys = self.etcdctl(index, "get / --prefix --keys-only")?;
        for (resource, workload) in RESOURCES.iter().zip(workloads) {
            for name in workload.checker().acknowledged.keys() {
                let key = format!("/registry/{resource}/default/{name}");
                let is_stored = keys.lines().any(|line| line == key);
                ensure!(is_stored, "lost object: {} lacks {key}", node_name(index));
            }
        }
        Ok(())
    }

    fn etcdctl(&self, index: usize, arguments: &str) -> Result<String> {
        shell::read(
            launch::isolated(&self.etcdctl, &self.node_dir(0).join("pki/etcd"))
                .env_clear()
                .arg(format!("--endpoints=https://{}:2379", NODE_IPS[index]))
                .args([
                    "--cacert=ca.crt",
                    "--cert=healthcheck-client.crt",
                    "--key=healthcheck-client.key",
                ])
                .args(arguments.split(' ')),
        )
    }

    fn node_dir(&self, index: usize) -> PathBuf {
        self.dir.join(node_name(index))
    }
}

struct Member {
    process: Process,
    container: Yaml,
    log: PathBuf,
}

impl Member {
    /// Acts like the kubelet after a change of the image, and waits for the probes.
    async fn replace(&mut self, server: &Path, dir: &Path) -> Result<()> {
        self.process.stop_within(DEADLINE).await?;
        let mut command = kubeadm::command(server, &self.container, dir)?;
        self.process = Process::start_detached(&mut command, &self.log)?;
        eventually(DEADLINE, || kubeadm::check_probes(&self.container)).await
    }
}

/// Adjusts kubeadm's cluster configuration.
fn configure(cluster: &mut Value) {
    // RSA keys take seconds to generate.
    cluster["encryptionAlgorithm"] = json!("ECDSA-P256");
    let etcd = &mut cluster["etcd"]["local"];
    // By default, kubeadm generates flags that only etcd 3.6 has.
    etcd["imageTag"] = json!("3.5.30-0");
    // etcd checks a peer's source address, which on one interface equals the destination.
    etcd["peerCertSANs"] = json!(NODE_IPS);
}

/// Converts a manifest of `kubeadm init` to that of `kubeadm join`, which needs a kubelet. The nodes
/// share a network namespace, so each also gets its own loopback address.
fn joining(manifest: &str, index: usize) -> String {
    let earlier: Vec<_> = (0..index)
        .map(|other| format!("{}={}", node_name(other), peer_url(other)))
        .collect();
    let flags = format!(
        "--initial-cluster-state=existing\n    - --initial-cluster={},",
        earlier.join(",")
    );
    manifest
        .replace("--initial-cluster=", &flags)
        .replace("127.0.0.1", &format!("127.0.0.{}", index + 1))
}

fn peer_url(index: usize) -> String {
    format!("https://{}:2380", NODE_IPS[index])
}
