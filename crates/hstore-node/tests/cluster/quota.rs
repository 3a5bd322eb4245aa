//! The quota alarm follows the stored size of the data, not its size in the write buffer.

use std::time::Duration;

use hstore_core::command::{Command, Put};
use hstore_core::settings::{ChangeSettings, SettingChange, SettingValue};
use hstore_node::Node;
use tokio::time::sleep;

use super::cluster;
use super::repair::{propose, put};

const QUOTA: usize = 1 << 20;

async fn cluster_with_quota() -> Vec<Node> {
    let (_hosts, nodes) = cluster().await;
    let value = SettingValue::QuotaBytes(Some(QUOTA as u64));
    let expected = None;
    let changes = vec![SettingChange::set(None, value)];
    let command = Command::ChangeSettings(ChangeSettings { expected, changes });
    propose(&nodes[0], command).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn writes_that_fit_once_compressed_raise_no_alarm() {
    let nodes = cluster_with_quota().await;
    // Each value exceeds the quota until it is flushed, and the writes span several checks.
    for key in 0..30 {
        let put = Put {
            key: key.to_string().into(),
            value: vec![b'v'; QUOTA + 1].into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        propose(&nodes[0], Command::Put(put)).await;
        sleep(Duration::from_millis(100)).await;
        assert_eq!(nodes[0].notices().alarms, []);
    }
}

#[tokio::test(start_paused = true)]
async fn alarm_does_not_wait_for_the_regular_flush() {
    let nodes = cluster_with_quota().await;
    put(&nodes[0], 0, QUOTA - 20_000).await;
    sleep(Duration::from_secs(6)).await;
    assert_eq!(nodes[0].notices().alarms, []);
    // This write is too small to cause a flush or a snapshot.
    put(&nodes[0], 1, 40_000).await;
    sleep(Duration::from_millis(1_100)).await;
    assert_ne!(nodes[0].notices().alarms, []);
}
