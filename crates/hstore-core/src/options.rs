//! Named cluster-wide options. The state machine interprets none of them but the lease limit, so a
//! new option needs no new command. They are part of the settings and share their version.

use std::collections::BTreeMap;

use crate::outcome::Refusal;
use crate::settings::{ChangeSettings, SettingsVersion};

/// The maximum number of options.
pub const OPTIONS_MAX: usize = 64;

/// The maximum length of an option's name.
pub const OPTION_NAME_BYTES_MAX: usize = 64;

/// The maximum length of an option's value.
pub const OPTION_VALUE_BYTES_MAX: usize = 4096;

/// The option in which a restore records the IDs of the clusters that the data came from. It is not
/// a setting, so it is not listed.
pub const RESTORED_FROM: &str = "restored-from";

/// The option with the location of the backup that a restore has turned off.
pub const STOPPED_BACKUP: &str = "stopped-backup";

/// Precedes the name of a setting in the option that records its `config unset`.
pub const UNSET_PREFIX: &str = "unset:";

/// Returns whether the option `name` is a record that the cluster keeps, and not a setting.
pub fn is_internal(name: &str) -> bool {
    name == RESTORED_FROM || name == STOPPED_BACKUP || name.starts_with(UNSET_PREFIX)
}

/// The options that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Each value with the settings version at which it last changed.
    pub(crate) values: BTreeMap<String, (String, SettingsVersion)>,
}

/// Sets or unsets one option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetOption {
    /// The name of the option.
    pub name: String,
    /// The new value, or `None` to unset the option.
    pub value: Option<String>,
}

/// A request to change options and other settings atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeOptions {
    /// The expected version and the changes to other settings, of which there may be none.
    pub settings: ChangeSettings,
    /// The changes to options, applied in order.
    pub options: Vec<SetOption>,
}

impl SetOption {
    /// Returns whether the name and the value are within their limits.
    pub fn is_valid(&self) -> bool {
        (1..=OPTION_NAME_BYTES_MAX).contains(&self.name.len())
            && self.value.as_ref().map_or(0, String::len) <= OPTION_VALUE_BYTES_MAX
    }
}

impl Options {
    /// Returns the cluster IDs in [`RESTORED_FROM`], without what the backup has added to each.
    pub fn restored_from(&self) -> Vec<u64> {
        let words = self
            .get(RESTORED_FROM)
            .unwrap_or_default()
            .split_whitespace();
        let ids = words.filter_map(|word| u64::from_str_radix(word.split('@').next()?, 16).ok());
        ids.collect()
    }

    /// Returns the value of an option, if it is set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|(value, _)| value.as_str())
    }

    /// Returns the settings version at which an option got its value, if it is set.
    pub fn version(&self, name: &str) -> Option<SettingsVersion> {
        self.values.get(name).map(|(_, version)| *version)
    }

    /// Returns the names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let values = self.values.iter();
        values.map(|(name, (value, _))| (name.as_str(), value.as_str()))
    }

    pub(crate) fn set(&mut self, set: SetOption, version: SettingsVersion) -> Result<(), Refusal> {
        if !set.is_valid() {
            return Err(Refusal::Malformed);
        }
        let current = self.get(&set.name);
        match set.value {
            None => drop(self.values.remove(&set.name)),
            Some(value) if current == Some(&value) => {}
            Some(_) if current.is_none() && self.values.len() >= OPTIONS_MAX => {
                return Err(Refusal::TooManySettings);
            }
            Some(value) => drop(self.values.insert(set.name, (value, version))),
        }
        Ok(())
    }
}
