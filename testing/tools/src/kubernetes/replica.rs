//! Runs a kube-apiserver whose only endpoint is a replica, and kills the leader under it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use hstore_harness::apiserver::ApiServer;
use hstore_harness::fleet::{Fleet, FleetConfig, Node, NodeConnection, StartMode, eventually};

use super::load::Workload;
use super::{DEADLINE, RESOURCES, UNCACHED_SECRETS, check_progress, run_under_load};

/// Exists in every cluster, and has none of the earlier phases' objects.
const NAMESPACE: &str = "kube-public";

pub(super) async fn test(
    fleet: &Fleet,
    config: &FleetConfig,
    program: &Path,
    logs: &Path,
) -> Result<()> {
    let mut replica = fleet.extra_node(config.nodes + 1, config)?;
    replica.flags.push("--replica".to_owned());
    replica.start(&StartMode::Join(fleet.endpoints[0]))?;
    let result = use_replica(fleet, &replica, program, logs).await;
    std::fs::copy(replica.log(), logs.join("replica.log"))?;
    result
}

async fn use_replica(fleet: &Fleet, replica: &Node, program: &Path, logs: &Path) -> Result<()> {
    let connection = NodeConnection::new(replica.addresses.client);
    let check_role = || async {
        let status = connection.etcd_status().await;
        let status = status.context("the replica does not respond")?;
        ensure!(status.is_learner, "the replica is not a learner");
        Ok(())
    };
    eventually(DEADLINE, check_role).await?;
    let store = format!("--etcd-servers=http://{}", replica.addresses.client);
    let log = logs.join("replica-api.log");
    let server = ApiServer::start(program, &[&store, UNCACHED_SECRETS], &log).await?;
    let workloads = RESOURCES.map(|resource| Workload::in_namespace(NAMESPACE, resource));
    let scenario = async {
        check_progress(&workloads, "replica").await?;
        fleet.node(fleet.healthy_leader(DEADLINE).await?).kill();
        check_progress(&workloads, "replica, leader killed").await
    };
    run_under_load(&workloads, &server.client, scenario).await?;
    for workload in &workloads {
        let list = eventually(DEADLINE, || workload.list(&server.client)).await?;
        list.check(&workload.checker().acknowledged)?;
        println!("kubernetes: replica: {workload}");
    }
    eventually(DEADLINE, check_role).await
}
