//! Compares the leases, users and roles of two members that stopped at different entries.
//!
//! These have no history. They are therefore hashed into groups, and a group is compared if
//! neither log changes it after the last entry that both members know to be committed.

use crc32c::{crc32c, crc32c_append};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::wal::{Entry, Kind, Log};
use super::wire::{Operation, Request};
use crate::{Error, EtcdSnapshot};

/// Leases have groups of their own, because they change much more often.
const LEASE_GROUPS: usize = 31;
const NAME_GROUPS: usize = 17;

/// For each group, the last entry that may have changed it, and a digest of its items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Groups(Vec<(u64, u32)>);

impl Groups {
    /// `state` is the result of all entries in `log`.
    pub(super) fn new(log: &Log, state: &EtcdSnapshot) -> Result<Groups, Error> {
        let mut groups = vec![(log.start.index, 0_u32); LEASE_GROUPS + NAME_GROUPS];
        for entry in log.entries.iter().filter(|it| it.kind == Kind::Request) {
            for group in changed_by(entry)? {
                groups[group].0 = entry.id.index;
            }
        }
        let mut add = |group: usize, name: &[u8], item: &[u8]| {
            groups[group].1 = groups[group]
                .1
                .wrapping_add(crc32c_append(crc32c(name), item));
        };
        // Each member applies its own minimum to a TTL, and etcd 3.4 its own salt to a password.
        for id in state.leases.keys() {
            add(of_lease(*id), &id.to_le_bytes(), &[]);
        }
        for user in &state.accounts.users {
            add(
                of_name(&user.name),
                user.name.as_bytes(),
                user.roles.join("\0").as_bytes(),
            );
        }
        for role in &state.accounts.roles {
            for permission in &role.permissions {
                add(
                    of_name(&role.name),
                    role.name.as_bytes(),
                    &permission.encode_to_vec(),
                );
            }
        }
        Ok(Groups(groups))
    }

    /// Returns whether a group differs at `index`, an entry that both members have committed.
    pub(super) fn differ(&self, other: &Groups, index: u64) -> bool {
        let mut pairs = self.0.iter().zip(&other.0);
        pairs.any(|(one, other)| one.0.max(other.0) <= index && one.1 != other.1)
    }
}

fn changed_by(entry: &Entry) -> Result<std::ops::Range<usize>, Error> {
    if entry.is_key_operation {
        return Ok(0..0);
    }
    let request = Request::decode(entry.data.read()?).ok();
    let group = match request.and_then(|it| it.operation) {
        Some(Operation::LeaseGrant(it)) => of_lease(it.id),
        Some(Operation::LeaseRevoke(it)) => of_lease(it.id),
        Some(Operation::UserAdd(it)) => of_name(&it.name),
        Some(Operation::UserDelete(it)) => of_name(&it.name),
        Some(Operation::UserGrantRole(it)) => of_name(&it.user),
        Some(Operation::UserRevokeRole(it)) => of_name(&it.name),
        Some(Operation::RoleGrantPermission(it)) => of_name(&it.name),
        Some(Operation::RoleRevokePermission(it)) => of_name(&it.role),
        Some(Operation::RoleDelete(_)) => return Ok(LEASE_GROUPS..LEASE_GROUPS + NAME_GROUPS),
        Some(_) => return Ok(0..0),
        None => return Ok(0..LEASE_GROUPS + NAME_GROUPS),
    };
    Ok(group..group + 1)
}

fn of_lease(id: i64) -> usize {
    crc32c(&id.to_le_bytes()) as usize % LEASE_GROUPS
}

fn of_name(name: &str) -> usize {
    LEASE_GROUPS + crc32c(name.as_bytes()) as usize % NAME_GROUPS
}
