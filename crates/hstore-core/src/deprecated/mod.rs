//! Deprecated aliases for names that were exported by an earlier release, and the exhaustive
//! command and outcome types, which are conversions of the current ones (ADR 0023).
//!
//! A module `in_x` is re-exported by the module `x`.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use bytes::BytesMut;

use crate::codec::Batch;
use crate::id::{LeaseTime, NodeId, Revision};
use crate::key::KeyRange;
use crate::machine::Machine;
use crate::membership::Member;
use crate::outcome::LeaseState;
use crate::range::Range;
use crate::settings::{Setting, SettingChange, SettingKey, SettingScope, Settings};

/// Converts between a released enum and its successor, which has all of its variants. The
/// conversion back returns any other variant as the error.
macro_rules! shared_variants {
    ($released:ident, $current:ty: $($variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)*) => {
        impl From<$released> for $current {
            fn from(released: $released) -> Self {
                match released {
                    $($released::$variant $(($inner))? $({ $($field),* })? => {
                        Self::$variant $(($inner))? $({ $($field),* })?
                    })*
                }
            }
        }

        impl TryFrom<$current> for $released {
            type Error = $current;

            fn try_from(current: $current) -> Result<Self, $current> {
                type Current = $current;
                match current {
                    $(Current::$variant $(($inner))? $({ $($field),* })? => {
                        Ok(Self::$variant $(($inner))? $({ $($field),* })?)
                    })*
                    other => Err(other),
                }
            }
        }
    };
}

pub(crate) mod in_codec;
pub(crate) mod in_command;
pub(crate) mod in_machine;
pub(crate) mod in_outcome;

#[deprecated(note = "renamed to `validate`")]
pub mod check {

    pub use crate::validate::*;
}

#[deprecated(note = "renamed to `concurrency`")]
pub mod claim {

    use crate::key::KeyRange;

    pub use crate::concurrency::*;

    #[deprecated(note = "renamed to `queue_range`")]
    pub fn line(name: &[u8]) -> KeyRange {
        crate::concurrency::queue_range(name)
    }
}

#[deprecated(note = "renamed to `injected_bugs`")]
pub mod planted {

    pub use crate::injected_bugs::*;

    #[deprecated(note = "renamed to `is_enabled`")]
    pub use crate::injected_bugs::is_enabled as is;
}

pub(crate) mod in_auth {

    #[deprecated(note = "renamed to `Principal`")]
    pub use crate::auth::Principal as Author;
}

pub(crate) mod in_settings {

    #[deprecated(note = "renamed to `SettingScope`")]
    pub use crate::settings::SettingScope as Reach;
}

pub(crate) mod in_validate {
    use crate::command::Command;
    use crate::limits::Limits;
    use crate::validate::{self, Violation};

    #[deprecated(note = "use the function for the request that the command carries")]
    pub fn command(command: &Command, limits: &Limits) -> Result<(), Violation> {
        match command {
            Command::Alarm(_)
            | Command::ExpireLeases
            | Command::ReleaseNode { .. }
            | Command::RenewLease { .. }
            | Command::RevokeLease { .. } => Ok(()),
            Command::AllocateNode { peer_address, .. } => validate::address(peer_address),
            Command::Auth(request) => validate::auth(request, limits),
            Command::ChangeSettings(request) => Ok(request.check()?),
            Command::ReserveNode(request) => validate::reserve_node(request),
            Command::Compact(request) => validate::compact(request, limits),
            Command::Delete(request) => validate::delete(request, limits),
            Command::GrantLease(request) => validate::grant_lease(*request),
            Command::Put(request) => validate::put(request, limits),
            Command::Txn(request) => validate::txn(request, limits),
        }
    }
}

impl<B: AsRef<[u8]>> Batch<B> {
    #[deprecated(note = "renamed to `encode_into`")]
    pub fn encode_behind(&self, buffer: &mut BytesMut) {
        self.encode_into(buffer);
    }
}

impl Machine {
    #[deprecated(note = "renamed to `into_new_cluster`")]
    #[must_use]
    pub fn refounded(self, bump: u64, compacted: bool) -> Option<Machine> {
        self.into_new_cluster(bump, compacted)
    }

    #[deprecated(note = "renamed to `from_import`")]
    pub fn seeded(
        revision: Revision,
        now: LeaseTime,
        leases: impl IntoIterator<Item = (i64, LeaseState)>,
    ) -> Option<Machine> {
        Self::from_import(revision, now, leases)
    }

    #[deprecated(note = "renamed to `notices_version`")]
    pub fn noticed(&self) -> u64 {
        self.notices_version()
    }
}

impl Member {
    #[deprecated(note = "renamed to `startup_name`")]
    pub fn own_name(&self) -> &str {
        self.startup_name()
    }

    #[deprecated(note = "renamed to `with_name_override`")]
    #[must_use]
    pub fn called(self, name: Option<&str>) -> Member {
        self.with_name_override(name)
    }
}

impl Range {
    #[deprecated(note = "renamed to `new`")]
    pub fn of(keys: KeyRange) -> Range {
        Self::new(keys)
    }
}

impl Settings {
    #[deprecated(note = "renamed to `effective`")]
    pub fn of_node(&self, node: NodeId, key: SettingKey) -> Option<&Setting> {
        self.effective(node, key)
    }

    #[deprecated(note = "renamed to `changes_to_clear`")]
    pub fn forget(&self, node: NodeId) -> Vec<SettingChange> {
        self.changes_to_clear(node)
    }
}

impl SettingKey {
    #[deprecated(note = "renamed to `scope`")]
    pub fn reach(self) -> SettingScope {
        self.scope()
    }
}
