//! `config set`, `unset`, `get` and `print --node`: manage the settings of a running cluster.
//!
//! A change is retried on the next node only if the previous node was unreachable.

use hstore_client::AdminClient;
use hstore_node::WindowLength;
use hstore_proto::hstore::v1::{ChangeSettingsRequest, GetSettingsResponse, SettingChange};
use hstore_runtime::dynamic_settings::options::ClusterOption;
use hstore_term::{CommandError, Exit, Table, command_error, output};
use serde_json::{Map, Value, json};

use super::upgrade;
use crate::args::{ClusterSelector, ConfigGet, ConfigTarget, Output};
use crate::reach::connect::connect_member;
use crate::reach::discover::{ClusterView, find_cluster};
use crate::settings::Timing;

/// Sets a setting to `value`, or resets it if there is none.
pub(super) async fn change(
    target: ConfigTarget,
    value: Option<String>,
    output: Output,
) -> Result<Exit, CommandError> {
    let key = target.key;
    let node = target.node.as_deref();
    let view = find_cluster(&target.selector, node).await?;
    let member = node.map(|node| view.member(node)).transpose()?;
    let request = ChangeSettingsRequest {
        expected_version: target.if_version,
        changes: vec![SettingChange {
            key: key.clone(),
            node_id: member.map_or(0, |member| member.node_id),
            value: value.clone(),
        }],
    };
    let change = async |node: &AdminClient| node.change_settings(request.clone()).await;
    let version = view.on_first_reachable(change).await?;
    let window = if key == WindowLength::OPTION {
        let status = async |node: &AdminClient| node.upgrade_status().await;
        view.on_first_reachable(status).await.ok()
    } else {
        None
    };
    let cluster = &view.description.cluster_name;
    if output.is_json() {
        output::print_line(json!({
            "key": key,
            "value": value,
            "node": node,
            "cluster": cluster,
            "version": version,
        }));
    } else {
        let scope = node.map_or_else(String::new, |node| format!("node {node} of "));
        let value = value.as_deref().unwrap_or("reset to its startup value");
        output::print_line(format_args!(
            "{key} of {scope}cluster {cluster} is {value} (settings version {version})"
        ));
        if let Some(status) = &window {
            upgrade::print_window(status);
        }
    }
    Ok(Exit::Ok)
}

/// Prints all runtime overrides, or the effective value of one setting.
pub(super) async fn get(get: ConfigGet, output: Output) -> Result<Exit, CommandError> {
    let ConfigGet { key, node, .. } = get;
    let view = find_cluster(&get.selector, node.as_deref()).await?;
    let settings = fetch_settings(&view, node.as_deref()).await?;
    let Some(key) = key else {
        print_overrides(&view, &settings, node.is_some(), output);
        return Ok(Exit::Ok);
    };
    let effective = settings.effective.iter().find(|row| row.key == key);
    let effective = effective.ok_or_else(|| {
        let names: Vec<&str> = settings
            .effective
            .iter()
            .map(|row| row.key.as_str())
            .collect();
        command_error!(InvalidConfig, "there is no setting \"{key}\"")
            .hint(format!("available settings: {}", names.join(", ")))
    })?;
    if output.is_json() {
        output::print_line(json!({
            "key": effective.key,
            "value": effective.value,
            "origin": effective.origin,
            "node": member_name(&view, settings.node_id),
            "version": settings.version,
        }));
    } else {
        output::print_line(&effective.value);
    }
    Ok(Exit::Ok)
}

/// Prints the runtime overrides; with `single_node`, only those that apply to the queried node.
fn print_overrides(
    view: &ClusterView,
    settings: &GetSettingsResponse,
    single_node: bool,
    output: Output,
) {
    let mut rows: Vec<_> = settings.settings.iter().collect();
    rows.retain(|row| !single_node || row.node_id == 0 || row.node_id == settings.node_id);
    if output.is_json() {
        let rows: Vec<Value> = rows
            .iter()
            .map(|row| {
                let node = (row.node_id != 0).then(|| member_name(view, row.node_id));
                json!({ "key": row.key, "node": node, "value": row.value, "version": row.version })
            })
            .collect();
        output::print_line(json!({ "version": settings.version, "settings": rows }));
        return;
    }
    if rows.is_empty() {
        output::eprint_line(format_args!(
            "nothing is set in cluster {}: each node uses its startup settings",
            view.description.cluster_name
        ));
        return;
    }
    let mut table = Table::new(&["KEY", "NODE", "VALUE", "SINCE"]);
    for row in rows {
        let node = match row.node_id {
            0 => "all".to_owned(),
            node => member_name(view, node),
        };
        table.row(vec![
            row.key.clone(),
            node,
            row.value.clone(),
            format!("version {}", row.version),
        ]);
    }
    output::print_line(table.render());
}

/// Prints a running node's effective settings as a settings file.
pub(super) async fn print(
    node: &str,
    origin: bool,
    selector: &ClusterSelector,
    output: Output,
) -> Result<Exit, CommandError> {
    let view = find_cluster(selector, Some(node)).await?;
    let settings = fetch_settings(&view, Some(node)).await?;
    if output.is_json() {
        let object: Map<String, Value> = settings
            .effective
            .into_iter()
            .map(|row| {
                let value = if origin {
                    json!({ "value": row.value, "origin": row.origin })
                } else {
                    Value::from(row.value)
                };
                (row.key, value)
            })
            .collect();
        output::print_line(Value::Object(object));
        return Ok(Exit::Ok);
    }
    let timing = Timing::from_origins(|key| {
        let row = settings.effective.iter().find(|row| row.key == key)?;
        Some(row.origin.clone())
    });
    for row in settings.effective {
        // These are not valid in a settings file.
        let is_runtime_only = row.key == "type" || ClusterOption::find(&row.key).is_some();
        let is_omitted = is_runtime_only || timing.omits(&row.key);
        let comment = if is_omitted { "# " } else { "" };
        let line = format!("{comment}{} = {}", row.key, toml::Value::from(row.value));
        if origin {
            output::print_line(format_args!("{line:<40} # {}", row.origin));
        } else {
            output::print_line(line);
        }
    }
    Ok(Exit::Ok)
}

/// Fetches the settings from `node`, or from the first reachable node.
async fn fetch_settings(
    view: &ClusterView,
    node: Option<&str>,
) -> Result<GetSettingsResponse, CommandError> {
    if let Some(node) = node {
        let member = view.member_ref(node).await?;
        return Ok(connect_member(&member).await?.settings().await?);
    }
    view.on_first_reachable(async |node| node.settings().await)
        .await
}

fn member_name(view: &ClusterView, node: u64) -> String {
    let known = view.members().find(|member| member.node_id == node);
    known.map_or_else(|| format!("node {node}"), |member| member.name.clone())
}
