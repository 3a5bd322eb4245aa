//! Replicated settings that can be changed at runtime, cluster-wide or per node.
//!
//! This module defines their values, bounds and scopes. It must not depend on their text syntax or
//! on a node's startup options, which these settings override ([ADR
//! 0013](../../../docs/adr/0013-runtime-settings.md)).

mod state;

use std::fmt;
use std::sync::Arc;

use crate::error::ErrorCode;
use crate::id::NodeId;

pub use state::{NODES_WITH_SETTINGS_MAX, Setting, Settings};

/// Maximum number of changes in one command.
pub const CHANGES_MAX: usize = 64;

/// Maximum length of the log level, which may be a filter that lists many modules.
pub const LOG_LEVEL_BYTES_MAX: usize = 256;

/// Maximum length of a node name.
pub const NODE_NAME_BYTES_MAX: usize = 63;

/// Minimum and maximum cache size.
pub const CACHE_BYTES: (u64, u64) = (1 << 20, 1 << 40);

/// Minimum and maximum heartbeat interval.
pub const HEARTBEAT_MS: (u64, u64) = (10, 10_000);

/// Minimum storage quota. An empty storage engine already uses about this much.
pub const QUOTA_BYTES_MIN: u64 = 1 << 20;

/// Minimum and maximum history retention: one second, because the leader checks once per second,
/// and a century, because anything longer is a typo.
pub const HISTORY_MS: (u64, u64) = (1_000, 3_200_000_000_000);

/// A counter of settings changes, starting at 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SettingsVersion(pub u64);

impl fmt::Display for SettingsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SettingKey {
    /// The history retention policy.
    AutoCompaction,
    /// The size of the value cache.
    CacheBytes,
    /// The Raft heartbeat interval.
    Heartbeat,
    /// The log level or filter.
    LogLevel,
    /// The node name.
    Name,
    /// The maximum store size on disk.
    QuotaBytes,
    /// Whether a node is a voter or a learner.
    Type,
}

/// The level at which a setting can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingScope {
    /// Cluster-wide only.
    Cluster,
    /// Cluster-wide, with optional per-node overrides.
    Both,
    /// Per node only.
    Node,
}

impl SettingKey {
    /// All keys, sorted by name.
    pub const ALL: [SettingKey; 7] = [
        SettingKey::AutoCompaction,
        SettingKey::CacheBytes,
        SettingKey::Heartbeat,
        SettingKey::LogLevel,
        SettingKey::Name,
        SettingKey::QuotaBytes,
        SettingKey::Type,
    ];

    /// Returns the stable name, which matches the corresponding startup flag.
    pub fn as_str(self) -> &'static str {
        match self {
            SettingKey::AutoCompaction => "auto-compaction",
            SettingKey::CacheBytes => "cache-bytes",
            SettingKey::Heartbeat => "heartbeat",
            SettingKey::LogLevel => "log-level",
            SettingKey::Name => "name",
            SettingKey::QuotaBytes => "quota-bytes",
            SettingKey::Type => "type",
        }
    }

    /// Returns the key with the given name.
    pub fn parse(name: &str) -> Option<SettingKey> {
        SettingKey::ALL.into_iter().find(|key| key.as_str() == name)
    }

    /// Returns the setting's scope. Compaction and heartbeats are driven by the current leader, so
    /// they cannot be set per node.
    pub fn scope(self) -> SettingScope {
        match self {
            SettingKey::AutoCompaction | SettingKey::Heartbeat => SettingScope::Cluster,
            SettingKey::CacheBytes | SettingKey::LogLevel | SettingKey::QuotaBytes => {
                SettingScope::Both
            }
            SettingKey::Name | SettingKey::Type => SettingScope::Node,
        }
    }
}

impl fmt::Display for SettingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether a node is a voter or a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeType {
    /// Replicates the log without voting.
    Learner,
    /// Votes and counts toward the quorum.
    Voter,
}

impl NodeType {
    /// Returns the lowercase name of the type.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeType::Learner => "learner",
            NodeType::Voter => "voter",
        }
    }
}

/// The value of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingValue {
    /// History beyond either limit is compacted. With neither limit, all history is retained.
    AutoCompaction {
        /// The retention period in milliseconds.
        age_ms: Option<u64>,
        /// The number of revisions to retain.
        revisions: Option<u64>,
    },
    /// The cache size in bytes.
    CacheBytes(u64),
    /// The heartbeat interval in milliseconds.
    HeartbeatMs(u64),
    /// A log level or filter, interpreted by the server.
    LogLevel(Arc<str>),
    /// The node name.
    Name(Arc<str>),
    /// The storage quota in bytes, or `None` for no quota.
    QuotaBytes(Option<u64>),
    /// The node type.
    Type(NodeType),
}

