//! Renders users, roles and permissions.

use std::io::{self, Write};

use hstore_client::{Access, AuthStatus, KeyRange};
use hstore_term::escape::line;
use serde_json::{Value, json};

use super::view::{View, with_bytes};
use crate::report::AuthData;

pub(super) fn table(out: &mut dyn Write, view: View, data: &AuthData) -> io::Result<()> {
    match data {
        AuthData::Done => writeln!(out, "{}", view.ok()),
        AuthData::Status(AuthStatus { enabled, revision }) => {
            let state = if *enabled { "enabled" } else { "disabled" };
            writeln!(out, "authentication is {state}, revision {revision}")
        }
        AuthData::Users(names) | AuthData::Roles(names) => lines(out, names),
        AuthData::User { name, roles } => {
            writeln!(out, "user   {}", line(name))?;
            match roles[..] {
                [] => writeln!(out, "roles  none"),
                _ => writeln!(out, "roles  {}", line(&roles.join(", "))),
            }
        }
        AuthData::Role { name, permissions } => {
            writeln!(out, "role   {}", line(name))?;
            permissions.iter().try_for_each(|permission| {
                let keys = format_range(view, &permission.keys);
                writeln!(out, "{:<6} {keys}", access_name(permission.access))
            })
        }
    }
}

pub(super) fn raw(out: &mut dyn Write, view: View, data: &AuthData) -> io::Result<()> {
    match data {
        AuthData::Done => Ok(()),
        AuthData::Status(status) => writeln!(out, "{}", status.enabled),
        AuthData::Users(names) | AuthData::Roles(names) => lines(out, names),
        AuthData::User { roles, .. } => lines(out, roles),
        AuthData::Role { permissions, .. } => permissions.iter().try_for_each(|permission| {
            let keys = format_range(view, &permission.keys);
            writeln!(out, "{}\t{keys}", access_name(permission.access))
        }),
    }
}

pub(super) fn json(view: View, data: &AuthData) -> Value {
    match data {
        AuthData::Done => json!({"ok": true}),
        AuthData::Status(AuthStatus { enabled, revision }) => {
            json!({"enabled": enabled, "auth_revision": revision})
        }
        AuthData::Users(names) => json!({"users": names}),
        AuthData::User { name, roles } => json!({"user": name, "roles": roles}),
        AuthData::Roles(names) => json!({"roles": names}),
        AuthData::Role { name, permissions } => {
            let permissions = permissions.iter().map(|permission| {
                let mut value = json!({"access": access_name(permission.access)});
                match &permission.keys {
                    KeyRange::One(_) => {}
                    KeyRange::Span { end, .. } => value = with_bytes(value, view, "end", end),
                    KeyRange::From(_) => value["end"] = Value::Null,
                }
                with_bytes(value, view, "key", permission.keys.start())
            });
            json!({"role": name, "permissions": permissions.collect::<Vec<_>>()})
        }
    }
}

fn lines(out: &mut dyn Write, names: &[String]) -> io::Result<()> {
    names
        .iter()
        .try_for_each(|name| writeln!(out, "{}", line(name)))
}

fn access_name(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "both",
    }
}

fn format_range(view: View, keys: &KeyRange) -> String {
    let display = |bytes: &[u8]| view.text(bytes);
    match keys {
        KeyRange::One(key) => display(key),
        keys if *keys == KeyRange::all() || keys.start().is_empty() => "every key".to_owned(),
        KeyRange::Span { start, .. } if *keys == KeyRange::prefix(start) => {
            format!("{}... (prefix)", display(start))
        }
        KeyRange::Span { start, end } => format!("{} up to {}", display(start), display(end)),
        KeyRange::From(start) => format!("{} and all after it", display(start)),
    }
}
