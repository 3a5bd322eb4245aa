//! Renders cluster settings.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::View;
use crate::report::{SettingRow, SettingsData};

pub(super) fn table(out: &mut dyn Write, view: View, data: &SettingsData) -> io::Result<()> {
    match data {
        SettingsData::All { rows, .. } if rows.is_empty() => {
            writeln!(
                out,
                "no cluster settings; each node uses its startup options"
            )
        }
        SettingsData::All { rows, .. } => {
            let header = ["SETTING", "NODE", "VALUE", "SINCE"];
            let row = |row: &SettingRow| {
                vec![
                    row.key.clone(),
                    row.node.clone().unwrap_or_else(|| "all".to_owned()),
                    row.value.clone(),
                    row.version.to_string(),
                ]
            };
            let rows: Vec<_> = rows.iter().map(row).collect();
            view.write_table(out, &header, rows, &[3], |_| false)
        }
        SettingsData::Effective { value, origin, .. } => {
            writeln!(out, "{}  ({origin})", hstore_term::escape::line(value))
        }
        SettingsData::Changed { version } => {
            writeln!(out, "{}  settings version {version}", view.ok())
        }
    }
}

pub(super) fn raw(out: &mut dyn Write, data: &SettingsData) -> io::Result<()> {
    match data {
        SettingsData::All { rows, .. } => rows.iter().try_for_each(|row| {
            let node = row.node.as_deref().unwrap_or_default();
            writeln!(out, "{}\t{node}\t{}\t{}", row.key, row.value, row.version)
        }),
        SettingsData::Effective { value, .. } => writeln!(out, "{value}"),
        SettingsData::Changed { version } => writeln!(out, "{version}"),
    }
}

pub(super) fn json(data: &SettingsData) -> Value {
    match data {
        SettingsData::All { version, rows } => {
            let row = |row: &SettingRow| {
                json!({
                    "key": row.key,
                    "node": row.node,
                    "value": row.value,
                    "version": row.version,
                })
            };
            json!({"version": version, "settings": rows.iter().map(row).collect::<Vec<_>>()})
        }
        SettingsData::Effective { key, value, origin } => {
            json!({"key": key, "value": value, "origin": origin})
        }
        SettingsData::Changed { version } => json!({"version": version}),
    }
}
