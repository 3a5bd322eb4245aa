//! The settings version is determined by the applied index and never decreases as the index grows,
//! across all nodes and restarts.

use std::collections::BTreeMap;

use hstore_core::id::LogIndex;
use hstore_core::settings::SettingsVersion;

use super::{ClusterSample, SampleInvariant};

#[derive(Default)]
pub(super) struct Versions {
    by_index: BTreeMap<LogIndex, SettingsVersion>,
}

impl Versions {
    fn observe(&mut self, index: LogIndex, version: SettingsVersion) -> Result<(), String> {
        let first = *self.by_index.entry(index).or_insert(version);
        if first != version {
            return Err(format!(
                "settings version {version} at entry {index}, where others had {first}"
            ));
        }
        let earlier = self.by_index.range(..index).next_back();
        if let Some((before, higher)) = earlier.filter(|(_, earlier)| **earlier > version) {
            return Err(format!(
                "settings version {version} at entry {index}, after {higher} at {before}"
            ));
        }
        let mut later = self.by_index.range(index..).skip(1);
        if let Some((after, lower)) = later.next().filter(|(_, later)| **later < version) {
            return Err(format!(
                "settings version {version} at entry {index}, before {lower} at {after}"
            ));
        }
        Ok(())
    }
}

impl SampleInvariant for Versions {
    fn name(&self) -> &'static str {
        "settings_version_order"
    }

    fn check(&mut self, sample: &ClusterSample) -> Result<(), String> {
        for observed in &sample.nodes {
            let status = &observed.status;
            let index = status.applied.map_or(LogIndex(0), |id| id.index);
            self.observe(index, status.settings)
                .map_err(|message| format!("node {} has {message}", status.node))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_agree_per_index_and_never_decrease() {
        let mut versions = Versions::default();
        let mut observe =
            |index, version| versions.observe(LogIndex(index), SettingsVersion(version));
        for (index, version) in [(5, 1), (5, 1), (9, 3), (7, 1), (8, 3), (3, 0)] {
            assert_eq!(observe(index, version), Ok(()));
        }
        for (index, version) in [(5, 0), (10, 2), (4, 2), (6, 2)] {
            assert!(observe(index, version).is_err(), "{version} at {index}");
        }
    }
}
