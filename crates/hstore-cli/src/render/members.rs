//! Renders members, alarms and hashes.

use std::io::{self, Write};

use hstore_client::etcdserverpb::{AlarmMember, Member};
use serde_json::{Value, json};

use super::View;
use crate::report::ErasureRow;
use crate::report::HashRow;

/// Returns the first URL without its scheme, to match the other commands.
fn address(urls: &[String]) -> String {
    let url = urls.first().map_or("-", String::as_str);
    url.split("://").last().unwrap_or(url).to_owned()
}

fn addresses(urls: &[String]) -> String {
    let all = urls
        .chunks(1)
        .map(address)
        .reduce(|list, next| list + "," + &next);
    all.unwrap_or_else(|| address(urls))
}

fn kind(member: &Member) -> &'static str {
    match (member.name.is_empty(), member.is_learner) {
        (true, true) => "learner, not started",
        (true, false) => "not started",
        (false, true) => "learner",
        (false, false) => "voter",
    }
}

fn name(member: &Member) -> &str {
    if member.name.is_empty() {
        "-"
    } else {
        &member.name
    }
}

pub(super) fn table(out: &mut dyn Write, view: View, members: &[Member]) -> io::Result<()> {
    let header = ["NAME", "ID", "TYPE", "PEERS", "CLIENTS"];
    let row = |member: &Member| {
        vec![
            name(member).to_owned(),
            member.id.to_string(),
            kind(member).to_owned(),
            addresses(&member.peer_ur_ls),
            addresses(&member.client_ur_ls),
        ]
    };
    let rows: Vec<_> = members.iter().map(row).collect();
    view.write_table(out, &header, rows, &[1], |_| false)
}

pub(super) fn raw(out: &mut dyn Write, members: &[Member]) -> io::Result<()> {
    members.iter().try_for_each(|member| {
        let id = member.id;
        let name = &member.name;
        let kind = kind(member);
        let peer = address(&member.peer_ur_ls);
        let client = address(&member.client_ur_ls);
        writeln!(out, "{id}\t{name}\t{kind}\t{peer}\t{client}")
    })
}

pub(super) fn json(members: &[Member]) -> Value {
    let row = |member: &Member| {
        json!({
            "id": member.id,
            "name": member.name,
            "learner": member.is_learner,
            "started": !member.name.is_empty(),
            "peer_address": address(&member.peer_ur_ls),
            "client_address": address(&member.client_ur_ls),
            "peer_urls": member.peer_ur_ls,
            "client_urls": member.client_ur_ls,
        })
    };
    json!({"members": members.iter().map(row).collect::<Vec<_>>()})
}

pub(super) fn table_alarms(
    out: &mut dyn Write,
    view: View,
    alarms: &[AlarmMember],
) -> io::Result<()> {
    if alarms.is_empty() {
        return writeln!(out, "no alarms");
    }
    let header = ["ALARM", "NODE"];
    let row = |active: &AlarmMember| {
        vec![
            active.alarm().as_str_name().to_owned(),
            active.member_id.to_string(),
        ]
    };
    let rows: Vec<_> = alarms.iter().map(row).collect();
    view.write_table(out, &header, rows, &[1], |_| true)
}

pub(super) fn raw_alarms(out: &mut dyn Write, alarms: &[AlarmMember]) -> io::Result<()> {
    alarms.iter().try_for_each(|active| {
        writeln!(
            out,
            "{}\t{}",
            active.alarm().as_str_name(),
            active.member_id
        )
    })
}

pub(super) fn json_alarms(alarms: &[AlarmMember]) -> Value {
    let row = |active: &AlarmMember| {
        let name = active.alarm().as_str_name();
        json!({"alarm": name, "node": active.member_id})
    };
    json!({"alarms": alarms.iter().map(row).collect::<Vec<_>>()})
}

fn hash_or_error(row: &HashRow) -> String {
    match row.hash {
        Some(hash) => format!("{:08x}", hash.hash),
        None => row.problem.clone(),
    }
}

/// Writes a line for each erased member, and for each place that may still hold a value.
pub(super) fn erasures(out: &mut dyn Write, rows: &[ErasureRow]) -> io::Result<()> {
    for ErasureRow { name, remaining } in rows {
        let name = hstore_term::escape::line(name);
        if remaining.is_empty() {
            writeln!(out, "{name}  erased")?;
        }
        for place in remaining {
            writeln!(
                out,
                "{name}  not erased: {}",
                hstore_term::escape::line(place)
            )?;
        }
    }
    Ok(())
}

fn compacted(row: &HashRow) -> i64 {
    row.hash.map_or(0, |hash| hash.compacted)
}

pub(super) fn table_hashes(out: &mut dyn Write, view: View, rows: &[HashRow]) -> io::Result<()> {
    let header = ["NAME", "ID", "REV", "COMPACTED", "HASH"];
    let cells = |row: &HashRow| {
        vec![
            row.name.clone(),
            row.node.to_string(),
            row.revision.to_string(),
            compacted(row).to_string(),
            hash_or_error(row),
        ]
    };
    let cells: Vec<_> = rows.iter().map(cells).collect();
    let highlight = |row: usize| rows[row].hash.is_none();
    view.write_table(out, &header, cells, &[1, 2, 3], highlight)
}

pub(super) fn raw_hashes(out: &mut dyn Write, rows: &[HashRow]) -> io::Result<()> {
    rows.iter().try_for_each(|row| {
        let node = row.node;
        let revision = row.revision;
        let compacted = compacted(row);
        let hash = hash_or_error(row);
        writeln!(out, "{node}\t{revision}\t{compacted}\t{hash}")
    })
}

pub(super) fn json_hashes(rows: &[HashRow]) -> Value {
    let row = |row: &HashRow| {
        json!({
            "id": row.node,
            "name": row.name,
            "revision": row.revision,
            "compacted_revision": row.hash.map(|hash| hash.compacted),
            "hash": row.hash.map(|hash| hash.hash),
            "problem": row.problem,
        })
    };
    json!({"members": rows.iter().map(row).collect::<Vec<_>>()})
}
