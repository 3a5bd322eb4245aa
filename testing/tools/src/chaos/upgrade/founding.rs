//! Forms a new cluster from nodes of both releases, as a template can during an upgrade.

use std::path::Path;

use anyhow::{Result, bail};
use hstore_harness::fleet::{Fleet, FleetConfig, StartMode};

use super::NODES;

/// The nodes choose their founder at random. Two of the three run the new release.
const ATTEMPTS: usize = 20;
const FOUNDER_ID: u64 = 1;

/// Fails unless a node of the `old` release can join a founder of the `new` one.
pub(super) async fn check(old: &Path, new: &Path) -> Result<()> {
    println!("upgrade: forming a cluster from both releases");
    for _ in 0..ATTEMPTS {
        let fleet = Fleet::prepare(&FleetConfig::new(new.to_owned(), NODES as u32), false)?;
        let seeds: Vec<_> = fleet.endpoints.iter().map(ToString::to_string).collect();
        old.clone_into(&mut fleet.node(0).server);
        for index in 0..NODES {
            let mut node = fleet.node(index);
            node.flags.extend([
                format!("--bootstrap-expect={NODES}"),
                format!("--seeds={}", seeds.join(",")),
                "--insecure".to_owned(),
            ]);
            node.start(&StartMode::Start)?;
        }
        fleet.wait_until_healthy(NODES).await?;
        let status = fleet.connections[0].status().await;
        let old_member = status.and_then(|it| it.member);
        if old_member.is_some_and(|it| it.node_id != FOUNDER_ID) {
            return Ok(());
        }
    }
    bail!("the old node founded all {ATTEMPTS} clusters")
}
