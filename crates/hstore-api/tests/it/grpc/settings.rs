//! Tests of the Settings service.

use hstore_core::error::ErrorCode;
use hstore_node::KeepHistory;
use hstore_proto::hstore::v1::settings_client::SettingsClient;
use hstore_proto::hstore::v1::{
    ChangeSettingsRequest, DescribeRequest, GetSettingsRequest, GetSettingsResponse, SettingChange,
};
use hstore_proto::status::read;
use tonic::Status;
use tonic::transport::Channel;

use crate::testing::*;

impl World {
    fn settings(&self) -> SettingsClient<Channel> {
        SettingsClient::new(self.channel.clone())
    }

    async fn set(&self, node: u64, key: &str, value: &str) -> Result<u64, Status> {
        self.change(None, vec![change(node, key, Some(value))])
            .await
    }

    async fn change(
        &self,
        expected_version: Option<u64>,
        changes: Vec<SettingChange>,
    ) -> Result<u64, Status> {
        let request = ChangeSettingsRequest {
            expected_version,
            changes,
        };
        let changed = within(self.settings().change(request)).await;
        changed.map(|response| response.into_inner().version)
    }

    async fn get(&self) -> GetSettingsResponse {
        let serializable = false;
        let mut client = self.settings();
        let response = client.get(GetSettingsRequest { serializable });
        ok(within(response).await)
    }

    /// Returns the effective value of a setting and its origin.
    async fn effective(&self, key: &str) -> (String, String) {
        let all = self.get().await.effective;
        let setting = all.into_iter().find(|row| row.key == key).unwrap();
        (setting.value, setting.origin)
    }
}

fn change(node: u64, key: &str, value: Option<&str>) -> SettingChange {
    SettingChange {
        key: key.to_owned(),
        node_id: node,
        value: value.map(str::to_owned),
    }
}

fn error_parts(result: Result<u64, Status>) -> (ErrorCode, String) {
    let failure = read(&result.unwrap_err());
    (failure.code, failure.detail)
}

#[tokio::test]
async fn every_setting_takes_effect_at_runtime() {
    let world = world().await;
    for (node, key, value) in [
        (0, "auto-compaction", "1h, 1000 revisions"),
        (0, "cache-bytes", "1.5MiB"),
        (0, "heartbeat", "50ms"),
        (0, "log-level", "info"),
        (1, "name", "alpha"),
        (0, "quota-bytes", "1GiB"),
        (1, "type", "voter"),
    ] {
        world.set(node, key, value).await.unwrap();
        let (actual, origin) = world.effective(key).await;
        assert_eq!(actual, value, "{key}");
        assert!(origin.starts_with("cluster"), "{key}: {origin}");
    }
    let effective = world.node.effective();
    assert_eq!(effective.heartbeat.as_millis(), 50);
    assert_eq!(effective.keep_history.revisions, Some(1000));
    assert_eq!(effective.log_level.as_deref(), Some("info"));
    let status = world.node.status();
    assert_eq!(status.store.cache_bytes_max, 3 << 19);
    assert_eq!(status.quota_bytes, Some(1 << 30));
    assert_eq!(status.member.name, "alpha");
    assert_eq!(
        status.leader_state.membership.members[&status.node].name,
        "alpha"
    );
    assert_eq!(world.get().await.version, 7);
}

#[tokio::test]
async fn node_setting_overrides_cluster_setting_and_both_can_be_unset() {
    let world = world_with(|config| config.quota_bytes = Some(1 << 33)).await;
    world.set(0, "quota-bytes", "1GiB").await.unwrap();
    let set = vec![
        change(1, "quota-bytes", Some("off")),
        change(0, "cache-bytes", Some("2MiB")),
    ];
    assert_eq!(world.change(Some(1), set).await.unwrap(), 2);
    let actual = world.effective("quota-bytes").await;
    assert_eq!(
        actual,
        ("off".to_owned(), "cluster, for this node".to_owned())
    );
    assert_eq!(world.node.status().quota_bytes, None);
    let unset = vec![change(1, "quota-bytes", None)];
    assert_eq!(world.change(None, unset).await.unwrap(), 3);
    let actual = world.effective("quota-bytes").await;
    assert_eq!(actual, ("1GiB".to_owned(), "cluster".to_owned()));
    let unset = vec![change(0, "quota-bytes", None)];
    assert_eq!(world.change(None, unset).await.unwrap(), 4);
    assert_eq!(world.node.status().quota_bytes, Some(1 << 33));
    assert_eq!(world.node.effective().keep_history, KeepHistory::default());
}

