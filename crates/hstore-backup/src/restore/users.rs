//! Compares the users, roles and bindings at a restored point with the latest ones in the archive.
//!
//! Neither set is always safe: that of the point revives a deleted user, and the latest keeps an
//! intruder's. A difference, or a doubt about one, therefore needs the operator's choice.

use std::collections::{BTreeMap, BTreeSet};

use hstore_core::auth::{Access, Auth, Binding, Permission, Role, User, Workloads};
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::key::KeyRange;
use hstore_term::escape;

use super::RestorePoint;
use super::latest::Latest;

/// The most differences that an error lists.
const LISTED_MAX: usize = 100;

/// The users and roles of a restored cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserChoice {
    /// Those at the restored point.
    Then,
    /// The latest ones in the archive.
    Latest,
}

/// Returns the error for a later backup that cannot be read.
pub(super) fn unknown_error(point: RestorePoint, error: &CodedError) -> CodedError {
    let cause = &error.message;
    let message = format!("cannot tell whether users or roles changed after {point}: {cause}");
    CodedError::new(error.code, message).hint(
        "make the later backup readable, as with --identity, or pass --users then and repeat any \
         later change of access, encryption or audit",
    )
}

/// Fails with a list of the differences, if there are any.
pub(super) fn check_equal(
    point: RestorePoint,
    then: &Auth,
    latest: &Latest,
) -> Result<(), CodedError> {
    let mut lines = differences(then, latest.machine.auth());
    let abandoned = latest.abandoned.iter();
    let mut undone: BTreeSet<_> = abandoned.flat_map(|it| differences(then, it)).collect();
    let kept: BTreeSet<_> = lines.iter().collect();
    undone.retain(|line| !kept.contains(line));
    let mut hint = match latest.successor {
        None => {
            "pass --users latest to keep these changes, or --users then to undo them, as after \
                 an intrusion"
                .to_owned()
        }
        Some(id) => format!(
            "pass --users latest for the users of cluster {id}, which has replaced this one, or \
             --users then for those at the point"
        ),
    };
    if !latest.machine.topology().predecessors.is_empty() && latest.successor.is_some() {
        hint += "; a user that the successor has added may be one that its recovery has revived";
    }
    if !undone.is_empty() {
        hint += "; neither keeps a change that the successor lacks, so repeat it afterward";
    }
    let undone = undone
        .into_iter()
        .map(|it| it + ", but not in the successor");
    lines.splice(..0, undone);
    if lines.is_empty() {
        return Ok(());
    }
    if lines.len() > LISTED_MAX {
        let rest = lines.split_off(LISTED_MAX);
        lines.push(format!("and {} more", rest.len()));
    }
    let lines = lines.join("\n  ");
    let error = coded_error!(
        InvalidArgument,
        "users or roles changed after {point}:\n  {lines}"
    );
    Err(error.hint(hint))
}

/// Describes the changes from `then` to `latest`, one per line.
fn differences(then: &Auth, latest: &Auth) -> Vec<String> {
    let mut lines = Vec::new();
    match (then.is_enabled(), latest.is_enabled()) {
        (false, true) => lines.push("authentication was enabled".to_owned()),
        (true, false) => lines.push("authentication was disabled".to_owned()),
        _ => {}
    }
    let users: BTreeSet<_> = then.users().chain(latest.users()).collect();
    for name in users {
        let changes = user_changes(then.user(name), latest.user(name)).into_iter();
        lines.extend(changes.map(|change| format!("user {name} {change}")));
    }
    let roles: BTreeSet<_> = then.roles().chain(latest.roles()).collect();
    for name in roles {
        let changes = role_changes(then.role(name), latest.role(name)).into_iter();
        lines.extend(changes.map(|change| format!("role {name} {change}")));
    }
    lines.extend(workload_changes(then.workloads(), latest.workloads()));
    let escaped = lines.iter().map(|line| escape::line(line).into_owned());
    escaped.collect()
}

fn user_changes(then: Option<&User>, latest: Option<&User>) -> Vec<String> {
    let roles = |user: &User| user.roles().map(|it| format!("the role {it}")).collect();
    let mut changes = grant_changes(then.map(roles), latest.map(roles));
    if then
        .zip(latest)
        .is_some_and(|(then, latest)| then.password() != latest.password())
    {
        changes.push("has another password".to_owned());
    }
    changes
}

/// Compares the issuers and the bindings. The ID of a binding is not part of its declaration.
fn workload_changes(then: &Workloads, latest: &Workloads) -> Vec<String> {
    let issuers = |all: &Workloads| {
        let issuers = all.issuers.iter().cloned();
        issuers.map(|it| (it.name.clone(), it)).collect()
    };
    let bindings = |all: &Workloads| {
        let bindings = all.bindings.iter().cloned();
        bindings
            .map(|it| (it.name.clone(), Binding { id: 0, ..it }))
            .collect()
    };
    let mut lines = named_changes("issuer", &issuers(then), &issuers(latest));
    lines.extend(named_changes("binding", &bindings(then), &bindings(latest)));
    lines
}

fn named_changes<T: PartialEq>(
    kind: &str,
    then: &BTreeMap<String, T>,
    latest: &BTreeMap<String, T>,
) -> Vec<String> {
    let names: BTreeSet<_> = then.keys().chain(latest.keys()).collect();
    let describe = |name| {
        let change = match (then.get(name), latest.get(name)) {
            (None, _) => "added",
            (_, None) => "deleted",
            (then, latest) if then == latest => return None,
            _ => "changed",
        };
        Some(format!("{kind} {name} was {change}"))
    };
    names.into_iter().filter_map(describe).collect()
}

fn role_changes(then: Option<&Role>, latest: Option<&Role>) -> Vec<String> {
    let permissions = |role: &Role| role.permissions().iter().map(describe).collect();
    grant_changes(then.map(permissions), latest.map(permissions))
}

/// Compares what a user or a role grants. `None` means that it does not exist.
fn grant_changes(then: Option<BTreeSet<String>>, latest: Option<BTreeSet<String>>) -> Vec<String> {
    let Some(latest) = latest else {
        return vec!["was deleted".to_owned()];
    };
    let added = then.is_none().then(|| "was added".to_owned());
    let then = then.unwrap_or_default();
    let lost = then.difference(&latest).map(|it| format!("lost {it}"));
    let gained = latest.difference(&then).map(|it| format!("gained {it}"));
    added.into_iter().chain(lost).chain(gained).collect()
}

fn describe(permission: &Permission) -> String {
    let access = match permission.access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "read and write",
    };
    let keys = &permission.keys;
    let start = permission.keys.start();
    let first = start.escape_ascii();
    match keys {
        _ if *keys == KeyRange::all() => format!("{access} access to all keys"),
        _ if *keys == KeyRange::prefix(start) => format!("{access} access to the prefix {first}"),
        KeyRange::One(_) => format!("{access} access to the key {first}"),
        KeyRange::From(_) => format!("{access} access to the keys from {first} on"),
        KeyRange::Span { end, .. } => {
            format!("{access} access from {first} to {}", end.escape_ascii())
        }
    }
}
