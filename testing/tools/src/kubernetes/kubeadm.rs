//! Runs the etcd command line and certificates that kubeadm generates, under a kube-apiserver.
//!
//! The ports in kubeadm's manifest are fixed, so this part runs in a child process with its own
//! network namespace, which has only a loopback interface.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::ApiServer;
use hstore_harness::fleet::eventually;
use hstore_harness::process::Process;
use hstore_harness::{http, launch, shell, tools};
use hyper::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

use super::DEADLINE;

/// kubeadm rejects a loopback address. These are reserved for documentation.
pub(super) const NODE_IPS: [&str; 3] = ["192.0.2.10", "192.0.2.11", "192.0.2.12"];
/// The phases of `kubeadm init` for the first node. A dry run writes no file to /etc/kubernetes.
pub(super) const INIT_PHASES: [&str; 3] = [
    "certs all",
    "etcd local --dry-run",
    "control-plane apiserver --dry-run",
];
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Runs `test` and the takeover in a new network namespace.
pub(super) fn run_in_namespace(server: &Path) -> Result<()> {
    if !shell::succeeds("unshare", &["--net", "ip", "link"]) {
        tools::skip("kubeadm", "it needs root, unshare and ip");
        return Ok(());
    }
    let addresses = NODE_IPS
        .map(|ip| format!("ip address add {ip} dev lo;"))
        .concat();
    let script = format!("ip link set lo up; {addresses} exec \"$@\"");
    shell::run(
        Command::new("unshare")
            .args(["--net", "sh", "-ec", &script, "sh"])
            .arg(std::env::current_exe()?)
            .args(["kubernetes", "--kubeadm-child", "--server"])
            .arg(server),
    )
}

pub(super) async fn test(server: &Path, apiserver: &Path, logs: &Path) -> Result<()> {
    TcpListener::bind((NODE_IPS[0], 0)).context("not in the test's network namespace")?;
    let scratch = TempDir::with_prefix("hstore-kubeadm-")?;
    let dir = scratch.path();
    generate(dir, 0, &INIT_PHASES, |_| {})?;
    let etcd = container(&dir.join("manifests/etcd.yaml"))?;
    let log = logs.join("kubeadm-etcd.log");
    fs::write(&log, "")?;
    let start = || Process::start_detached(&mut command(server, &etcd, dir)?, &log);
    let mut node = start()?;
    eventually(DEADLINE, || check_probes(&etcd)).await?;

    let manifest = container(&dir.join("manifests/kube-apiserver.yaml"))?;
    let flags = command_line(&manifest).filter(|flag| flag.starts_with("--etcd-"));
    let flags: Vec<&str> = flags.chain(["--watch-cache=false"]).collect();
    let apiserver = ApiServer::start(apiserver, &flags, &logs.join("kubeadm-api.log")).await?;
    let client = &apiserver.client;
    let object = json!({"metadata": {"name": "example"}, "data": {"key": "value"}});
    let created = client.write(Method::POST, CONFIG_MAPS, &object).await?;

    // The kubelet restarts a crashed container with the same command line.
    node.kill();
    let _node = start()?;
    eventually(DEADLINE, || check_probes(&etcd)).await?;
    let path = format!("{CONFIG_MAPS}/example");
    let read = eventually(DEADLINE, || client.get(&path)).await?;
    ensure!(read == created, "created {created}, but read {read}");
    println!("kubernetes: kubeadm's command line and certificates work unchanged");
    Ok(())
}

pub(super) fn node_name(index: usize) -> String {
    format!("control-plane-{}", index + 1)
}

/// Writes the certificates and the static pod manifests of one node to `dir`.
pub(super) fn generate(
    dir: &Path,
    index: usize,
    phases: &[&str],
    configure: fn(&mut Value),
) -> Result<()> {
    let kubeadm = tools::find("kubernetes", "kubeadm")?;
    // Without a version, kubeadm would look up the latest one.
    let version = shell::read(Command::new(&kubeadm).args(["version", "--output=short"]))?;
    let api = "kubeadm.k8s.io/v1beta4";
    let init = json!({
        "apiVersion": api,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": NODE_IPS[index]},
        "nodeRegistration": {"name": node_name(index), "criSocket": "unix:///nonexistent"},
    });
    let mut cluster = json!({
        "apiVersion": api,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version.trim(),
        "certificatesDir": dir.join("pki"),
        "etcd": {"local": {"dataDir": dir.join("data")}},
    });
    configure(&mut cluster);
    fs::write(
        dir.join("kubeadm.yaml"),
        format!("{init}\n---\n{cluster}\n"),
    )?;
    for phase in phases {
        let mut command = Command::new(&kubeadm);
        command
            .env_clear()
            .env("KUBEADM_INIT_DRYRUN_DIR", dir.join("manifests"))
            .current_dir(dir)
            .args(format!("init phase {phase} --config kubeadm.yaml").split(' '));
        shell::read(&mut command)?;
    }
    Ok(())
}

pub(super) fn container(manifest: &Path) -> Result<Yaml> {
    let documents = YamlLoader::load_from_str(&fs::read_to_string(manifest)?)?;
    let pod = documents.first().context("the manifest is empty")?;
    Ok(pod["spec"]["containers"][0].clone())
}

/// Returns the container's command, with `program` as its binary.
pub(super) fn command(program: &Path, container: &Yaml, dir: &Path) -> Result<Command> {
    let mut words = command_line(container);
    let mut command = launch::isolated(program, dir);
    command
        .arg0(words.next().context("no command")?)
        .args(words);
    Ok(command)
}

pub(super) fn command_line(container: &Yaml) -> impl Iterator<Item = &str> {
    let words = container["command"].as_vec().into_iter().flatten();
    words.filter_map(Yaml::as_str)
}

/// Sends the requests that the kubelet would send.
pub(super) async fn check_probes(container: &Yaml) -> Result<()> {
    let port = &container["ports"][0];
    let number = port["containerPort"].as_i64().context("no probe port")?;
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let get = &container[probe]["httpGet"];
        ensure!(get["port"] == port["name"], "{probe} uses another port");
        let field = |name: &'static str| get[name].as_str().context("incomplete probe");
        let address = format!("{}:{number}", field("host")?);
        let response = http::fetch(&address, &format!("GET {}", field("path")?), &[], "").await?;
        ensure!(response.status() == 200, "{probe}: {response:?}");
    }
    Ok(())
}
