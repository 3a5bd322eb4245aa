//! Renders the results of scrubs.

use std::io::{self, Write};

use hstore_client::v1::{ScrubDamage, ScrubStatus};
use serde_json::{Value, json};

use super::View;
use crate::report::ScrubRow;
use crate::text;

/// Returns a one-word summary.
fn result(row: &ScrubRow) -> &'static str {
    match &row.status {
        Err(_) => "unavailable",
        Ok(status) if status.running => "running",
        Ok(status) if status.damage.iter().any(|it| !it.repaired) => "damaged",
        Ok(status) if !status.damage.is_empty() => "repaired",
        Ok(status) if !status.skipped.is_empty() => "incomplete",
        Ok(status) if status.finished_ms == 0 => "none",
        Ok(_) => "intact",
    }
}

/// Returns one line for each finding, skipped check or error.
fn details(row: &ScrubRow) -> Vec<String> {
    let status = match &row.status {
        Ok(status) => status,
        Err(error) => return vec![error.clone()],
    };
    let damage = status.damage.iter().map(|damage| {
        let state = if damage.repaired {
            "repaired"
        } else {
            "not repaired"
        };
        format!("{}; {state}: {}", damage.description, damage.action)
    });
    let skipped = status.skipped.iter().map(|it| format!("not checked: {it}"));
    damage.chain(skipped).collect()
}

fn age(status: &ScrubStatus) -> String {
    let age_s = hstore_term::clock::now()
        .as_secs()
        .saturating_sub(status.finished_ms / 1000);
    match status.finished_ms {
        0 => "-".to_owned(),
        _ if age_s < 2 => "now".to_owned(),
        _ => format!("{} ago", text::duration(1000 * age_s)),
    }
}

pub(super) fn table(out: &mut dyn Write, view: View, rows: &[ScrubRow]) -> io::Result<()> {
    let cells = |row: &ScrubRow| {
        let status = row.status.clone().unwrap_or_default();
        let verified = text::size(status.verified_bytes);
        vec![
            row.name.clone(),
            result(row).to_owned(),
            verified,
            age(&status),
        ]
    };
    let header = ["NAME", "RESULT", "VERIFIED", "FINISHED"];
    let highlight = |row: usize| matches!(result(&rows[row]), "damaged" | "unavailable");
    view.write_table(out, &header, rows.iter().map(cells), &[2], highlight)?;
    for row in rows {
        for line in details(row) {
            writeln!(out, "{}: {}", row.name, text::escape(line.as_bytes()))?;
        }
    }
    Ok(())
}

pub(super) fn raw(out: &mut dyn Write, rows: &[ScrubRow]) -> io::Result<()> {
    let mut rows = rows.iter();
    rows.try_for_each(|row| writeln!(out, "{}\t{}", row.name, result(row)))
}

pub(super) fn json(rows: &[ScrubRow]) -> Value {
    let damage = |damage: &ScrubDamage| {
        json!({
            "component": damage.component,
            "description": damage.description,
            "repaired": damage.repaired,
            "action": damage.action,
        })
    };
    let member = |row: &ScrubRow| {
        let status = row.status.clone().unwrap_or_default();
        json!({
            "name": row.name,
            "result": result(row),
            "verified_bytes": status.verified_bytes,
            "total_bytes": status.total_bytes,
            "finished_ms": status.finished_ms,
            "damage": status.damage.iter().map(damage).collect::<Vec<_>>(),
            "skipped": status.skipped,
            "problem": row.status.as_ref().err(),
        })
    };
    json!({"members": rows.iter().map(member).collect::<Vec<_>>()})
}
