//! `auth apply`: makes the users and roles equal to those in a file.
//!
//! Invariants:
//! - The file and the passwords are read and checked before the first change.
//! - What already matches is not written, so its logins and watches continue.
//! - Access is granted before any is revoked, and running the command again completes a failed run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use hstore_client::{Access, Client, Credentials, Error, ErrorCode, KeyRange};
use hstore_core::auth::BACKUP_ROLE;
use hstore_term::decode;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};

use crate::failure::Failure;
use crate::input::read_bounded;

const ROOT: &str = "root";
/// A role without permissions, which marks the users to delete once a file no longer lists them.
const MARKER: &str = "hstore:applied";

/// The contents of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Accounts {
    #[serde(default, deserialize_with = "unique_names")]
    roles: BTreeMap<String, Vec<Permission>>,
    #[serde(deserialize_with = "unique_names")]
    users: BTreeMap<String, User>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct User {
    roles: BTreeSet<String>,
    password_file: Option<PathBuf>,
    #[serde(skip)]
    password: Option<String>,
}

#[derive(Deserialize)]
#[serde(try_from = "PermissionFields")]
struct Permission(Access, KeyRange);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PermissionFields {
    access: String,
    key: Option<String>,
    prefix: Option<String>,
}

impl TryFrom<PermissionFields> for Permission {
    type Error = &'static str;

    fn try_from(fields: PermissionFields) -> Result<Permission, &'static str> {
        let access = match &*fields.access {
            "read" => Access::Read,
            "write" => Access::Write,
            "both" => Access::ReadWrite,
            _ => return Err("`access` must be read, write or both"),
        };
        let keys = match (fields.key, fields.prefix) {
            (Some(key), None) if !key.is_empty() => KeyRange::One(key.into()),
            (None, Some(prefix)) => KeyRange::prefix(&prefix.into()),
            _ => return Err("a permission needs either `key` or `prefix`"),
        };
        Ok(Permission(access, keys))
    }
}

impl Accounts {
    /// Reads the file and its passwords.
    pub(super) fn read(path: &Path) -> Result<Accounts, Failure> {
        let mut accounts: Accounts = serde_json::from_str(&read_text(path)?).map_err(|error| {
            invalid(
                path,
                &format!("expected JSON with `roles` and `users`: {error}"),
            )
        })?;
        for (name, permissions) in &accounts.roles {
            if [ROOT, MARKER, ""].contains(&&**name) {
                return Err(invalid(
                    path,
                    &format!("the role `{name}` cannot be defined; choose another name"),
                ));
            }
            if permissions
                .iter()
                .enumerate()
                .any(|(at, one)| permissions[..at].iter().any(|it| it.1 == one.1))
            {
                return Err(invalid(
                    path,
                    &format!(
                        "the role `{name}` lists the same keys twice; list them once, with the access `both`"
                    ),
                ));
            }
        }
        for (name, user) in &mut accounts.users {
            if name.is_empty() {
                return Err(invalid(path, "a user has no name"));
            }
            if let Some(role) = user.roles.iter().find(|it| {
                ![ROOT, BACKUP_ROLE].contains(&it.as_str()) && !accounts.roles.contains_key(*it)
            }) {
                return Err(invalid(
                    path,
                    &format!("the user `{name}` has the role `{role}`; add it to `roles`"),
                ));
            }
            user.roles
                .insert(if name == ROOT { ROOT } else { MARKER }.to_owned());
            if let Some(file) = &user.password_file {
                let file = path.with_file_name(file);
                let password = read_text(&file)?.trim_end_matches(['\r', '\n']).to_owned();
                if password.is_empty() || password.contains('\n') {
                    return Err(invalid(
                        &file,
                        &format!("the password of `{name}` is empty, or has several lines"),
                    ));
                }
                user.password = Some(password);
            }
        }
        accounts.roles.insert(MARKER.to_owned(), Vec::new());
        Ok(accounts)
    }

    /// Applies the differences, and reports each deleted user.
    pub(super) async fn apply(&self, client: &Client, note: impl Fn(&str)) -> Result<(), Error> {
        self.grant(client).await?;
        for (name, wanted) in &self.roles {
            for held in client.permissions_of(name).await? {
                if !wanted.iter().any(|it| it.1 == held.keys) {
                    client.revoke_permission(name, held.keys).await?;
                }
            }
        }
        // The caller comes last, because it may lose its own access.
        let mut names = client.users().await?;
        names.sort_by_key(|name| client.user().is_some_and(|it| it.name() == name));
        for name in &names {
            let held = client.roles_of(name).await?;
            if let Some(user) = self.users.get(name) {
                if let Some(password) = &user.password {
                    set_password(client, name, password).await?;
                }
                for role in held.iter().filter(|it| !user.roles.contains(*it)) {
                    client.revoke_role(name, role).await?;
                }
            } else if held.iter().any(|it| it == MARKER) {
                client.delete_user(name).await?;
                note(&format!(
                    "deleted the user {}",
                    hstore_term::escape::line(name)
                ));
            }
        }
        Ok(())
    }

    async fn grant(&self, client: &Client) -> Result<(), Error> {
        let (roles, users) = (client.roles().await?, client.users().await?);
        for (name, wanted) in &self.roles {
            if !roles.contains(name) {
                unless_done(client.add_role(name).await)?;
            }
            let held = client.permissions_of(name).await?;
            for Permission(access, keys) in wanted {
                if !held
                    .iter()
                    .any(|it| it.access == *access && it.keys == *keys)
                {
                    client.grant_permission(name, *access, keys.clone()).await?;
                }
            }
        }
        for (name, user) in &self.users {
            if !users.contains(name) {
                unless_done(client.add_user(name, user.password.as_deref()).await)?;
            }
            let held = client.roles_of(name).await?;
            for role in user.roles.iter().filter(|it| !held.contains(it)) {
                client.grant_role(name, role).await?;
            }
        }
        Ok(())
    }
}

/// Only a login tells whether the password is already set.
async fn set_password(client: &Client, name: &str, password: &str) -> Result<(), Error> {
    let credentials = Credentials::new(name, password);
    if client.auth_status().await?.enabled {
        match client
            .separate()
            .as_user(credentials.clone())
            .roles_of(name)
            .await
        {
            Err(error) if error.code() == ErrorCode::AuthFailed => {}
            result => return result.map(drop),
        }
    }
    client.change_password(name, password).await?;
    if client.user().is_some_and(|it| it.name() == name) {
        drop(client.clone().as_user(credentials));
    }
    Ok(())
}

/// A concurrent run may have created the user or the role.
fn unless_done(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if matches!(error.code(), ErrorCode::UserExists | ErrorCode::RoleExists) => {
            Ok(())
        }
        other => other,
    }
}

/// By default, the last of two entries with one name would silently win.
fn unique_names<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    struct Names<T>(BTreeMap<String, T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Names<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
            while let Some((name, value)) = map.next_entry::<String, T>()? {
                if self.0.insert(name.clone(), value).is_some() {
                    return Err(A::Error::custom(format!("`{name}` is listed twice")));
                }
            }
            Ok(self.0)
        }
    }

    input.deserialize_map(Names(BTreeMap::new()))
}

fn read_text(path: &Path) -> Result<String, Failure> {
    let file = File::open(path).map_err(|error| Failure::file(path, error))?;
    let bytes = read_bounded(file, &path.display().to_string())?;
    let text = decode::to_utf8(&bytes).map_err(|error| invalid(path, &error.reason()))?;
    Ok(text.into_owned())
}

fn invalid(path: &Path, reason: &str) -> Failure {
    Failure::usage(&format!("{}: {reason}", path.display()))
}
