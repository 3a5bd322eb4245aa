//! Moves a kube-apiserver's data from etcd to hstore and back, through snapshot files.
//!
//! On each store, a new API server without a watch cache must return the same objects as its
//! predecessor, both currently and at an old resource version.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::{ApiServer, Client};
use hstore_harness::fleet::{Flavor, Fleet, FleetConfig, eventually};
use hstore_harness::{http, launch, shell, tools};
use hyper::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use super::DEADLINE;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// Collections that an API server fills when it first starts, and does not change on a restart.
const BUILT_IN: [&str; 4] = [
    "/api/v1/namespaces",
    "/api/v1/services",
    "/apis/apiregistration.k8s.io/v1/apiservices",
    "/apis/scheduling.k8s.io/v1/priorityclasses",
];

/// The items of each list request.
type Lists = Vec<(String, Value)>;

pub(super) async fn test(server: &Path, apiserver: &Path, logs: &Path) -> Result<()> {
    let [etcd, etcdctl, etcdutl] = ["etcd", "etcdctl", "etcdutl"].map(|p| tools::find("etcd", p));
    let etcd = FleetConfig {
        flavor: Flavor::Etcd,
        ..FleetConfig::new(etcd?, 1)
    };
    let scratch = TempDir::with_prefix("hstore-migration-")?;
    let command = |program: &Path, args: &str| {
        let mut command = launch::isolated(program, scratch.path());
        command.args(args.split(' '));
        command
    };
    let visit = async |fleet: &Fleet, name: &str, expected: Lists| {
        let log = logs.join(format!("migration-{name}.log"));
        let result = check_and_change(fleet, apiserver, &log, name, expected).await;
        fs::write(log.with_extension("store.log"), fleet.log_tails().await)?;
        result.with_context(|| format!("migration, on {name}"))
    };

    let source = Fleet::start(&etcd).await?;
    let lists = visit(&source, "etcd", Lists::new()).await?;
    let save = format!("--endpoints {} snapshot save etcd.db", source.endpoints[0]);
    shell::read(&mut command(&etcdctl?, &save))?;
    drop(source);

    let hstore = Fleet::prepare(&FleetConfig::new(server.to_owned(), 1))?;
    restore_and_start(&hstore, command(server, "restore etcd.db --name n1")).await?;
    let lists = visit(&hstore, "hstore", lists).await?;
    let save = format!(
        "--host {} snapshot save back.db --format etcd",
        hstore.endpoints[0]
    );
    shell::read(&mut command(&server.with_file_name("hstore-cli"), &save))?;
    drop(hstore);

    let back = Fleet::prepare(&etcd)?;
    let peer = format!("http://{}", back.addresses()[0].peer_told);
    let restore = format!(
        "snapshot restore back.db --name n1 --initial-cluster n1={peer} \
         --initial-advertise-peer-urls {peer}"
    );
    restore_and_start(&back, command(&etcdutl?, &restore)).await?;
    visit(&back, "etcd-again", lists.clone()).await?;
    let objects = lists.iter().filter_map(|(_, items)| items.as_array());
    println!(
        "kubernetes: {} listed objects are unchanged after moving from etcd to hstore and back",
        objects.map(Vec::len).sum::<usize>()
    );
    Ok(())
}

async fn restore_and_start(fleet: &Fleet, mut restore: Command) -> Result<()> {
    shell::read(restore.arg("--data-dir").arg(fleet.node(0).data()))?;
    fleet.start_node(0)?;
    fleet.wait_until_healthy(1).await
}

/// Checks that an API server on `fleet` returns `expected`, changes objects, and returns the lists
/// that the next store must serve.
async fn check_and_change(
    fleet: &Fleet,
    program: &Path,
    log: &Path,
    name: &str,
    expected: Lists,
) -> Result<Lists> {
    let store = format!("--etcd-servers=http://{}", fleet.endpoints[0]);
    let flags = [
        &store,
        "--watch-cache=false",
        "--etcd-compaction-interval=0",
    ];
    let server = ApiServer::start(program, &flags, log).await?;
    let client = &server.client;
    let mut paths: Vec<String> = BUILT_IN
        .into_iter()
        .chain([CONFIG_MAPS, SECRETS])
        .map(Into::into)
        .collect();
    for (path, expected) in expected {
        let listed = list(client, &path).await?;
        // The API server may have added built-in objects that its predecessor had not created yet.
        let mut items = expected.as_array().into_iter().flatten();
        let missing = items.find(|item| !listed.as_array().is_some_and(|all| all.contains(item)));
        ensure!(missing.is_none(), "{path} has lost or changed {missing:?}");
        if !BUILT_IN.contains(&path.as_str()) {
            ensure!(
                listed == expected,
                "{path} has additional objects: {listed}"
            );
        }
        if !paths.contains(&path) {
            paths.push(path);
        }
    }
    for path in [CONFIG_MAPS, SECRETS] {
        let version = change(client, path, name).await?;
        paths.push(format!(
            "{path}?resourceVersion={version}&resourceVersionMatch=Exact"
        ));
    }
    let mut lists = Lists::new();
    for path in paths {
        let items = list(client, &path).await?;
        lists.push((path, items));
    }
    Ok(lists)
}

async fn list(client: &Client, path: &str) -> Result<Value> {
    let mut list = eventually(DEADLINE, || client.get(path)).await?;
    let is_empty = list["items"].as_array().is_none_or(Vec::is_empty);
    ensure!(!is_empty, "{path} is empty");
    Ok(list["items"].take())
}

/// Creates objects, updates some and deletes others. Returns a resource version in between.
async fn change(client: &Client, path: &str, prefix: &str) -> Result<String> {
    // Unlike `Client::write`, this has no short timeout, since no fault is injected here.
    let send = async |method, path: &str, object: &Value| {
        let response = client.send(method, path, object.to_string());
        let body = timeout(DEADLINE, async { http::read(response.await?).await }).await??;
        anyhow::Ok(serde_json::from_slice::<Value>(&body)?)
    };
    let mut created = Vec::new();
    for n in 0..12 {
        let data = json!({"key": "dGV4dHMh".repeat(n * n * 100)});
        let object = json!({"metadata": {"name": format!("{prefix}-{n}")}, "data": data});
        created.push(send(Method::POST, path, &object).await?);
    }
    let version = created[11]["metadata"]["resourceVersion"].as_str();
    let version = version.context("no resource version")?.to_owned();
    for (n, mut object) in created.into_iter().enumerate() {
        let path = format!("{path}/{prefix}-{n}");
        object["metadata"]["labels"] = json!({"updated": "true"});
        match n % 3 {
            0 => send(Method::PUT, &path, &object).await?,
            1 => send(Method::DELETE, &path, &json!({})).await?,
            _ => continue,
        };
    }
    Ok(version)
}
