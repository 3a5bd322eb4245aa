//! Formats the heaviest users, clients and prefixes.

use hstore_client::v1::LoadSource;
use serde_json::{Value, json};

use super::rate;
use crate::report::load::Load;
use crate::text;

/// The most sources of each kind that are shown.
const ROWS_MAX: usize = 5;

const TITLES: [&str; 5] = ["SHARE", "REQ/S", "BYTES/S", "KEYS/S", "REFUSED/S"];
const NUMBER_WIDTH: usize = 11;

/// The width that numbers leave to the kind and the name.
const NAME_WIDTH_MIN: usize = 25;

pub(super) fn title(load: &Load) -> String {
    match &load.missing[..] {
        _ if load.is_denied => "load: requires the root role".to_owned(),
        [] => "load".to_owned(),
        names => format!(
            "load, without {}",
            text::escape(names.join(", ").as_bytes())
        ),
    }
}

/// Returns a table that fits `height`, or no lines if there is no load or no room.
pub(super) fn lines(load: &Load, width: u16, height: u16) -> Vec<String> {
    let sum = &load.sum;
    let kinds = [
        ("user", &sum.users),
        ("client", &sum.clients),
        ("prefix", &sum.prefixes),
    ];
    let total = |rows: usize| {
        kinds
            .iter()
            .map(|(_, all)| all.len().min(rows))
            .sum::<usize>()
    };
    let Some(rows) = (1..=ROWS_MAX).rfind(|rows| (1..height.into()).contains(&total(*rows))) else {
        return Vec::new();
    };
    let columns = usize::from(width).saturating_sub(NAME_WIDTH_MIN) / NUMBER_WIDTH;
    let line = |numbers: [String; 5], source: &str| {
        let cells = numbers.map(|number| format!("{number:>NUMBER_WIDTH$}"));
        let cells = cells[..columns.clamp(1, TITLES.len())].concat();
        // A share is no wider than its title.
        format!("{}  {source}", &cells[NUMBER_WIDTH - TITLES[0].len()..])
    };
    let mut lines = vec![line(TITLES.map(str::to_owned), "SOURCE")];
    for (kind, sources) in kinds {
        for source in sources.iter().take(rows) {
            let numbers = [
                format!("{:.0} %", 100.0 * source.cost / sum.cost),
                rate(source.requests),
                text::size(source.bytes as u64),
                rate(source.keys),
                rate(source.refused),
            ];
            let name = match &source.name[..] {
                [] => "all keys".to_owned(),
                name => format!("{kind:<6} {}", text::escape(name)),
            };
            lines.push(line(numbers, &name));
        }
    }
    lines
}

pub(super) fn json(load: &Load) -> Value {
    if load.is_denied {
        return Value::Null;
    }
    let list = |sources: &[LoadSource]| sources.iter().map(source_json).collect::<Value>();
    json!({
        "cost": load.sum.cost,
        "users": list(&load.sum.users),
        "clients": list(&load.sum.clients),
        "prefixes": list(&load.sum.prefixes),
        "missing": load.missing,
    })
}

fn source_json(source: &LoadSource) -> Value {
    let mut object = json!({
        "cost": source.cost,
        "requests": source.requests,
        "bytes": source.bytes,
        "keys": source.keys,
        "refused": source.refused,
    });
    match std::str::from_utf8(&source.name) {
        Ok(name) => object["name"] = name.into(),
        Err(_) => object["name_b64"] = text::to_base64(&source.name).into(),
    }
    object
}
