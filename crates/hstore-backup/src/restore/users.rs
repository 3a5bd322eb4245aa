//! Compares the users and roles at a restored point with the latest ones in the archive.
//!
//! Neither set is always safe: that of the point revives a deleted user, and the latest keeps an
//! intruder's. A difference, or a doubt about one, therefore needs the operator's choice.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt as _;
use hstore_core::auth::{Access, Auth, Permission, Role, User};
use hstore_core::id::ClusterId;
use hstore_core::key::KeyRange;
use hstore_core::proposal::Command;
use hstore_node::Replay;
use hstore_runtime::bootstrap::DataDirBuilder;
use hstore_storage::wal::LogEntry;
use hstore_term::{CommandError, IoContext as _, command_error, escape};

use super::point::{replay_to_point, start_before};
use super::{Archive, Plan, RestorePoint};
use crate::catalog::Catalog;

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

/// Returns the latest users and roles, or `None` if they are known to be those at the plan's point.
/// Uses the builder's directory for a replay, and leaves it empty.
pub(super) async fn read_latest(
    archive: &Archive,
    plan: Plan<'_>,
    builder: &DataDirBuilder,
    cluster: ClusterId,
) -> Result<Option<Arc<Auth>>, CommandError> {
    let source = last_successor(archive, plan.catalog).cluster();
    let is_same_cluster = source == plan.catalog.cluster();
    if is_same_cluster && plan.point == RestorePoint::Latest {
        return Ok(None);
    }
    let catalogs = archive.catalogs();
    let latest = Plan::new(archive, catalogs, Some(source), RestorePoint::Latest)?;
    if is_same_cluster && !may_have_changed(archive, plan, latest).await? {
        return Ok(None);
    }
    // Only a replay shows which commands were refused. Its store is closed before it is removed.
    let replayed = replay_to_point(archive, latest, &builder.data, cluster).await;
    let auth = replayed.map(|(chain, _)| Arc::clone(chain.replay.store().machine().auth()));
    builder.clear().io_context(builder.data.display())?;
    auth.map(Some)
}

/// Returns the backup of the cluster that has finally replaced that of `catalog`, or `catalog`.
pub(super) fn last_successor<'a>(archive: &'a Archive, catalog: &'a Catalog) -> &'a Catalog {
    let is_final = |it: &Catalog| it.has_replaced(catalog) && archive.successor_of(it).is_none();
    let successors = archive.catalogs().iter().filter(|it| is_final(it));
    // Two restores of one backup have the same ancestors, and the later one has higher revisions.
    let last = successors.max_by_key(|it| it.ranges().last().map(|range| range.last.revision));
    last.unwrap_or(catalog)
}

/// Spares the second replay if both start from one snapshot, and no later entry concerns users.
async fn may_have_changed(
    archive: &Archive,
    mut plan: Plan<'_>,
    latest: Plan<'_>,
) -> Result<bool, CommandError> {
    if let RestorePoint::Time(time_us) = plan.point {
        start_before(archive, &mut plan, time_us).await?;
    }
    if plan.snapshot != latest.snapshot {
        return Ok(true);
    }
    let log = plan.catalog.segments_after(plan.snapshot.name.point.index);
    let mut segments = std::pin::pin!(archive.read_segments(log.copied()));
    while let Some((_object, segment)) = segments.next().await {
        for entry in &segment?.entries {
            let (id, payload) = (entry.id, entry.payload.clone());
            let commands = Replay::commands(&LogEntry { id, payload });
            if commands.iter().any(|it| matches!(it, Command::Auth(_))) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the users and roles that replace those of `then`, if any.
pub(super) fn choose(
    choice: Option<UserChoice>,
    point: RestorePoint,
    then: &Auth,
    latest: Result<Option<Arc<Auth>>, CommandError>,
) -> Result<Option<Arc<Auth>>, CommandError> {
    let latest = latest.map_err(|error| {
        let cause = error.message();
        let message = format!("cannot tell whether users or roles changed after {point}: {cause}");
        CommandError::new(error.code, message).hint(
            "make the later backup readable, or pass --users then and repeat any later removal \
             of access",
        )
    })?;
    let differences = latest.as_ref().map(|it| differences(then, it));
    let differences = differences.unwrap_or_default();
    if choice == Some(UserChoice::Latest) || differences.is_empty() {
        return Ok(latest);
    }
    let mut lines: Vec<_> = differences.iter().take(LISTED_MAX).cloned().collect();
    if differences.len() > LISTED_MAX {
        lines.push(format!("and {} more", differences.len() - LISTED_MAX));
    }
    Err(command_error!(
        InvalidArgument,
        "users or roles changed after {point}:\n  {}",
        lines.join("\n  ")
    )
    .hint(
        "pass --users latest to keep these changes, or --users then to undo them, as after an \
         intrusion",
    ))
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
    let (keys, start) = (&permission.keys, permission.keys.start());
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
