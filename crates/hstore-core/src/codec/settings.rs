//! Protobuf conversions for settings and settings changes.

use super::registry::OptionMessage;
use super::{DecodeError, wire};
use crate::id::NodeId;
use crate::settings::{
    ChangeSettings, NodeType, Setting, SettingChange, SettingKey, SettingValue, Settings,
    SettingsVersion,
};

/// Returns the wire number of a setting. These numbers must never change.
fn key_to_wire(key: SettingKey) -> u32 {
    match key {
        SettingKey::Name => 1,
        SettingKey::Type => 2,
        SettingKey::Heartbeat => 3,
        SettingKey::LogLevel => 4,
        SettingKey::CacheBytes => 5,
        SettingKey::AutoCompaction => 6,
        SettingKey::QuotaBytes => 7,
    }
}

fn key_from_wire(number: u32) -> Result<SettingKey, DecodeError> {
    let mut all = SettingKey::ALL.into_iter();
    all.find(|key| key_to_wire(*key) == number)
        .ok_or(DecodeError::UNKNOWN_VARIANT)
}

impl From<&ChangeSettings> for wire::ChangeSettings {
    fn from(command: &ChangeSettings) -> Self {
        let changes = command.changes.iter().map(|change| wire::SettingChange {
            node: change.node.map_or(0, |node| node.0),
            key: key_to_wire(change.key),
            value: change.value.as_ref().map(wire::SettingValue::from),
        });
        wire::ChangeSettings {
            expected: command.expected.map(|version| version.0),
            changes: changes.collect(),
        }
    }
}

impl TryFrom<wire::ChangeSettings> for ChangeSettings {
    type Error = DecodeError;

    fn try_from(command: wire::ChangeSettings) -> Result<Self, DecodeError> {
        let changes = command.changes.into_iter().map(|change| {
            let key = key_from_wire(change.key)?;
            Ok(SettingChange {
                node: node_from_wire(change.node),
                key,
                value: change
                    .value
                    .map(|value| value.try_into_core(key))
                    .transpose()?,
            })
        });
        let command = ChangeSettings {
            expected: command.expected.map(SettingsVersion),
            changes: changes.collect::<Result<_, _>>()?,
        };
        match command.check() {
            Ok(()) => Ok(command),
            Err(_violation) => Err(DecodeError::Malformed("invalid settings change")),
        }
    }
}

fn node_from_wire(node: u64) -> Option<NodeId> {
    (node != 0).then_some(NodeId(node))
}

impl From<&SettingValue> for wire::SettingValue {
    fn from(value: &SettingValue) -> Self {
        let mut number = None;
        let mut other = None;
        let mut text = None;
        match value {
            SettingValue::AutoCompaction { age_ms, revisions } => {
                number = *age_ms;
                other = *revisions;
            }
            SettingValue::CacheBytes(value) | SettingValue::HeartbeatMs(value) => {
                number = Some(*value);
            }
            SettingValue::LogLevel(value) | SettingValue::Name(value) => {
                text = Some(value.to_string());
            }
            SettingValue::QuotaBytes(value) => number = *value,
            SettingValue::Type(kind) => {
                number = Some(match kind {
                    NodeType::Voter => 1,
                    NodeType::Learner => 2,
                });
            }
        }
        wire::SettingValue {
            number,
            other,
            text,
        }
    }
}

impl wire::SettingValue {
    /// Converts the value of the setting `key`. Fields that it does not use must be absent.
    fn try_into_core(self, key: SettingKey) -> Result<SettingValue, DecodeError> {
        let wire::SettingValue {
            number,
            other,
            text,
        } = self;
        Ok(match (key, number, other, text) {
            (SettingKey::AutoCompaction, age_ms, revisions, None) => {
                SettingValue::AutoCompaction { age_ms, revisions }
            }
            (SettingKey::CacheBytes, Some(bytes), None, None) => SettingValue::CacheBytes(bytes),
            (SettingKey::Heartbeat, Some(ms), None, None) => SettingValue::HeartbeatMs(ms),
            (SettingKey::LogLevel, None, None, Some(level)) => SettingValue::LogLevel(level.into()),
            (SettingKey::Name, None, None, Some(name)) => SettingValue::Name(name.into()),
            (SettingKey::QuotaBytes, quota, None, None) => SettingValue::QuotaBytes(quota),
            (SettingKey::Type, Some(1), None, None) => SettingValue::Type(NodeType::Voter),
            (SettingKey::Type, Some(2), None, None) => SettingValue::Type(NodeType::Learner),
            _ => return Err(DecodeError::Malformed("value does not match the setting")),
        })
    }
}

impl wire::Settings {
    /// Returns `None` if the settings have never changed, so that the field is omitted.
    pub(crate) fn from_core(settings: &Settings) -> Option<wire::Settings> {
        if settings.version() == SettingsVersion(0) {
            return None;
        }
        let all = settings.iter().map(|(node, setting)| wire::Setting {
            node: node.map_or(0, |node| node.0),
            key: key_to_wire(setting.value.key()),
            value: Some((&setting.value).into()),
            version: setting.version.0,
        });
        Some(wire::Settings {
            version: settings.version().0,
            settings: all.collect(),
            options: OptionMessage::from_core(settings.options()),
        })
    }

    pub(crate) fn try_into_core(settings: Option<wire::Settings>) -> Result<Settings, DecodeError> {
        let Some(wire) = settings else {
            return Ok(Settings::default());
        };
        let mut all = Vec::with_capacity(wire.settings.len());
        for setting in wire.settings {
            let value = setting
                .value
                .ok_or(DecodeError::Malformed("missing setting value"))?;
            let value = value.try_into_core(key_from_wire(setting.key)?)?;
            let version = SettingsVersion(setting.version);
            all.push((node_from_wire(setting.node), Setting { value, version }));
        }
        let options = OptionMessage::try_into_core(wire.options)?;
        Settings::restore(SettingsVersion(wire.version), all, options)
            .map_err(DecodeError::Malformed)
    }
}