#[tokio::test]
async fn stale_expected_version_is_a_conflict() {
    let world = world().await;
    let level = |level| vec![change(0, "log-level", Some(level))];
    assert_eq!(world.change(Some(0), level("info")).await.unwrap(), 1);
    let (actual, detail) = error_parts(world.change(Some(0), level("warn")).await);
    assert_eq!(actual, ErrorCode::Conflict);
    assert!(detail.contains("version 1"), "{detail}");
    assert_eq!(world.effective("log-level").await.0, "info");
}

#[tokio::test]
async fn invalid_changes_are_rejected_with_reason() {
    let world = world().await;
    for (node, key, value, part) in [
        (0, "colour", "red", "there is no setting"),
        (0, "listen", "1.2.3.4", "a different --listen"),
        (0, "cache-bytes", "10", "from 1MiB"),
        (0, "cache-bytes", "3GiB", "memory limit of 2GiB"),
        (
            0,
            "heartbeat",
            "5s",
            "third of this node's election timeout",
        ),
        (0, "heartbeat", "100", "with its unit"),
        (0, "log-level", "=x=", "error, warn"),
        (0, "quota-bytes", "1KiB", "at least 1MiB"),
        (0, "auto-compaction", "soon", "such as 72h"),
        (0, "name", "a", "per-node setting"),
        (1, "name", "a/b", "letters"),
        (1, "heartbeat", "50ms", "cluster-wide setting"),
        (1, "type", "leader", "voter or learner"),
    ] {
        let (actual, detail) = error_parts(world.set(node, key, value).await);
        assert_eq!(actual, ErrorCode::InvalidConfig, "{key} {value}: {detail}");
        assert!(detail.contains(part), "{key} {value}: {detail}");
    }
    for (node, key, value, expected, part) in [
        (1, "type", "learner", ErrorCode::TooFewStarted, "last voter"),
        (9, "log-level", "info", ErrorCode::NodeNotFound, "9"),
    ] {
        let (actual, detail) = error_parts(world.set(node, key, value).await);
        assert!(actual == expected && detail.contains(part), "{detail}");
    }
    let twice = vec![
        change(0, "log-level", Some("info")),
        change(0, "log-level", Some("warn")),
    ];
    for (changes, part) in [
        (vec![], "no setting was specified"),
        (twice, "specified twice"),
        (vec![change(1, "name", None)], "name cannot be unset"),
        (vec![change(1, "type", None)], "type cannot be unset"),
    ] {
        let (actual, detail) = error_parts(world.change(None, changes).await);
        assert_eq!(actual, ErrorCode::InvalidConfig);
        assert!(detail.contains(part), "{detail}");
    }
    assert_eq!(world.get().await.version, 0);
}

#[tokio::test]
async fn changing_heartbeat_does_not_trigger_election() {
    let world = world().await;
    let term = world.node.status().leader_state.term;
    for heartbeat in ["10ms", "150ms"] {
        world.set(0, "heartbeat", heartbeat).await.unwrap();
    }
    world
        .change(None, vec![change(0, "heartbeat", None)])
        .await
        .unwrap();
    assert_eq!(world.node.effective().heartbeat.as_millis(), 100);
    let status = world.node.status();
    assert_eq!(status.leader_state.term, term);
    assert!(status.leader_state.quorum);
}

#[tokio::test]
async fn cluster_watcher_sees_settings_change() {
    let world = world().await;
    let mut client = world.cluster();
    let watched = client.describe(DescribeRequest {
        watch: true,
        with_stats: false,
    });
    let mut updates = ok(within(watched).await);
    let first = next_message(&mut updates).await;
    assert_eq!(first.settings_version, 0);
    world.set(1, "name", "beta").await.unwrap();
    loop {
        let next = next_message(&mut updates).await;
        let row = &next.members[0];
        let name = &row.member.as_ref().unwrap().name;
        if name == "beta" && next.settings_version == 1 && row.settings_version == 1 {
            return;
        }
    }
}
