//! A user's effective permissions across all roles.
//!
//! Invariant: they are derived only from the roles, so a cached copy can be dropped at any time.

use std::sync::Arc;

use bytes::Bytes;

use super::{Access, BACKUP_ROLE, Permission, ROOT_ROLE, Role};
use crate::key::KeyRange;
use crate::range_set::{End, RangeSet, covers};

/// Each user has a merged copy of the roles up to this size, so that most checks take one lookup.
/// Larger roles are shared, or their memory would grow with the number of their users.
const COPIED_ROLE_BYTES_MAX: usize = 384;

/// The keys that some permissions allow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grants {
    read: RangeSet,
    write: RangeSet,
}

impl Grants {
    fn with(mut self, permissions: &[Permission]) -> Grants {
        for Permission { keys, access } in permissions {
            if access.reads() {
                self.read.add(keys);
            }
            if access.writes() {
                self.write.add(keys);
            }
        }
        self
    }
}

/// The union of a user's permissions. A request may span several adjacent ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct PermissionSet {
    is_root: bool,
    is_backup: bool,
    copied: Grants,
    shared: Vec<Arc<Grants>>,
}

impl PermissionSet {
    pub(super) fn new<'r>(
        names: impl Iterator<Item = &'r str>,
        roles: impl Iterator<Item = &'r Arc<Role>>,
    ) -> PermissionSet {
        let mut set = PermissionSet::default();
        for name in names {
            set.is_root |= name == ROOT_ROLE;
            set.is_backup |= name == BACKUP_ROLE;
        }
        for role in roles {
            if role.grants.get().is_none() && role.bytes("") <= COPIED_ROLE_BYTES_MAX {
                set.copied = set.copied.with(&role.permissions);
            } else {
                let build = || Arc::new(Grants::default().with(&role.permissions));
                set.shared.push(Arc::clone(role.grants.get_or_init(build)));
            }
        }
        set
    }

    pub(super) fn is_root(&self) -> bool {
        self.is_root
    }

    pub(super) fn may_back_up(&self) -> bool {
        self.is_root || self.is_backup
    }

    pub(super) fn may_read(&self, keys: &KeyRange) -> bool {
        self.is_root || covers(keys, |key| self.end_of(Access::Read, key))
    }

    pub(super) fn may_write(&self, keys: &KeyRange) -> bool {
        self.is_root || covers(keys, |key| self.end_of(Access::Write, key))
    }

    /// See [`Auth::check_keys`](super::Auth::check_keys).
    pub(super) fn allows_all(&self, access: Access, seek: impl Fn(&[u8]) -> Option<Bytes>) -> bool {
        let mut allowed = Some(if self.is_root {
            End::Unbounded
        } else {
            End::At(&[])
        });
        while let Some(End::At(from)) = allowed
            && let Some(key) = seek(from)
        {
            allowed = self.end_of(access, &key);
        }
        allowed.is_some()
    }

    /// See [`Auth::check_cost`](super::Auth::check_cost).
    pub(super) fn cost(&self) -> (usize, usize) {
        (
            1 + self.shared.len(),
            self.sets(Access::Write).map(RangeSet::len).sum(),
        )
    }

    pub(super) fn ranges(&self, access: Access) -> Vec<KeyRange> {
        let mut all = RangeSet::default();
        for set in self.sets(access) {
            all.merge(set.clone());
        }
        all.into_ranges().collect()
    }

    fn end_of(&self, access: Access, key: &[u8]) -> Option<End<'_>> {
        self.sets(access).filter_map(|set| set.end_of(key)).max()
    }

    fn sets(&self, access: Access) -> impl Iterator<Item = &RangeSet> {
        let all = self.shared.iter().map(Arc::as_ref).chain([&self.copied]);
        all.map(move |grants| {
            if access.writes() {
                &grants.write
            } else {
                &grants.read
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_roles_are_shared_and_their_ranges_combine() {
        let span = |start: u8, end: u8| KeyRange::Span {
            start: vec![start].into(),
            end: vec![end].into(),
        };
        let role = |starts: Vec<u8>| {
            let grant = |start| Permission {
                keys: span(start, start + 1),
                access: Access::Write,
            };
            Arc::new(Role {
                permissions: starts.into_iter().map(grant).collect(),
                ..Role::default()
            })
        };
        let roles = [
            role((1..40).step_by(2).collect()),
            role((2..40).step_by(2).collect()),
            role(vec![40, 50]),
        ];
        let [set, other] = [0, 1].map(|_| PermissionSet::new([].into_iter(), roles.iter()));
        assert!(Arc::ptr_eq(&set.shared[1], &other.shared[1]) && set.copied.write.len() == 2);
        assert!(
            set.may_write(&span(1, 41))
                && !set.may_write(&span(1, 42))
                && !set.may_read(&span(1, 2))
        );
        for (keys, expected) in [
            ([1, 40, 50], true),
            ([1, 41, 50], false),
            ([0, 1, 2], false),
            ([1, 2, 51], false),
        ] {
            let seek = |from: &[u8]| {
                keys.iter()
                    .map(|key| Bytes::from(vec![*key]))
                    .find(|key| key >= from)
            };
            assert_eq!(set.allows_all(Access::Write, seek), expected, "{keys:?}");
        }
    }
}
