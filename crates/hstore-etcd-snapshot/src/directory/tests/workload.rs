//! Seeded requests on few keys, leases, users and roles, so that many conflict or are rejected.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use hstore_proto::authpb::{Permission, UserAddOptions};
use hstore_proto::etcdserverpb::compare::TargetUnion;
use hstore_proto::etcdserverpb::request_op::Request as Op;
use hstore_proto::etcdserverpb::{self as pb, AlarmType};

use crate::directory::wire::{Caller, Operation, Request};

const KEYS: [&str; 8] = ["a", "a\0", "b", "c", "d", "e", "f", "g"];
/// Few ranges, because etcd's order of permissions is unstable in a role with more than 12.
const GRANTS: [[&str; 2]; 6] = [
    ["a", ""],
    ["a", "d"],
    ["a\0", "c"],
    ["c", "f"],
    ["d", ""],
    ["e", "\0"],
];
const NAMES: [&str; 6] = ["root", "x", "x", "y", "y", ""];

pub(super) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

pub(super) fn txn(ops: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    let ops = ops
        .into_iter()
        .map(|op| pb::RequestOp { request: Some(op) });
    pb::TxnRequest {
        success: ops.collect(),
        ..Default::default()
    }
}

pub(super) fn alarm(kind: AlarmType, is_active: bool) -> Operation {
    Operation::Alarm(pb::AlarmRequest {
        action: if is_active { 1 } else { 2 },
        member_id: 1,
        alarm: kind.into(),
    })
}

pub(super) struct Workload {
    pub(super) seed: u64,
    /// Avoids the permission checks that were added in patch releases of etcd 3.4.
    pub(super) is_old: bool,
}

impl Workload {
    /// Returns log entries from various users, some of which only a race would produce.
    pub(super) fn requests(&mut self, count: usize) -> Vec<Request> {
        let request = |user: &str, auth_revision, operation| Request {
            caller: Caller {
                user: user.into(),
                auth_revision,
            },
            operation: Some(operation),
        };
        let root = |operation| request("root", u64::MAX, operation);
        let mut requests = Vec::new();
        for _ in 0..count {
            let user = self.pick(&NAMES);
            let revision = self.pick(&[1, 9999, 9999, 9999]);
            let is_root = user == "root" && self.is_old;
            let revision = if is_root { u64::MAX } else { revision };
            let kind = self.pick(&[AlarmType::Nospace, AlarmType::Corrupt]);
            requests.push(match self.below(20) {
                0 => root(alarm(kind, self.below(8) == 0)),
                1..=4 => root(self.account_change()),
                5 => request(user, revision, self.account_change()),
                _ => request(user, revision, self.operation(is_root || !self.is_old)),
            });
        }
        requests
            .extend([AlarmType::Nospace, AlarmType::Corrupt].map(|kind| root(alarm(kind, false))));
        // The first of these puts that succeeds reveals the auth revision.
        requests.push(root(Operation::AuthEnable(())));
        requests.extend(
            (0..count as u64 / 6).map(|n| request("root", n, Operation::Put(put("z", "")))),
        );
        requests
    }

    /// Unless `is_rich`, a transaction has no nesting, and its puts have no options.
    pub(super) fn operation(&mut self, is_rich: bool) -> Operation {
        let id = self.below(4) - 1;
        let ttl = self.pick(&[600, 900, i64::MAX]);
        match self.below(20) {
            0 => Operation::Compaction(pb::CompactionRequest {
                revision: self.below(30) + self.pick(&[1, 99_999]),
                physical: false,
            }),
            1..=2 => Operation::LeaseGrant(pb::LeaseGrantRequest { ttl, id }),
            3 => Operation::LeaseRevoke(pb::LeaseRevokeRequest { id }),
            4..=5 => Operation::DeleteRange(self.delete()),
            6..=12 => Operation::Put(self.put()),
            _ => Operation::Txn(self.txn(is_rich)),
        }
    }

