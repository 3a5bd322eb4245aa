//! Converts users and roles between etcd's representation and the state machine.
//!
//! Invariants:
//! - A conversion never disables authentication or widens a permission.
//! - A password hash is kept even if the other system cannot verify it, so it works again after a
//!   conversion back.
//! - The auth revision never decreases, because JSON Web Tokens outlive a conversion.

use std::collections::BTreeMap;

use hstore_core::auth::{
    Access, Auth, AuthCommand, AuthRefusal, PasswordHash, ROOT_ROLE, TokenKey,
};
use hstore_core::id::AuthRevision;
use hstore_core::machine::Machine;
use hstore_proto::authpb::UserAddOptions;
use hstore_proto::convert::permission;

use crate::schema::{Role, User};
use crate::{listed, password};

const ARGON2_PREFIX: &str = "$argon2id$";
/// Replaces a malformed hash. It matches no password, but the user can be given a new one.
const INVALID_HASH: &str = "!";

/// The users and roles of a cluster as etcd stores them, sorted by name.
#[derive(Clone, Default)]
pub(crate) struct Accounts {
    pub(crate) is_enabled: bool,
    /// A request that was authenticated at an older auth revision may not access keys.
    pub(crate) revision: u64,
    pub(crate) users: Vec<User>,
    pub(crate) roles: Vec<Role>,
}

impl Accounts {
    pub(crate) fn from_auth(auth: &Auth) -> Accounts {
        let users = auth.users().filter_map(|name| {
            let user = auth.user(name)?;
            Some(User {
                name: name.to_owned(),
                password: user.password().map_or("", PasswordHash::as_str).into(),
                roles: user.roles().map(str::to_owned).collect(),
                options: Some(UserAddOptions {
                    no_password: user.password().is_none(),
                }),
            })
        });
        let roles = auth.roles().filter_map(|name| {
            let permissions = auth.role(name)?.permissions().iter().cloned();
            Some(Role {
                name: name.to_owned(),
                permissions: permissions.map(permission::to_wire).collect(),
            })
        });
        Accounts {
            is_enabled: auth.is_enabled(),
            revision: auth.revision().0,
            users: users.collect(),
            roles: roles.collect(),
        }
    }

    /// Adds the roles and users to a new state, and returns warnings about those that change.
    pub(crate) fn import(
        &self,
        machine: &mut Machine,
        key: TokenKey,
    ) -> Result<Vec<String>, AuthRefusal> {
        let mut warnings = Vec::new();
        let mut narrowed = Vec::new();
        for role in &self.roles {
            if !import_role(machine, role)? {
                narrowed.push(role.name.as_str());
            }
        }
        if let Some(roles) = listed(narrowed) {
            warnings.push(format!(
                "permissions on an empty key or range were removed from these roles: {roles}"
            ));
        }
        for user in &self.users {
            import_user(machine, user)?;
        }
        if self.is_enabled {
            machine.import_auth(AuthCommand::Enable { key })?;
        }
        machine.import_auth_revision(AuthRevision(self.revision));
        if let Some(users) = self.users_with_unusable_hash(hstore_verifies) {
            warnings.push(format!(
                "these users need a new password, because their hash is invalid or has a bcrypt \
                 cost above {}: {users}",
                password::COST_MAX
            ));
        }
        if self.lacks_admin_password(hstore_verifies) {
            warnings.push(
                "authentication is enabled, and no user with the root role has a usable password; \
                 use a client certificate for root, which `hstore-server start --tls` creates"
                    .to_owned(),
            );
        }
        Ok(warnings)
    }

    /// Lists the users that have a password whose hash `is_usable` rejects.
    pub(crate) fn users_with_unusable_hash(&self, is_usable: fn(&str) -> bool) -> Option<String> {
        let users = self.users.iter();
        let users = users.filter(|user| hash_of(user).is_some_and(|hash| !is_usable(hash)));
        listed(users.map(|user| user.name.as_str()))
    }

    /// Returns whether authentication is enabled, but no administrator can log in with a password.
    pub(crate) fn lacks_admin_password(&self, is_usable: fn(&str) -> bool) -> bool {
        let is_admin = |user: &&User| user.roles.iter().any(|role| role == ROOT_ROLE);
        let mut hashes = self.users.iter().filter(is_admin).filter_map(hash_of);
        self.is_enabled && !hashes.any(is_usable)
    }
}

pub(crate) fn etcd_verifies(hash: &str) -> bool {
    password::cost(hash).is_some()
}

fn hstore_verifies(hash: &str) -> bool {
    hash.starts_with(ARGON2_PREFIX) || password::cost(hash).is_some_and(|c| c <= password::COST_MAX)
}

/// Returns `None` if password authentication is disabled for the user.
fn hash_of(user: &User) -> Option<&str> {
    let hash = str::from_utf8(&user.password).ok().filter(|hash| {
        hash.len() <= hstore_core::auth::PASSWORD_HASH_BYTES_MAX
            && (etcd_verifies(hash) || hstore_verifies(hash))
    });
    let has_password = !user.options.is_some_and(|options| options.no_password);
    has_password.then(|| hash.unwrap_or(INVALID_HASH))
}

/// Returns whether all permissions were valid. Older etcd versions accept any key range.
fn import_role(machine: &mut Machine, role: &Role) -> Result<bool, AuthRefusal> {
    let name = role.name.as_str();
    machine.import_auth(AuthCommand::RoleAdd { name: name.into() })?;
    let mut is_complete = true;
    // etcd may store a range twice, and grants the union.
    let mut granted = BTreeMap::new();
    for wire in &role.permissions {
        let Some(mut permission) = permission::from_wire(wire.clone()) else {
            // etcd ignores an unknown kind of access too.
            continue;
        };
        let access = granted.entry((&wire.key, &wire.range_end));
        let access = access.or_insert(permission.access);
        if *access != permission.access {
            *access = Access::ReadWrite;
        }
        permission.access = *access;
        let role = name.into();
        match machine.import_auth(AuthCommand::GrantPermission { role, permission }) {
            Err(AuthRefusal::InvalidManagement) => is_complete = false,
            result => result?,
        }
    }
    Ok(is_complete)
}

fn import_user(machine: &mut Machine, user: &User) -> Result<(), AuthRefusal> {
    let name = user.name.as_str();
    let password = hash_of(user).map(PasswordHash::new);
    machine.import_auth(AuthCommand::UserAdd {
        name: name.into(),
        password,
    })?;
    for role in &user.roles {
        let user = name.into();
        let role = role.as_str().into();
        match machine.import_auth(AuthCommand::GrantRole { user, role }) {
            // A missing role grants nothing in etcd either.
            Err(AuthRefusal::RoleNotFound) => {}
            result => result?,
        }
    }
    Ok(())
}
