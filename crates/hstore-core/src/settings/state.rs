//! The replicated settings state.
//!
//! Invariants:
//! - The version increases by one exactly when a command changes something.
//! - Every value is valid.
//! - Node names are unique.
//! - At most `NODES_WITH_SETTINGS_MAX` nodes have per-node settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ChangeSettings, NodeType, SettingChange, SettingKey, SettingValue, SettingsVersion};
use crate::id::NodeId;
use crate::injected_bugs::Bug;
use crate::options::{Options, SetOption};
use crate::outcome::Refusal;

/// Maximum number of nodes with per-node settings, far above any real cluster size.
pub const NODES_WITH_SETTINGS_MAX: usize = 256;

/// A setting's value and the version that set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The value.
    pub value: SettingValue,
    /// The settings version at which the value last changed.
    pub version: SettingsVersion,
}

/// All cluster-wide and per-node settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    version: SettingsVersion,
    values: BTreeMap<(Option<NodeId>, SettingKey), Setting>,
    options: Arc<Options>,
}

impl Settings {
    /// Returns the current version, which is 0 before the first change.
    pub fn version(&self) -> SettingsVersion {
        self.version
    }

    /// Returns the named options, which apply to the whole cluster.
    pub fn options(&self) -> &Arc<Options> {
        &self.options
    }

    /// Iterates over the settings by node and key, starting with the cluster-wide ones.
    pub fn iter(&self) -> impl Iterator<Item = (Option<NodeId>, &Setting)> {
        self.values
            .iter()
            .map(|((node, _), setting)| (*node, setting))
    }

    /// Returns the setting for exactly `node`, or the cluster-wide one if `node` is `None`.
    pub fn get(&self, node: Option<NodeId>, key: SettingKey) -> Option<&Setting> {
        self.values.get(&(node, key))
    }

    /// Returns the node's own setting, falling back to the cluster-wide one.
    pub fn effective(&self, node: NodeId, key: SettingKey) -> Option<&Setting> {
        let per_node = self.get(Some(node), key);
        let cluster_wide = self.get(None, key);
        if Bug::SettingsOfNodeOverruled.is_enabled() {
            return cluster_wide.or(per_node);
        }
        per_node.or(cluster_wide)
    }

    /// Returns the name configured for `node`, if any.
    pub fn name(&self, node: NodeId) -> Option<&Arc<str>> {
        match &self.get(Some(node), SettingKey::Name)?.value {
            SettingValue::Name(name) => Some(name),
            _other => None,
        }
    }

    /// Returns the type configured for `node`, if any.
    pub fn node_type(&self, node: NodeId) -> Option<NodeType> {
        match &self.get(Some(node), SettingKey::Type)?.value {
            SettingValue::Type(kind) => Some(*kind),
            _other => None,
        }
    }

    /// Returns the changes that unset all per-node settings of `node`.
    pub fn changes_to_clear(&self, node: NodeId) -> Vec<SettingChange> {
        let per_node = self.values.keys().filter(|(owner, _)| *owner == Some(node));
        per_node
            .map(|(owner, key)| SettingChange::unset(*owner, *key))
            .collect()
    }

    /// Applies all changes atomically and returns the new settings. `last_node` is the highest
    /// allocated node ID.
    pub(crate) fn apply(
        &self,
        command: ChangeSettings,
        options: Vec<SetOption>,
        last_node: NodeId,
    ) -> Result<Settings, Refusal> {
        let version = self.version;
        let is_current = command.expected.is_none_or(|expected| expected == version);
        if !is_current && !Bug::SettingsChangeUnseen.is_enabled() {
            return Err(Refusal::SettingsChanged { version });
        }
        let steps = if Bug::SettingsChangedTwice.is_enabled() {
            2
        } else {
            1
        };
        let next = SettingsVersion(version.0.saturating_add(steps));
        let mut settings = self.clone();
        for SettingChange { node, key, value } in command.changes {
            if node.is_some_and(|node| node.0 == 0 || node > last_node) {
                return Err(Refusal::NoSuchNode);
            }
            match value {
                None => {
                    settings.values.remove(&(node, key));
                }
                Some(value) => {
                    let current = settings.get(node, key);
                    if current.is_some_and(|current| current.value == value) {
                        continue;
                    }
                    let version = next;
                    settings
                        .values
                        .insert((node, key), Setting { value, version });
                }
            }
        }
        for option in options {
            Arc::make_mut(&mut settings.options).set(option, next)?;
        }
        settings.check_invariants()?;
        if settings != *self {
            settings.version = next;
        }
        Ok(settings)
    }

    /// Checks the invariants that span multiple values.
    fn check_invariants(&self) -> Result<(), Refusal> {
        let mut names = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for (node, setting) in self.iter() {
            if let SettingValue::Name(name) = &setting.value
                && !names.insert(name)
            {
                return Err(Refusal::NameTaken);
            }
            nodes.extend(node);
        }
        if nodes.len() > NODES_WITH_SETTINGS_MAX {
            return Err(Refusal::TooManySettings);
        }
        Ok(())
    }

    /// Returns only the cluster-wide settings, which are the ones a restored cluster inherits.
    pub(crate) fn cluster_wide(&self) -> Settings {
        let mut settings = self.clone();
        settings.values.retain(|(node, _), _| node.is_none());
        settings
    }

    /// Removes an option without changing the version.
    pub(crate) fn clear_option(&mut self, name: &str) {
        Arc::make_mut(&mut self.options).values.remove(name);
    }

    /// Adds an option, unless there is no room. The version changes only if there was none.
    pub(crate) fn set_initial_option(&mut self, option: SetOption) {
        self.version = self.version.max(SettingsVersion(1));
        let _no_room = Arc::make_mut(&mut self.options).set(option, self.version);
    }

    /// Restores persisted settings. Rejects a state that `apply` could not have produced.
    pub(crate) fn restore(
        version: SettingsVersion,
        all: impl IntoIterator<Item = (Option<NodeId>, Setting)>,
        options: Options,
    ) -> Result<Settings, &'static str> {
        let mut values = BTreeMap::new();
        for (node, setting) in all {
            let key = setting.value.key();
            let change = SettingChange::set(node, setting.value.clone());
            let valid_version = setting.version > SettingsVersion(0) && setting.version <= version;
            if !valid_version || change.check().is_err() {
                return Err("invalid setting");
            }
            if values.insert((node, key), setting).is_some() {
                return Err("duplicate setting");
            }
        }
        let settings = Settings {
            version,
            values,
            options: Arc::new(options),
        };
        match settings.check_invariants() {
            Ok(()) => Ok(settings),
            Err(_refusal) => Err("conflicting settings"),
        }
    }
}