    fn account_change(&mut self) -> Operation {
        let [name, role] = [(); 2].map(|()| self.pick(&NAMES).to_owned());
        let [key, mut range_end] = self.pick(&GRANTS).map(Bytes::from);
        if !self.is_old && self.below(10) == 0 {
            range_end = key.clone();
        }
        let password = String::new();
        let hashed_password = BASE64_STANDARD.encode(&key);
        // etcd 3.4 logs passwords in plain text, and hashing many of them is slow.
        let no_password = self.is_old || self.below(4) == 0;
        let options = Some(UserAddOptions { no_password });
        let perm_type = self.pick(&[0, 1, 1, 2, 2, 7]);
        match self.below(50) {
            0 => Operation::AuthDisable(()),
            1 => Operation::UserDelete(pb::AuthUserDeleteRequest { name }),
            2 => Operation::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            3..=5 => Operation::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            6..=7 if !self.is_old => {
                Operation::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    name,
                    password,
                    hashed_password,
                })
            }
            6..=12 => Operation::AuthEnable(()),
            13..=18 => Operation::UserAdd(pb::AuthUserAddRequest {
                name,
                password,
                options,
                hashed_password,
            }),
            19..=23 => Operation::RoleAdd(pb::AuthRoleAddRequest { name }),
            24..=31 => Operation::UserGrantRole(pb::AuthUserGrantRoleRequest {
                role: if name == "root" || role == "root" {
                    name.clone()
                } else {
                    role
                },
                user: name,
            }),
            32..=37 => Operation::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            }),
            _ => Operation::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name,
                perm: Some(Permission {
                    perm_type,
                    key,
                    range_end,
                }),
            }),
        }
    }

    fn txn(&mut self, is_rich: bool) -> pb::TxnRequest {
        let [success, failure] =
            [(); 2].map(|()| txn((0..self.below(3)).map(|_| self.op(is_rich))).success);
        let compare = (0..self.below(3)).map(|_| self.compare()).collect();
        pb::TxnRequest {
            compare,
            success,
            failure,
        }
    }

    fn op(&mut self, is_rich: bool) -> Op {
        let (key, range_end) = self.range();
        let revision = self.pick(&[0, -1, 2, 40, 99_999]);
        match self.below(6) {
            0 => Op::RequestRange(pb::RangeRequest {
                key,
                range_end,
                revision,
                ..Default::default()
            }),
            1 => Op::RequestDeleteRange(self.delete()),
            2 if is_rich => Op::RequestTxn(self.txn(true)),
            // etcd panics if a put refers to a key that the same transaction has deleted.
            3 if is_rich => Op::RequestPut(pb::PutRequest {
                ignore_value: false,
                ignore_lease: false,
                ..self.put()
            }),
            _ => Op::RequestPut(put(self.pick(&KEYS), "2")),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = self.range();
        let target = self.below(6) as i32;
        let target_union = Some(match self.pick(&[target, target, target, 0]) {
            0 => TargetUnion::Version(self.below(3)),
            1 => TargetUnion::CreateRevision(self.below(900)),
            2 => TargetUnion::ModRevision(self.below(900)),
            3 => TargetUnion::Value("2".into()),
            _ => TargetUnion::Lease(self.below(3)),
        });
        pb::Compare {
            result: self.below(5) as i32,
            target,
            key,
            range_end,
            target_union,
        }
    }

    fn put(&mut self) -> pb::PutRequest {
        let value = self.below(4).to_string().repeat(self.pick(&[0, 1, 1, 700]));
        let lease = self.pick(&[0, 0, 0, -1, 1, 2]);
        pb::PutRequest {
            lease,
            prev_kv: self.below(4) == 0,
            ignore_value: value.is_empty() && self.below(3) > 0,
            ignore_lease: lease == 0 && self.below(4) == 0,
            ..put(self.pick(&KEYS), &value)
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.range();
        let prev_kv = self.below(4) == 0;
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv,
        }
    }

    fn range(&mut self) -> (Bytes, Bytes) {
        let key = self.pick(&KEYS);
        let end = self.pick(&["", "", "\0", "c", "f"]);
        let is_valid = end == "\0" || end > key;
        (key.into(), if is_valid { end } else { "" }.into())
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// A linear congruential generator, whose sequence no dependency update can change.
    fn below(&mut self, bound: u64) -> i64 {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        ((self.seed >> 33) % bound) as i64
    }
}
