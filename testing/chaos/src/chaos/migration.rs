//! Kills a server while it moves the data of a release to segment files. The stored samples of the
//! releases are too small to need that migration.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hstore_harness::fleet::{Fleet, FleetConfig, StartMode, eventually};
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::{PutRequest, RangeRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

/// The values exceed what the engine may keep, and fit in one response.
const KEYS: u8 = 100;
const VALUE_BYTES: usize = 32 * 1024;

const STARTED: &str = "moving the store's data to segment files";
const DEADLINE: Duration = Duration::from_secs(30);

/// Fails unless the `new` server migrates what the `old` one wrote, and returns the same records.
pub(super) async fn check(old: &Path, new: &Path) -> Result<()> {
    let fleet = Fleet::start(&FleetConfig::new(old.to_path_buf(), 1)).await?;
    let client = || KvClient::new(fleet.connections[0].channel());
    let mut rng = StdRng::seed_from_u64(0);
    for key in 1..=KEYS {
        let mut value = vec![0_u8; VALUE_BYTES];
        rng.fill(&mut value[..]);
        let put = PutRequest {
            key: vec![key].into(),
            value: value.into(),
            ..PutRequest::default()
        };
        client().put(put).await?;
    }
    let read_all = || async {
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..RangeRequest::default()
        };
        anyhow::Ok(client().range(all).await?.into_inner().kvs)
    };
    let expected = read_all().await?;
    ensure!(expected.len() == usize::from(KEYS), "keys are missing");

    let mut node = fleet.node(0);
    node.stop().await?;
    node.server = new.to_path_buf();
    node.start(&StartMode::Start)?;
    let start = Instant::now();
    while !fs::read_to_string(node.log())?.contains(STARTED) {
        ensure!(
            start.elapsed() < DEADLINE,
            "the migration did not start\n{}",
            node.log_tail()
        );
        sleep(Duration::from_millis(1)).await;
    }
    for stage in ["during", "after"] {
        println!("upgrade: killing a node {stage} the move to segment files");
        node.kill();
        node.start(&StartMode::Start)?;
        let found = eventually(DEADLINE, read_all).await?;
        ensure!(found == expected, "the records have changed");
    }
    Ok(())
}
