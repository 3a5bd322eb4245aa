//! The list of all settings that can change at runtime.

use hstore_core::settings::{SettingKey, SettingScope};
use hstore_term::text::nearest;

use super::options::{ClusterOption, OPTIONS};

/// A setting that can change at runtime, in one of the two forms in which the cluster stores them.
#[derive(Clone, Copy, Debug)]
pub enum RuntimeSetting {
    /// Stored as a typed value, which the node itself interprets.
    Typed(SettingKey),
    /// Stored as text.
    Text(&'static ClusterOption),
}

impl RuntimeSetting {
    /// Returns all settings, sorted by name.
    pub fn all() -> Vec<RuntimeSetting> {
        let mut all = Vec::from(SettingKey::ALL.map(RuntimeSetting::Typed));
        all.extend(OPTIONS.iter().map(RuntimeSetting::Text));
        all.sort_unstable_by_key(|it| it.name());
        all
    }

    /// Finds a setting by its name. The error tells one of `startup_keys` from an unknown name.
    pub fn parse(name: &str, startup_keys: &[&str]) -> Result<RuntimeSetting, String> {
        let all = RuntimeSetting::all();
        if let Some(setting) = all.iter().find(|it| it.name() == name) {
            return Ok(*setting);
        }
        if startup_keys.contains(&name) {
            return Err(format!(
                "\"{name}\" cannot be changed at runtime. Restart the node with a different --{name}"
            ));
        }
        let names: Vec<_> = all.into_iter().map(RuntimeSetting::name).collect();
        let suggestion = nearest(name, names.iter().copied()).map_or_else(
            || ".".to_owned(),
            |suggestion| format!("; did you mean \"{suggestion}\"?"),
        );
        Err(format!(
            "there is no setting \"{name}\" that can be changed at runtime{suggestion} Available \
             settings: {}",
            names.join(", ")
        ))
    }

    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            RuntimeSetting::Typed(key) => key.as_str(),
            RuntimeSetting::Text(option) => option.name,
        }
    }

    /// Returns whether it is set for the cluster, for a node, or for either.
    pub fn scope(self) -> SettingScope {
        match self {
            RuntimeSetting::Typed(key) => key.scope(),
            RuntimeSetting::Text(_) => SettingScope::Cluster,
        }
    }

    /// Returns its description, unless it also has a flag, whose help describes it.
    pub fn help(self) -> Option<&'static str> {
        match self {
            RuntimeSetting::Typed(SettingKey::Type) => {
                Some("Whether the node is a voter or a learner")
            }
            RuntimeSetting::Typed(_) => None,
            RuntimeSetting::Text(option) => Some(option.help),
        }
    }
}
