//! etcd's rules for changing users and roles, and for the keys that they may access.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hstore_core::auth::ROOT_ROLE;
use hstore_core::key::KeyRange;
use hstore_proto::authpb::Permission;
use hstore_proto::authpb::permission::Type;
use hstore_proto::convert::keys;

use super::wire::Operation;
use crate::auth::Accounts;
use crate::password;
use crate::schema::{Role, User};

const ROOT_USER: &str = "root";

impl Accounts {
    pub(super) fn is_admin(&self, user: &str) -> bool {
        self.roles_of(user).iter().any(|role| role == ROOT_ROLE)
    }

    /// Returns whether the user's permissions together cover a range. A range that ends before its
    /// start needs only its start; etcd may also reject it, depending on the shape of its tree.
    pub(super) fn permits(&self, user: &str, access: Type, key: &Bytes, end: &Bytes) -> bool {
        let roles = self
            .roles_of(user)
            .iter()
            .flat_map(|name| self.find_role(name));
        let granted = roles
            .flat_map(|index| &self.roles[index].permissions)
            .filter(|p| [access.into(), Type::Readwrite.into()].contains(&p.perm_type))
            .filter_map(valid_range);
        let wanted = keys::from_wire(key.clone(), end.clone());
        let mut next = key.clone();
        loop {
            next = match granted.clone().find(|range| range.contains(&next)) {
                None => return self.is_admin(user),
                Some(KeyRange::From(_)) => return true,
                Some(KeyRange::One(key)) => [&key[..], &[0]].concat().into(),
                Some(KeyRange::Span { end, .. }) => end,
            };
            if !wanted.contains(&next) {
                return true;
            }
        }
    }

    /// Applies an administrator's request. Returns `Some` if it advances the auth revision.
    pub(super) fn apply(&mut self, operation: Operation, hasher: Hasher) -> Option<()> {
        let protects_root = self.is_enabled;
        match operation {
            Operation::AuthEnable(()) => {
                self.is_enabled |= self.is_admin(ROOT_USER);
                return None;
            }
            Operation::AuthDisable(()) if self.is_enabled => self.is_enabled = false,
            Operation::UserAdd(add) if !add.name.is_empty() => {
                let index = self.find_user(&add.name).err()?;
                let mut user = User {
                    name: add.name,
                    options: Some(add.options.unwrap_or_default()),
                    ..User::default()
                };
                user.password = hasher.hash(&user, &add.password, &add.hashed_password)?;
                self.users.insert(index, user);
            }
            Operation::UserDelete(delete) if !(protects_root && delete.name == ROOT_USER) => {
                self.users.remove(self.find_user(&delete.name).ok()?);
            }
            Operation::UserChangePassword(change) => {
                let user = self.user_mut(&change.name)?;
                user.password = hasher.hash(user, &change.password, &change.hashed_password)?;
            }
            Operation::UserGrantRole(grant)
                if grant.role == ROOT_ROLE || self.find_role(&grant.role).is_ok() =>
            {
                let roles = &mut self.user_mut(&grant.user)?.roles;
                roles.insert(roles.binary_search(&grant.role).err()?, grant.role);
            }
            Operation::UserRevokeRole(revoke)
                if !(protects_root && revoke.name == ROOT_USER && revoke.role == ROOT_ROLE) =>
            {
                let roles = &mut self.user_mut(&revoke.name)?.roles;
                roles.remove(roles.binary_search(&revoke.role).ok()?);
            }
            Operation::RoleAdd(add) if !add.name.is_empty() => {
                let index = self.find_role(&add.name).err()?;
                let name = add.name;
                let permissions = Vec::new();
                self.roles.insert(index, Role { name, permissions });
            }
            Operation::RoleDelete(delete) if !(protects_root && delete.role == ROOT_ROLE) => {
                self.roles.remove(self.find_role(&delete.role).ok()?);
                for user in &mut self.users {
                    user.roles.retain(|role| *role != delete.role);
                }
            }
            Operation::RoleGrantPermission(grant) => {
                let new = grant.perm.filter(|new| valid_range(new).is_some())?;
                let granted = self.permissions_mut(&grant.name)?;
                // etcd only considers the first permission with the same key for replacement.
                match granted.iter_mut().find(|old| old.key == new.key) {
                    Some(old) if old.range_end == new.range_end => *old = new,
                    _ => granted.insert(granted.partition_point(|old| old.key <= new.key), new),
                }
            }
            Operation::RoleRevokePermission(revoke) => {
                let granted = self.permissions_mut(&revoke.role)?;
                let count = granted.len();
                granted.retain(|old| old.key != revoke.key || old.range_end != revoke.range_end);
                return (granted.len() < count).then_some(());
            }
            _ => return None,
        }
        Some(())
    }

    fn find_user(&self, name: &str) -> Result<usize, usize> {
        self.users.binary_search_by_key(&name, |user| &user.name)
    }

    fn find_role(&self, name: &str) -> Result<usize, usize> {
        self.roles.binary_search_by_key(&name, |role| &role.name)
    }

    fn roles_of(&self, user: &str) -> &[String] {
        self.find_user(user)
            .map_or(&[], |index| &self.users[index].roles)
    }

    fn user_mut(&mut self, name: &str) -> Option<&mut User> {
        let index = self.find_user(name).ok()?;
        Some(&mut self.users[index])
    }

    fn permissions_mut(&mut self, role: &str) -> Option<&mut Vec<Permission>> {
        let index = self.find_role(role).ok()?;
        Some(&mut self.roles[index].permissions)
    }
}

fn valid_range(Permission { key, range_end, .. }: &Permission) -> Option<KeyRange> {
    let range = keys::from_wire(key.clone(), range_end.clone());
    (!key.is_empty() && range.contains(key)).then_some(range)
}

/// Derives the stored hash from a request. etcd 3.4 logs passwords, and later versions hashes.
#[derive(Clone, Copy)]
pub(super) struct Hasher {
    pub(super) salt: u128,
    pub(super) hashes_empty_password: bool,
}

impl Hasher {
    fn hash(self, user: &User, plain: &str, hashed: &str) -> Option<Vec<u8>> {
        if user.options.is_some_and(|options| options.no_password) {
            Some(Vec::new())
        } else if hashed.is_empty() && (self.hashes_empty_password || !plain.is_empty()) {
            let hash = password::hash_truncated(plain, self.salt.to_le_bytes())?;
            Some(hash.as_str().into())
        } else {
            BASE64_STANDARD.decode(hashed).ok()
        }
    }
}
