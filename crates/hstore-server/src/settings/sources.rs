//! Merges the sources of settings, and converts them to and from a `StartRecord`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hstore_runtime::{StartRecord, memory};
use hstore_term::units::parse_bytes;

use super::error::SettingsError;
use super::file;
use super::keys::Key;
use super::layers::{Layer, Origin};
use super::parse::Settings;
use super::timing::Timing;

/// The sources that settings are merged from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    pub(crate) flags: Layer,
    pub(crate) environment: BTreeMap<String, String>,
    /// The path of the settings file.
    pub(crate) config: Option<PathBuf>,
    /// The system's memory limit for this process, if known.
    pub(crate) memory_bytes: Option<u64>,
}

impl Sources {
    /// Collects the sources for this process. `config` defaults to `HSTORE_CONFIG`.
    pub(crate) fn from_process(flags: Layer, config: Option<PathBuf>) -> Sources {
        let environment: BTreeMap<String, String> = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(name, _)| name.starts_with("HSTORE_"))
            .collect();
        let env_config = environment
            .get("HSTORE_CONFIG")
            .filter(|path| !path.is_empty());
        let config = config.or_else(|| env_config.map(PathBuf::from));
        Sources {
            flags,
            environment,
            config,
            memory_bytes: memory::detect_limit(Path::new("/")),
        }
    }

    /// Merges all sources over the defaults.
    pub(crate) fn merge(&self) -> Result<Layer, SettingsError> {
        self.merge_over(Layer::default())
    }

    /// Merges all sources over `recorded`, which in turn overrides the defaults.
    pub(crate) fn merge_over(&self, recorded: Layer) -> Result<Layer, SettingsError> {
        let file = match &self.config {
            None => Layer::default(),
            Some(path) => file::read(path)?,
        };
        let environment = Layer::from_env(self.environment.clone())?;
        let mut configured = self.flags.clone().over(environment).over(file);
        let home = std::env::home_dir();
        file::expand_home(&mut configured, Path::new("."), home.as_deref())?;
        let configured = configured.over(recorded);
        // An invalid value is reported later, together with the other problems.
        let memory_bytes = configured
            .get("memory-bytes")
            .map_or(self.memory_bytes, |configured| {
                parse_bytes(&configured.value)
            });
        let mut defaults = Layer::defaults(memory_bytes);
        // etcd's command line always sets this.
        if configured.get("etcd-peer-urls").is_some() {
            if let Some(bytes) = memory_bytes {
                defaults.raise_connections(bytes, hstore_runtime::platform::open_files_ceiling());
            }
            // As a default, it stays out of the record.
            if configured.get("replica").is_none() {
                let key = Key::find("serve-as-learner").expect("the table has this setting");
                defaults.set(key, "false", Origin::Default);
            }
        }
        Ok(configured.over(defaults))
    }

    pub(crate) fn settings(&self) -> Result<Settings, SettingsError> {
        Settings::parse(&self.merge()?)
    }
}

impl Layer {
    /// Records the explicit settings. Defaults are omitted so that a new version can change them.
    pub(crate) fn save(&self, record: &mut StartRecord) {
        let timing = Timing::of(self);
        record.settings = self
            .iter()
            .filter(|(_, entry)| entry.origin != Origin::Default)
            // The record's location implies the data directory, even if it was moved.
            .filter(|(key, _)| key.name != "data")
            // This applies to one start only.
            .filter(|(key, _)| key.name != "forget")
            // etcd's command line always sets this.
            .filter(|(key, _)| key.name != "ready-with-leader")
            // Once recorded, etcd's default timing would count as explicit.
            .filter(|(key, _)| !timing.omits(key.name))
            .map(|(key, entry)| {
                let value = toml::Value::from(portable(key.name, &entry.value));
                (key.name.to_owned(), value)
            })
            .collect();
    }

    /// Returns the recorded settings as a layer.
    pub(crate) fn from_record(record: &StartRecord, data: &Path) -> Result<Layer, SettingsError> {
        let path = data.join(StartRecord::FILE);
        let text = toml::to_string(&record.settings).unwrap_or_default();
        Layer::from_toml(&text, &path, &Origin::Recorded(path.clone()))
    }
}

/// Makes a path absolute, because a restart may have another working directory.
fn portable(key: &str, text: &str) -> String {
    if key.ends_with("-file")
        && let Ok(path) = std::path::absolute(text)
        && let Some(path) = path.to_str()
    {
        return path.to_owned();
    }
    text.to_owned()
}
