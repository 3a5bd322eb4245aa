//! `config check` and `config print`: merge the flags, environment and settings file. See
//! `cluster_config` for the settings of a running cluster.

use hstore_runtime::StartRecord;
use hstore_runtime::dynamic_settings::options::OPTIONS;
use hstore_term::text::split_list;
use hstore_term::{CommandError, Exit, output};
use serde_json::{Map, Value, json};

use super::cluster_config;
use crate::args::{ClusterSelector, ConfigCommand, ConfigSources, Output};
use crate::settings::{Kind, Layer, Origin, Reuse, Settings, Sources};

pub(super) async fn run(command: ConfigCommand, output: Output) -> Result<Exit, CommandError> {
    match command {
        ConfigCommand::Check(sources) => {
            let layer = load_validated(sources)?;
            let configured = layer
                .iter()
                .filter(|(_, configured)| configured.origin != Origin::Default);
            let variables = OPTIONS.iter().filter_map(|option| layer.get(option.name));
            let count = configured.count() + variables.count();
            if output.is_json() {
                output::print_line(json!({ "ok": true, "given": count }));
            } else {
                output::print_line(format_args!(
                    "the settings are valid ({count} set, the rest default)"
                ));
            }
        }
        ConfigCommand::Get(get) => return cluster_config::get(get, output).await,
        ConfigCommand::Set(set) => {
            return cluster_config::change(set.target, Some(set.value), output).await;
        }
        ConfigCommand::Unset(unset) => return cluster_config::change(unset, None, output).await,
        ConfigCommand::Print {
            origin,
            node: Some(node),
            host,
            sources,
        } => {
            let cluster = sources.flags.0.get("cluster");
            let cluster = cluster.map(|configured| configured.value.clone());
            let selector = ClusterSelector { host, cluster };
            return cluster_config::print(&node, origin, &selector, output).await;
        }
        ConfigCommand::Print {
            origin, sources, ..
        } => {
            let layer = load_validated(sources)?;
            if output.is_json() {
                let pretty = serde_json::to_string_pretty(&as_json(&layer, origin));
                output::print_line(pretty.expect("JSON values always serialize"));
            } else {
                output::print_raw(layer.to_toml(origin).as_bytes());
            }
        }
    }
    Ok(Exit::Ok)
}

/// Returns the settings that `start` would use, including those that it keeps.
fn load_validated(sources: ConfigSources) -> Result<Layer, CommandError> {
    let sources = Sources::from_process(sources.flags.0, sources.config);
    let data = sources.settings()?.data;
    let recorded = match data.as_ref().map(|data| (StartRecord::read(data), data)) {
        Some((Ok(Some(record)), data)) => Layer::from_record(&record, data)?,
        // The given settings can be checked without access to the data directory.
        Some((Err(error), _)) => {
            output::eprint_line(format_args!(
                "warning: the kept settings are left out: {error}"
            ));
            Layer::default()
        }
        _ => Layer::default(),
    };
    let layer = sources.merge_reusing(recorded, Reuse::IdentityAndProtections)?;
    Settings::parse(&layer).map_err(|error| layer.explain(error.into()))?;
    Ok(layer)
}

fn as_json(layer: &Layer, origin: bool) -> Value {
    let mut object = Map::new();
    for (key, entry) in layer.iter() {
        let value = match key.kind {
            Kind::Count => entry.value.parse::<u64>().map_or(Value::Null, Value::from),
            Kind::Switch => {
                Value::Bool(matches!(entry.value.as_str(), "true" | "1" | "yes" | "on"))
            }
            Kind::List => split_list(&entry.value).map(Value::from).collect(),
            Kind::Bytes | Kind::Text => Value::from(entry.value.as_str()),
        };
        let value = if origin {
            json!({ "value": value, "origin": entry.origin.to_string() })
        } else {
            value
        };
        object.insert(key.name.to_owned(), value);
    }
    Value::Object(object)
}