impl SettingValue {
    /// Returns the setting that this value belongs to.
    pub fn key(&self) -> SettingKey {
        match self {
            SettingValue::AutoCompaction { .. } => SettingKey::AutoCompaction,
            SettingValue::CacheBytes(_) => SettingKey::CacheBytes,
            SettingValue::HeartbeatMs(_) => SettingKey::Heartbeat,
            SettingValue::LogLevel(_) => SettingKey::LogLevel,
            SettingValue::Name(_) => SettingKey::Name,
            SettingValue::QuotaBytes(_) => SettingKey::QuotaBytes,
            SettingValue::Type(_) => SettingKey::Type,
        }
    }

    /// Checks that the value is within its bounds.
    pub fn check(&self) -> Result<(), SettingViolation> {
        let within = |(min, max): (u64, u64), number: u64| (min..=max).contains(&number);
        let valid = match self {
            SettingValue::AutoCompaction { age_ms, revisions } => {
                age_ms.is_none_or(|age| within(HISTORY_MS, age))
                    && revisions.is_none_or(|count| count > 0)
            }
            SettingValue::CacheBytes(bytes) => within(CACHE_BYTES, *bytes),
            SettingValue::HeartbeatMs(ms) => within(HEARTBEAT_MS, *ms),
            SettingValue::LogLevel(level) => {
                let printable = |byte: u8| byte.is_ascii_graphic() || byte == b' ';
                (1..=LOG_LEVEL_BYTES_MAX).contains(&level.len()) && level.bytes().all(printable)
            }
            SettingValue::Name(name) => is_node_name(name),
            SettingValue::QuotaBytes(quota) => quota.is_none_or(|bytes| bytes >= QUOTA_BYTES_MIN),
            SettingValue::Type(_) => true,
        };
        if valid {
            Ok(())
        } else {
            Err(SettingViolation::OutOfBounds(self.key()))
        }
    }
}

/// Returns whether `name` is a valid node or cluster name. Names must be safe to use in paths.
pub fn is_node_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    name.len() <= NODE_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

/// A change to one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// The target node, or `None` for the whole cluster.
    pub node: Option<NodeId>,
    /// The setting to change.
    pub key: SettingKey,
    /// The new value, or `None` to unset it.
    pub value: Option<SettingValue>,
}

impl SettingChange {
    /// Creates a change that sets a value.
    pub fn set(node: Option<NodeId>, value: SettingValue) -> SettingChange {
        SettingChange {
            node,
            key: value.key(),
            value: Some(value),
        }
    }

    /// Creates a change that unsets a value.
    pub fn unset(node: Option<NodeId>, key: SettingKey) -> SettingChange {
        SettingChange {
            node,
            key,
            value: None,
        }
    }

    fn check(&self) -> Result<(), SettingViolation> {
        let in_scope = match self.key.scope() {
            SettingScope::Both => true,
            SettingScope::Cluster => self.node.is_none(),
            SettingScope::Node => self.node.is_some(),
        };
        if !in_scope {
            return Err(SettingViolation::Misplaced(self.key));
        }
        let Some(value) = &self.value else {
            return Ok(());
        };
        if value.key() != self.key {
            return Err(SettingViolation::OutOfBounds(self.key));
        }
        value.check()
    }
}

/// A list of settings changes that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeSettings {
    /// If set, the command is rejected unless this is the current version.
    pub expected: Option<SettingsVersion>,
    /// The changes, at most one per node and key.
    pub changes: Vec<SettingChange>,
}

impl ChangeSettings {
    /// Validates the changes.
    pub fn check(&self) -> Result<(), SettingViolation> {
        if self.changes.is_empty() {
            return Err(SettingViolation::Nothing);
        }
        if self.changes.len() > CHANGES_MAX {
            return Err(SettingViolation::TooMany);
        }
        for (index, change) in self.changes.iter().enumerate() {
            change.check()?;
            let same = |other: &SettingChange| (other.node, other.key) == (change.node, change.key);
            if self.changes[..index].iter().any(same) {
                return Err(SettingViolation::Twice(change.key));
            }
        }
        Ok(())
    }
}

/// The reason a settings change is invalid regardless of the current settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingViolation {
    /// The list of changes is empty.
    #[error("no setting was specified")]
    Nothing,
    /// A cluster-wide setting targets a node, or a per-node setting targets the cluster.
    #[error("{}", misplaced(*.0))]
    Misplaced(SettingKey),
    /// The value is invalid for the setting.
    #[error("the value of {0} is out of bounds")]
    OutOfBounds(SettingKey),
    /// The command has more than [`CHANGES_MAX`] changes.
    #[error("too many changes in one request, the limit is {CHANGES_MAX}")]
    TooMany,
    /// A setting is specified more than once.
    #[error("{0} is specified twice")]
    Twice(SettingKey),
}

fn misplaced(key: SettingKey) -> String {
    match key.scope() {
        SettingScope::Cluster | SettingScope::Both => {
            format!("{key} is a cluster-wide setting: do not specify a node")
        }
        SettingScope::Node => format!("{key} is a per-node setting: specify a node"),
    }
}

impl SettingViolation {
    /// Returns the error code reported to clients.
    pub fn code(self) -> ErrorCode {
        ErrorCode::InvalidConfig
    }
}
