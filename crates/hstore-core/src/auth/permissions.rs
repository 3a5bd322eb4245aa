//! A user's effective permissions across all roles.
//!
//! Invariant: they are derived only from the roles, so a cached copy can be dropped at any time.

use super::{BACKUP_ROLE, Permission, ROOT_ROLE};
use crate::key::KeyRange;
use crate::range_set::RangeSet;

/// The union of a user's permissions. Adjacent ranges are merged, so a request may span several.
#[derive(Clone, Debug, Default)]
pub(super) struct PermissionSet {
    is_root: bool,
    is_backup: bool,
    read: RangeSet,
    write: RangeSet,
}

impl PermissionSet {
    pub(super) fn new<'r>(
        roles: impl Iterator<Item = &'r str>,
        permissions: impl Iterator<Item = &'r Permission>,
    ) -> PermissionSet {
        let mut set = PermissionSet::default();
        for name in roles {
            set.is_root |= name == ROOT_ROLE;
            set.is_backup |= name == BACKUP_ROLE;
        }
        for Permission { keys, access } in permissions {
            if access.reads() {
                set.read.add(keys);
            }
            if access.writes() {
                set.write.add(keys);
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
        self.is_root || self.read.covers(keys)
    }

    pub(super) fn may_write(&self, keys: &KeyRange) -> bool {
        self.is_root || self.write.covers(keys)
    }
}
