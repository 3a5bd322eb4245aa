//! The `demote` fault: clients use one node while it is demoted, partitioned and promoted again.
//!
//! Invariant: no other fault is in place, so that the learner must serve whenever it is connected.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hstore_check::history::ClientId;
use hstore_client::Client;
use hstore_core::key::KeyRange;
use hstore_harness::fleet::eventually;
use hstore_links::{LinkFault, between};
use hstore_proto::hstore::v1::SettingChange;
use hstore_workload::kv;
use tokio::time::sleep;

use super::learner_clients::Served::{
    self, LeaseGrant, LinearizableRead, Lock, Renewal, WatchResponse, Write,
};
use super::nemesis::{Outcome, World, wait_for_writes};
use super::schedule::Injection;
use super::{inject, load, progress};

/// Allows for several lock holders that stall until their leases expire.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

/// How long the read that must fail may wait.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The writes that the isolated learner misses, so that any read from its own state is stale.
const MISSED_WRITES: u64 = 25;

/// The requests that clients send many times per second.
const FREQUENT: [Served; 3] = [Write, LinearizableRead, WatchResponse];
const RARE: [Served; 3] = [LeaseGrant, Renewal, Lock];

pub(super) async fn inject(world: &World, injection: &Injection) -> Result<Outcome> {
    let fleet = &world.fleet;
    let route = &world.route;
    let Some(leader) = progress::wait_until_ready(fleet).await else {
        return Ok(Outcome::Skipped("not all nodes are ready".to_owned()));
    };
    // The leader in half of the injections.
    let index = (leader + (injection.seed % 2) as usize) % fleet.nodes.len();
    let connector = world.connector.get().context("no workload is running")?;
    let client = load::connect(connector)?;
    // A client that merely starts with one address would discover the voters and fail over.
    let pinned = client.only(client.addresses().swap_remove(index));
    let admin = connector.root_client()?;
    let target = Target {
        world,
        index,
        admin,
    };
    route.state().pinned = Some(pinned.clone());
    let watching = async {
        loop {
            if let Err(error) = route.watch(&pinned, &world.recorder).await {
                return error.context("the watch ended");
            }
        }
    };
    let result = tokio::select! {
        error = watching => Err(error),
        result = target.run(injection.duration) => result,
    };
    route.state().pinned = None;
    fleet.proxy.links().clear_rules();
    if result.is_err() {
        // The history can be checked only if all nodes are voters again.
        drop(target.set_voter(true).await);
    }
    result.with_context(|| format!("demote on n{}", index + 1))?;
    Ok(Outcome::Injected(1))
}

struct Target<'a> {
    world: &'a World,
    index: usize,
    admin: Client,
}

impl Target<'_> {
    async fn run(&self, duration: Duration) -> Result<()> {
        self.serves(&FREQUENT).await.context("as a voter")?;
        self.set_voter(false).await?;
        self.serves(&FREQUENT).await.context("after the demotion")?;
        self.partition(duration).await?;
        let all = [FREQUENT, RARE].concat();
        self.serves(&all).await.context("after the partitions")?;
        let served = self.world.route.state().served.clone();
        println!("demote: learner n{} served {served:?}", self.index + 1);
        self.set_voter(true).await?;
        self.serves(&FREQUENT).await.context("after the promotion")
    }

    /// Cuts off the learner together with the leader, and then alone.
    async fn partition(&self, duration: Duration) -> Result<()> {
        let fleet = &self.world.fleet;
        let links = self.world.fleet.proxy.links();
        let cut_off = |side: &[u32]| {
            let others = (1..=fleet.nodes.len() as u32).filter(|node| !side.contains(node));
            links.add_rule(between(side, &others.collect::<Vec<_>>()), LinkFault::Cut)
        };
        let leader = || async { fleet.leader().await.context("no leader") };
        let leader = eventually(STEP_TIMEOUT, leader).await? as u32 + 1;
        let learner = self.index as u32 + 1;

        let with_leader = cut_off(&[learner, leader]);
        let reader = load::pinned(&fleet.connections[self.index], ClientId(0), READ_TIMEOUT);
        let read = reader.send(kv::read(KeyRange::all())).await;
        ensure!(
            read.is_err(),
            "the learner served a linearizable read without a quorum of voters"
        );

        let alone = cut_off(&[learner]);
        links.remove_rule(with_leader);
        eventually(STEP_TIMEOUT, || async {
            let readiness = progress::get(fleet, self.index, "/readyz").await?;
            ensure!(readiness != "ok\n", "the isolated learner is still ready");
            Ok(())
        })
        .await?;
        let has_progress = wait_for_writes(self.world, MISSED_WRITES, STEP_TIMEOUT).await?;
        ensure!(has_progress, "the voters do not serve without the learner");
        sleep(duration).await;
        links.remove_rule(alone);
        Ok(())
    }

    /// Waits until the node has served each kind of request from now on.
    async fn serves(&self, kinds: &[Served]) -> Result<()> {
        self.world.route.state().served.clear();
        eventually(STEP_TIMEOUT, || async {
            let served = &self.world.route.state().served;
            for kind in kinds {
                ensure!(served.contains_key(kind), "served no {kind:?}: {served:?}");
            }
            Ok(())
        })
        .await
    }

    /// Changes the node's type, and waits until the node reports it.
    async fn set_voter(&self, is_voter: bool) -> Result<()> {
        let kind = if is_voter { "voter" } else { "learner" };
        eventually(STEP_TIMEOUT, || async {
            let id = inject::node_id(self.world, self.index).await;
            let change = SettingChange {
                key: "type".to_owned(),
                node_id: id.context("the node does not respond")?,
                value: Some(kind.to_owned()),
            };
            self.admin.change_settings(None, vec![change]).await?;
            let status = self.world.fleet.connections[self.index].status().await;
            ensure!(status.is_some_and(|status| status.voter == is_voter));
            Ok(())
        })
        .await
        .with_context(|| format!("the node did not become a {kind}"))
    }
}
