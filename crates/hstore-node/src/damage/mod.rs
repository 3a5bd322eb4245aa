//! The remedy for damage, whoever finds it (ADR 0021).
//!
//! A second copy of a small file, or a peer's records, repair damage without any risk and are tried
//! first. [`decide`] chooses the remedy for the damage that remains.

mod cause;
pub(crate) mod file;
mod history;

pub(crate) use cause::Cause;
pub(crate) use history::{History, REPLACEMENTS_PER_DAY};
pub use history::{REPLACEMENTS_PER_DAY_MAX, Replacement};

/// The directory for copies of damaged files.
pub(crate) const COPIES_DIR: &str = "damaged";

/// What is left of a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition {
    /// False if it may have lost a vote or an acknowledged entry, or contradicts a majority.
    pub(crate) is_trusted: bool,
    /// Whether the newest snapshot, its segments and the log after it are readable.
    pub(crate) are_files_intact: bool,
    /// Whether the engine and the segments that it lists are readable.
    pub(crate) is_store_intact: bool,
}

impl Condition {
    pub(crate) const UNUSABLE: Condition = Condition {
        is_trusted: false,
        are_files_intact: false,
        is_store_intact: false,
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    NotNeeded,
    /// A new snapshot of the store replaces the damaged snapshot and log entries.
    Supersede,
    /// The snapshot and the log replace the store.
    Rebuild,
    /// The node sets its files aside and rejoins under a new ID, once the others are a quorum.
    Replace,
    /// The node keeps every file, and needs an operator.
    Manual(NoReplacement),
}

/// The reason that a node does not replace itself, with the operator's remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoReplacement {
    #[error(
        "no other member is known; restore a backup, or save the intact data with \
         hstore-server recover"
    )]
    Alone,
    #[error("self-replacements is off; turn it on, or join again with an empty data directory")]
    Disabled,
    #[error(
        "this node has reached its limit of self-replacements, {0} a day; replace its disk, and \
         join again with an empty data directory"
    )]
    Exhausted(u32),
}

/// Returns the least disruptive remedy that is safe.
pub(crate) fn decide(condition: Condition, replacement: Result<(), NoReplacement>) -> Remedy {
    let Condition {
        is_trusted,
        are_files_intact,
        is_store_intact,
    } = condition;
    match (is_trusted, are_files_intact, is_store_intact) {
        (true, true, true) => Remedy::NotNeeded,
        (true, false, true) => Remedy::Supersede,
        (true, true, false) => Remedy::Rebuild,
        // No other member depends on its vote, or has more of its data.
        (false, _, true) if replacement == Err(NoReplacement::Alone) => Remedy::Supersede,
        (true, false, false) | (false, _, _) => {
            replacement.map_or_else(Remedy::Manual, |()| Remedy::Replace)
        }
    }
}

/// Returns whether a stopped member of a larger cluster would vote again if it were started.
pub fn would_keep_its_vote(is_trusted: bool, has_all_data: bool) -> bool {
    let condition = Condition {
        is_trusted,
        are_files_intact: has_all_data,
        is_store_intact: has_all_data,
    };
    decide(condition, Ok(())) != Remedy::Replace
}

/// The part of a replica that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Component {
    Identity,
    Wal,
    /// The newest snapshot, without which the store cannot be rebuilt.
    Snapshot,
    OldSnapshot,
    /// The engine.
    Store,
    Segment,
    Hash,
}

impl Component {
    pub(crate) const ALL: [Component; 7] = [
        Component::Identity,
        Component::Wal,
        Component::Snapshot,
        Component::OldSnapshot,
        Component::Store,
        Component::Segment,
        Component::Hash,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Component::Identity => "identity",
            Component::Wal => "wal",
            Component::Snapshot | Component::OldSnapshot => "snapshot",
            Component::Store | Component::Segment => "store",
            Component::Hash => "hash",
        }
    }
}

/// One finding of a scrub.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Damage {
    /// What is damaged: `identity`, `wal`, `snapshot`, `store` or `hash`.
    #[prost(string, tag = "1")]
    pub component: String,
    /// The file and offset, or the hashes that differ.
    #[prost(string, tag = "2")]
    pub description: String,
    /// Whether the damage has been repaired.
    #[prost(bool, tag = "3")]
    pub is_repaired: bool,
    /// How it was or is being repaired, or why it was not.
    #[prost(string, tag = "4")]
    pub action: String,
}

impl Damage {
    pub(crate) fn new(
        component: Component,
        description: &str,
        result: Result<&str, &str>,
    ) -> Damage {
        let (Ok(action) | Err(action)) = result;
        Damage {
            component: component.name().to_owned(),
            description: description.to_owned(),
            is_repaired: result.is_ok(),
            action: action.to_owned(),
        }
    }
}
