//! Layers of unparsed setting values and their origins. The precedence is flags, environment,
//! settings file, recorded settings, defaults.
//!
//! Values are parsed once, by `Settings::parse`. A layer only contains settings defined in `KEYS`,
//! and the variables for cluster settings, which are neither listed nor recorded.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};

use hstore_node::MemoryPlan;
use hstore_runtime::dynamic_settings::env_var_of;
use hstore_runtime::dynamic_settings::options::{ClusterOption, OPTIONS};
use hstore_term::text::{edit_distance, nearest, split_list};
use hstore_term::units::format_bytes;

use super::error::{Problem, SettingsError};
use super::keys::{KEYS, Key, Kind};
use super::timing::Timing;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Flag,
    /// An option of etcd's command line, as it was written.
    Etcd(String),
    /// The default of an option that etcd's command line omits.
    EtcdDefault,
    Environment(String),
    File(PathBuf),
    /// The `StartRecord` of the previous start.
    Recorded(PathBuf),
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag => f.write_str("flag"),
            Origin::Etcd(option) => f.write_str(option),
            Origin::EtcdDefault => f.write_str("etcd's default"),
            Origin::Environment(variable) => write!(f, "environment {variable}"),
            Origin::File(path) => write!(f, "file {}", path.display()),
            Origin::Recorded(path) => write!(f, "last start, {}", path.display()),
            Origin::Default => f.write_str("default"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RawSetting {
    /// The unparsed value. Lists are comma-separated.
    pub(crate) value: String,
    pub(crate) origin: Origin,
    /// The line in the settings file.
    line: Option<usize>,
}

impl RawSetting {
    /// Returns the origin for an error message.
    pub(super) fn position(&self) -> String {
        match (&self.origin, self.line) {
            (origin @ Origin::File(_), Some(line)) => format!("{origin}, line {line}"),
            (origin, _) => origin.to_string(),
        }
    }
}

/// The values of one source, or of several merged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layer(BTreeMap<&'static str, RawSetting>);

impl Layer {
    pub(crate) fn set(&mut self, key: &'static Key, value: impl Into<String>, origin: Origin) {
        let value = value.into();
        self.0.insert(
            key.name,
            RawSetting {
                value,
                origin,
                line: None,
            },
        );
    }

    pub(crate) fn get(&self, name: &str) -> Option<&RawSetting> {
        self.0.get(name)
    }

    /// Fills in missing settings from `lower`.
    #[must_use]
    pub(crate) fn over(mut self, lower: Layer) -> Layer {
        for (name, entry) in lower.0 {
            self.0.entry(name).or_insert(entry);
        }
        self
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&'static Key, &RawSetting) -> bool) {
        self.0
            .retain(|name, entry| Key::find(name).is_some_and(|key| is_kept(key, entry)));
    }

    /// Iterates over the values in the order of `KEYS`.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static Key, &RawSetting)> {
        KEYS.iter()
            .filter_map(|key| self.0.get(key.name).map(|entry| (key, entry)))
    }

    /// Returns the defaults, scaling the cache and the connections to the memory limit if there is one.
    pub(crate) fn defaults(memory_bytes: Option<u64>) -> Layer {
        let mut layer = Layer::default();
        let plan = MemoryPlan::new(memory_bytes);
        for key in KEYS {
            let value = match key.name {
                "cache-bytes" => Some(format_bytes(plan.cache as u64)),
                "max-connections" => (key.default.and_then(|text| text.parse().ok()))
                    .map(|count| plan.scale_down(count).to_string()),
                _ => key.default.map(str::to_owned),
            };
            if let Some(value) = value {
                layer.set(key, value, Origin::Default);
            }
        }
        layer
    }

    /// Raises `max-connections` as far as the memory and the open file limit allow, because etcd has
    /// no such limit. The ratio to memory is that of the default.
    pub(crate) fn raise_connections(&mut self, memory_bytes: u64, open_files_max: Option<u64>) {
        let by_files = open_files_max.unwrap_or(u64::MAX) / 3 * 2;
        let by_memory = MemoryPlan::new(Some(memory_bytes)).connections_max as u64;
        let allowed = by_memory.min(by_files).min(1_000_000);
        if let Some(entry) = self.0.get_mut("max-connections")
            && entry.value.parse().is_ok_and(|count: u64| count < allowed)
        {
            entry.value = allowed.to_string();
        }
    }

    /// Reads the `HSTORE_*` variables. Likely typos are rejected. Other unknown variables are
    /// ignored, because orchestrators generate them from service names. So are empty ones, except
    /// those for cluster settings, which `Settings::parse` rejects.
    pub(crate) fn from_env(
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Layer, SettingsError> {
        let names = KEYS.iter().map(|key| key.name);
        let names = names.chain(OPTIONS.iter().map(|option| option.name));
        let known: BTreeMap<String, &'static str> =
            names.map(|name| (env_var_of(name), name)).collect();
        let mut layer = Layer::default();
        let mut problems = Vec::new();
        for (variable, value) in variables {
            let name = known.get(&variable).copied();
            let is_unset = value.is_empty() && name.and_then(ClusterOption::find).is_none();
            if is_unset || !variable.starts_with("HSTORE_") {
                continue;
            }
            if let Some(name) = name {
                let entry = RawSetting {
                    value,
                    origin: Origin::Environment(variable),
                    line: None,
                };
                layer.0.insert(name, entry);
                continue;
            }
            let similar = known
                .keys()
                .find(|name| edit_distance(name, &variable) <= 1);
            if let Some(similar) = similar {
                problems.push(Problem::UnknownVariable {
                    variable,
                    nearest: similar.clone(),
                });
            }
        }
        SettingsError::from_problems(problems).map_or(Ok(layer), Err)
    }

    pub(crate) fn from_toml(
        text: &str,
        path: &Path,
        origin: &Origin,
    ) -> Result<Layer, SettingsError> {
        let ends: Vec<usize> = text.match_indices('\n').map(|(end, _)| end).collect();
        let line_at = |offset| 1 + ends.partition_point(|end| *end < offset);
        let table = toml::from_str::<BTreeMap<toml::Spanned<String>, toml::Value>>(text);
        let table = table.map_err(|error| {
            let line = line_at(error.span().map_or(0, |span| span.start));
            let written = text.split('\n').nth(line - 1).unwrap_or_default();
            // Text copied from a web page looks right, so the parser's message does not help.
            let cause = if written.contains(['\u{a0}', '\u{200b}', '“', '”', '‘', '’']) {
                "; the line contains a no-break space or typographic quotes, so retype it"
            } else if written.starts_with("```") {
                "; remove the Markdown fence"
            } else {
                ""
            };
            SettingsError::single(Problem::Malformed {
                path: path.to_owned(),
                line,
                message: format!("{}{cause}", error.message()),
            })
        })?;
        let mut layer = Layer::default();
        let mut problems = Vec::new();
        for (name, value) in &table {
            let line = line_at(name.span().start);
            let name = name.get_ref();
            if let Some(option) = ClusterOption::find(name) {
                let path = path.to_owned();
                let key = option.name;
                problems.push(Problem::ClusterKey { path, line, key });
                continue;
            }
            let Some(key) = Key::find(name) else {
                problems.push(Problem::UnknownKey {
                    path: path.to_owned(),
                    line,
                    key: name.clone(),
                    nearest: nearest(name, KEYS.iter().map(|key| key.name)).map(str::to_owned),
                });
                continue;
            };
            match toml_to_text(key, value) {
                Some(value) => {
                    let origin = origin.clone();
                    let line = Some(line);
                    layer.0.insert(
                        key.name,
                        RawSetting {
                            value,
                            origin,
                            line,
                        },
                    );
                }
                None => problems.push(Problem::WrongType {
                    path: path.to_owned(),
                    line,
                    key: key.name,
                    found: value.type_str(),
                    expected: match key.kind {
                        Kind::Bytes => "a size such as \"64MiB\"",
                        Kind::Count => "a whole number",
                        Kind::Switch => "true or false",
                        Kind::List => "a list of strings",
                        Kind::Text => "a string in quotes",
                    },
                }),
            }
        }
        SettingsError::from_problems(problems).map_or(Ok(layer), Err)
    }

    /// Formats the layer as a settings file, optionally with origins as comments.
    pub(crate) fn to_toml(&self, with_origin: bool) -> String {
        let mut text = String::new();
        let timing = Timing::of(self);
        for (key, entry) in self.iter() {
            let value = match key.kind {
                Kind::Count | Kind::Switch => entry.value.clone(),
                Kind::Bytes | Kind::Text => toml::Value::from(entry.value.as_str()).to_string(),
                Kind::List => {
                    let items: Vec<&str> = split_list(&entry.value).collect();
                    toml::Value::from(items).to_string()
                }
            };
            // An explicit retention would no longer yield to the index budget.
            let is_adaptive = key.name == "auto-compaction" && entry.origin == Origin::Default;
            let comment = if is_adaptive || timing.omits(key.name) {
                "# "
            } else {
                ""
            };
            let line = format!("{comment}{} = {value}", key.name);
            let written = if with_origin {
                writeln!(text, "{line:<40} # {}", entry.origin)
            } else {
                writeln!(text, "{line}")
            };
            written.expect("writing to a String cannot fail");
        }
        text
    }
}

/// Converts a TOML value to text. Returns `None` if its type does not match the key's kind.
fn toml_to_text(key: &Key, value: &toml::Value) -> Option<String> {
    match (key.kind, value) {
        // Other text is not converted from a number, which would turn the name 1.10 into 1.1.
        (_, toml::Value::Float(_) | toml::Value::Integer(_)) if key.name == "trace-ratio" => {
            Some(value.to_string())
        }
        (_, toml::Value::String(text)) => Some(text.clone()),
        (Kind::Bytes | Kind::Count, toml::Value::Integer(number)) => Some(number.to_string()),
        (Kind::Switch, toml::Value::Boolean(switch)) => Some(switch.to_string()),
        (Kind::List, toml::Value::Array(items)) => {
            let items: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            Some(items?.join(","))
        }
        _ => None,
    }
}
