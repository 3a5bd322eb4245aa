//! A minimal model of users, roles and permissions as specified in docs/reference/users.md,
//! independent of the node's implementation.
//!
//! The simulator replays the committed log against it. The permission checker keeps one instance
//! per possible state.
//!
//! A rejected change leaves the model unchanged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hstore_core::auth::{Access, AuthCommand, PasswordHash, Permission, Principal};
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;

use crate::history::{Part, visit_txn};
use crate::permissions::AuthResult;

const ROOT: &str = "root";

#[derive(Clone, Debug, PartialEq, Eq)]
struct Account {
    /// `None` disables password login.
    password: Option<PasswordHash>,
    roles: BTreeSet<String>,
    /// Identities authenticated before this auth revision are invalid.
    valid_since: u64,
}

/// The modeled auth state: users, roles and whether authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    enabled: bool,
    enabled_since: u64,
    revision: u64,
    accounts: BTreeMap<String, Account>,
    roles: BTreeMap<String, Vec<Permission>>,
}

enum Requirement {
    Authenticated,
    Root,
    Read(KeyRange),
    Write(KeyRange),
    /// Write permission on a lease's keys, which this model does not track.
    Unknown,
}

impl Default for Users {
    fn default() -> Users {
        Users {
            enabled: false,
            enabled_since: 0,
            revision: 1,
            accounts: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Users {
    /// Returns whether authentication is enabled, and the auth revision.
    pub fn status(&self) -> (bool, u64) {
        (self.enabled, self.revision)
    }

    /// Returns the sorted user names and role names.
    pub fn names(&self) -> (Vec<&str>, Vec<&str>) {
        let users = self.accounts.keys().map(String::as_str);
        (
            users.collect(),
            self.roles.keys().map(String::as_str).collect(),
        )
    }

    /// Returns whether `password` is the user's password. The caller must ensure that equal
    /// passwords have equal hashes.
    pub fn verify_password(&self, name: &str, password: &PasswordHash) -> bool {
        let account = self.accounts.get(name);
        account.is_some_and(|account| account.password.as_ref() == Some(password))
    }

    /// Checks that the principal may read `keys`.
    pub fn may_read(&self, principal: &Principal, keys: &KeyRange) -> AuthResult {
        self.check(principal, &Requirement::Read(keys.clone()))
            .unwrap_or(Ok(()))
    }

    /// Checks that the principal may execute `command`. Returns `None` if the model cannot decide.
    pub fn authorize(&self, principal: &Principal, command: &Command) -> Option<AuthResult> {
        for requirement in requirements(command) {
            match self.check(principal, &requirement) {
                Some(Ok(())) => {}
                other => return other,
            }
        }
        Some(Ok(()))
    }

    fn check(&self, principal: &Principal, requirement: &Requirement) -> Option<AuthResult> {
        let caller = match principal {
            _ if !self.enabled => return Some(Ok(())),
            Principal::Node => return Some(Ok(())),
            Principal::Anonymous => return Some(Err(ErrorCode::UserEmpty)),
            Principal::User(identity) => identity,
        };
        if caller.revision.0 < self.enabled_since {
            return Some(Err(ErrorCode::AuthRevisionOld));
        }
        let Some(account) = self.accounts.get(&*caller.name) else {
            return Some(Err(ErrorCode::PermissionDenied));
        };
        if caller.revision.0 < account.valid_since {
            return Some(Err(ErrorCode::AuthRevisionOld));
        }
        if account.roles.contains(ROOT) {
            return Some(Ok(()));
        }
        let granted = |allows: fn(Access) -> bool| -> Vec<&KeyRange> {
            let roles = account.roles.iter().filter_map(|role| self.roles.get(role));
            let permissions = roles.flatten().filter(|p| allows(p.access));
            permissions.map(|permission| &permission.keys).collect()
        };
        let allowed = match requirement {
            Requirement::Authenticated => true,
            Requirement::Root => false,
            Requirement::Read(keys) => covers(&granted(Access::reads), keys),
            Requirement::Write(keys) => covers(&granted(Access::writes), keys),
            Requirement::Unknown => return None,
        };
        Some(allowed.then_some(()).ok_or(ErrorCode::PermissionDenied))
    }

    /// Applies a change that has already been authorized.
    pub fn change(&mut self, command: &AuthCommand) -> AuthResult {
        let owned = |name: &str| name.to_owned();
        match command {
            AuthCommand::Disable => {
                if !self.enabled {
                    return Ok(());
                }
                self.enabled = false;
            }
            AuthCommand::Enable { .. } => {
                let root = self.accounts.get(ROOT).ok_or(ErrorCode::RootUserMissing)?;
                if !root.roles.contains(ROOT) {
                    return Err(ErrorCode::RootRoleMissing);
                }
                if !self.enabled {
                    self.enabled = true;
                    self.enabled_since = self.revision;
                }
                // Enabling is the only change that does not increment the auth revision.
                return Ok(());
            }
            AuthCommand::GrantPermission { role, permission } => {
                let role = self.role(role)?;
                role.retain(|granted| granted.keys != permission.keys);
                role.push(permission.clone());
            }
            AuthCommand::RevokePermission { role, keys } => {
                let role = self.role(role)?;
                let before = role.len();
                role.retain(|granted| granted.keys != *keys);
                if role.len() == before {
                    return Err(ErrorCode::PermissionNotGranted);
                }
            }
            AuthCommand::GrantRole { user, role } => {
                if !self.accounts.contains_key(&**user) {
                    return Err(ErrorCode::UserNotFound);
                }
                if **role != *ROOT {
                    self.role(role)?;
                }
                if !self.account(user)?.roles.insert(owned(role)) {
                    return Ok(());
                }
            }
            AuthCommand::RevokeRole { user, role } => {
                if self.enabled && **user == *ROOT && **role == *ROOT {
                    return Err(ErrorCode::InvalidAuthManagement);
                }
                if !self.account(user)?.roles.remove(&**role) {
                    return Err(ErrorCode::RoleNotGranted);
                }
            }
            AuthCommand::RoleAdd { name } => {
                if self.roles.contains_key(&**name) {
                    return Err(ErrorCode::RoleExists);
                }
                self.roles.insert(owned(name), Vec::new());
            }
            AuthCommand::RoleDelete { name } => {
                if self.enabled && **name == *ROOT {
                    return Err(ErrorCode::InvalidAuthManagement);
                }
                self.role(name)?;
                self.roles.remove(&**name);
                for account in self.accounts.values_mut() {
                    account.roles.remove(&**name);
                }
            }
            AuthCommand::UserAdd { name, password } => {
                if self.accounts.contains_key(&**name) {
                    return Err(ErrorCode::UserExists);
                }
                let account = Account {
                    password: password.clone(),
                    roles: BTreeSet::new(),
                    valid_since: self.revision + 1,
                };
                self.accounts.insert(owned(name), account);
            }
            AuthCommand::UserDelete { name } => {
                if self.enabled && **name == *ROOT {
                    return Err(ErrorCode::InvalidAuthManagement);
                }
                self.account(name)?;
                self.accounts.remove(&**name);
            }
            AuthCommand::UserPassword { name, password } => {
                let since = self.revision + 1;
                let account = self.account(name)?;
                account.valid_since = since;
                if let Some(current) = &mut account.password {
                    current.clone_from(password);
                }
            }
        }
        self.revision += 1;
        Ok(())
    }

    /// Resets revisions and sorts permissions so that equivalent states compare equal. As a side
    /// effect, stale identities become valid again.
    pub(super) fn normalize(&mut self) {
        self.enabled_since = 0;
        self.revision = 0;
        for account in self.accounts.values_mut() {
            account.valid_since = 0;
        }
        for role in self.roles.values_mut() {
            role.sort_by_cached_key(|granted| (granted.keys.start().clone(), end(&granted.keys)));
        }
    }

    fn account(&mut self, name: &str) -> Result<&mut Account, ErrorCode> {
        self.accounts.get_mut(name).ok_or(ErrorCode::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, ErrorCode> {
        self.roles.get_mut(name).ok_or(ErrorCode::RoleNotFound)
    }
}

fn requirements(command: &Command) -> Vec<Requirement> {
    let mut required = Vec::new();
    match command {
        Command::ExpireLeases => {}
        Command::Alarm(_)
        | Command::AllocateNode { .. }
        | Command::Auth(_)
        | Command::ChangeSettings(_)
        | Command::Compact(_)
        | Command::ReleaseNode { .. }
        | Command::ReserveNode(_) => required.push(Requirement::Root),
        Command::GrantLease(_) => required.push(Requirement::Authenticated),
        Command::RenewLease { .. } | Command::RevokeLease { .. } => {
            required.extend([Requirement::Authenticated, Requirement::Unknown]);
        }
        Command::Delete(delete) => require(Part::Delete(delete), &mut required),
        Command::Put(put) => require(Part::Put(put), &mut required),
        Command::Txn(txn) => {
            required.push(Requirement::Authenticated);
            // Both branches count, regardless of which one will run.
            visit_txn(txn, &mut |part| require(part, &mut required));
        }
        // The model covers the commands of cluster version 1.
        _ => required.push(Requirement::Unknown),
    }
    required
}

fn require(part: Part<'_>, required: &mut Vec<Requirement>) {
    let (keys, reads, writes) = match part {
        Part::Compare(compare) => (compare.keys.clone(), true, false),
        Part::Range(range) => (range.keys.clone(), true, false),
        Part::Delete(delete) => (delete.keys.clone(), delete.prev_kv, true),
        Part::Put(put) => (KeyRange::One(put.key.clone()), put.prev_kv, true),
    };
    required.extend(reads.then(|| Requirement::Read(keys.clone())));
    required.extend(writes.then_some(Requirement::Write(keys)));
    if matches!(part, Part::Put(put) if put.lease != 0) {
        required.push(Requirement::Unknown);
    }
}

/// Returns the exclusive end of a range, or `None` if it is unbounded.
fn end(keys: &KeyRange) -> Option<Bytes> {
    match keys {
        KeyRange::One(key) => {
            let mut next = key.to_vec();
            next.push(0);
            Some(next.into())
        }
        KeyRange::Span { end, .. } => Some(end.clone()),
        KeyRange::From(_) => None,
    }
}

/// Returns whether the union of `granted` contains `keys`, by greedily extending coverage from the
/// start key.
fn covers(granted: &[&KeyRange], keys: &KeyRange) -> bool {
    let target_end = end(keys);
    let mut reached = keys.start().clone();
    loop {
        if target_end.as_ref().is_some_and(|end| *end <= reached) {
            return true;
        }
        let ends = granted
            .iter()
            .filter(|keys| keys.contains(&reached))
            .map(|keys| end(keys));
        let Some(furthest) = ends.reduce(|a, b| Some(a?.max(b?))) else {
            return false;
        };
        match furthest {
            None => return true,
            Some(end) => reached = end,
        }
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::auth::{Identity, TokenKey};
    use hstore_core::command::{Operation, Put, Txn};
    use hstore_core::id::AuthRevision;

    use super::*;
    use crate::generate::calls;
    use crate::generate::permissions::{grant, grant_role, one};

    fn span(start: &'static str, end: &'static str) -> KeyRange {
        let start = start.into();
        let end = end.into();
        KeyRange::Span { start, end }
    }

    #[test]
    fn adjacent_ranges_cover_their_union() {
        let a = span("b", "d");
        let b = span("d", "f");
        let c = KeyRange::From("k".into());
        let granted = [&a, &b, &c];
        for keys in [
            one("b"),
            span("b", "f"),
            span("c", "e"),
            KeyRange::From("m".into()),
        ] {
            assert!(covers(&granted, &keys), "{keys:?}");
        }
        for keys in [
            one("a"),
            one("f"),
            span("a", "c"),
            span("e", "l"),
            KeyRange::all(),
        ] {
            assert!(!covers(&granted, &keys), "{keys:?}");
        }
    }

    fn put_request(key: &'static str) -> Put {
        calls::put(&key.into(), &"1".into(), false)
    }

    fn user(revision: u64) -> Principal {
        Principal::User(Identity {
            name: "u".into(),
            revision: AuthRevision(revision),
        })
    }

    fn fixture() -> Users {
        let mut users = Users::default();
        let add = |name: &str| AuthCommand::UserAdd {
            name: name.into(),
            password: None,
        };
        for command in [
            add("root"),
            grant_role("root", "root"),
            AuthCommand::RoleAdd { name: "r".into() },
            add("u"),
            grant_role("u", "r"),
            grant("r", one("a"), Access::Write),
            AuthCommand::Enable {
                key: TokenKey([1; 32]),
            },
        ] {
            assert_eq!(users.change(&command), Ok(()));
        }
        users
    }

    #[test]
    fn stale_identity_is_rejected_after_user_is_recreated() {
        let mut users = fixture();
        let put = |prev_kv| {
            let put = put_request("a");
            Command::Put(Put { prev_kv, ..put })
        };
        assert_eq!(users.authorize(&user(7), &put(false)), Some(Ok(())));
        let denied = Some(Err(ErrorCode::PermissionDenied));
        assert_eq!(users.authorize(&user(7), &put(true)), denied);
        let anonymous = Some(Err(ErrorCode::UserEmpty));
        assert_eq!(
            users.authorize(&Principal::Anonymous, &put(false)),
            anonymous
        );
        let old = Some(Err(ErrorCode::AuthRevisionOld));
        assert_eq!(users.authorize(&user(6), &put(false)), old);
        let name = "u".into();
        assert_eq!(users.change(&AuthCommand::UserDelete { name }), Ok(()));
        assert_eq!(users.authorize(&user(8), &put(false)), denied);
        let name = "u".into();
        let password = None;
        let added = users.change(&AuthCommand::UserAdd { name, password });
        assert_eq!(added, Ok(()));
        assert_eq!(users.authorize(&user(8), &put(false)), old);
    }

    #[test]
    fn only_current_password_is_accepted() {
        let mut users = fixture();
        let [old, new] = ["old", "new"].map(PasswordHash::new);
        let command = |password: &PasswordHash| AuthCommand::UserPassword {
            name: "u".into(),
            password: password.clone(),
        };
        // A user created without a password never gets one.
        assert_eq!(users.change(&command(&new)), Ok(()));
        assert!(!users.verify_password("u", &new));
        let name = "v".into();
        let password = Some(old.clone());
        assert_eq!(
            users.change(&AuthCommand::UserAdd { name, password }),
            Ok(())
        );
        assert!(
            users.verify_password("v", &old)
                && !users.verify_password("v", &new)
                && !users.verify_password("w", &old)
        );
        let name = "v".into();
        let password = new.clone();
        assert_eq!(
            users.change(&AuthCommand::UserPassword { name, password }),
            Ok(())
        );
        assert!(users.verify_password("v", &new) && !users.verify_password("v", &old));
    }

    #[test]
    fn nested_transaction_requires_inner_permissions() {
        let users = fixture();
        let inner = Txn {
            then: vec![Operation::Put(put_request("b"))],
            ..Txn::default()
        };
        let outer = Txn {
            otherwise: vec![Operation::Txn(inner)],
            ..Txn::default()
        };
        let denied = Some(Err(ErrorCode::PermissionDenied));
        assert_eq!(users.authorize(&user(7), &Command::Txn(outer)), denied);
        assert_eq!(
            users.authorize(&user(7), &Command::Txn(Txn::default())),
            Some(Ok(()))
        );
    }
}
