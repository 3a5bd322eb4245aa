//! The differences between two states, and the summary of a plan that removes them.

use std::time::Duration;

use bytes::Bytes;
use hstore_client::KeyValue;
use serde_json::{Value, json};

/// One key in two states. It exists in at least one.
pub(crate) struct Difference {
    pub(crate) key: Bytes,
    pub(crate) old: Option<KeyValue>,
    pub(crate) new: Option<KeyValue>,
    /// The other key of a move. Both are written in one transaction, or both are skipped.
    pub(crate) partner: Option<Box<Difference>>,
    pub(crate) skip: Option<Skip>,
    /// The TTL with which the key is created.
    pub(crate) ttl: Option<Duration>,
}

/// The reason that a plan leaves a key as it is. The dashboard's undo has the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    Lock,
    LeaseEnded,
    LeaseDenied,
    Leased,
    Permanent,
    WrittenAgain,
    Paired,
    /// Only for `import --if-absent`, which the dashboard lacks.
    Exists,
}

impl Skip {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Skip::Lock => "part of a lock or election",
            Skip::LeaseEnded => "the lease has ended",
            Skip::LeaseDenied => "no permission to use the lease",
            Skip::Leased => "it ends with its lease",
            Skip::Permanent => "it is permanent, and would expire",
            Skip::WrittenAgain => "written again since",
            Skip::Paired => "the other key of its move is skipped",
            Skip::Exists => "it already exists",
        }
    }
}

impl Difference {
    pub(crate) fn new(key: Bytes, old: Option<KeyValue>, new: Option<KeyValue>) -> Difference {
        Difference {
            key,
            old,
            new,
            partner: None,
            skip: None,
            ttl: None,
        }
    }

    /// Returns whether the key's existence, value or lease differs.
    pub(crate) fn differs(&self) -> bool {
        !has_same_contents(self.old.as_ref(), self.new.as_ref())
    }

    /// Returns this difference and its partner.
    pub(crate) fn with_partner(&self) -> impl Iterator<Item = &Difference> + Clone {
        [self].into_iter().chain(self.partner.as_deref())
    }

    /// Returns whether a skip leaves the plan incomplete. Not deleting a live key does not.
    pub(crate) fn is_missed(&self) -> bool {
        match self.skip {
            None | Some(Skip::Exists) => false,
            Some(Skip::Lock | Skip::Leased) => self.new.is_some(),
            Some(_) => true,
        }
    }

    /// Returns how the value has changed.
    pub(crate) fn change(&self) -> Action {
        match (&self.old, &self.new) {
            (None, _) => Action::Create,
            (_, None) => Action::Delete,
            _ => Action::Update,
        }
    }

    /// Returns what a plan does with the key.
    pub(crate) fn action(&self) -> Action {
        if self.skip.is_some() {
            Action::Skip
        } else {
            self.change()
        }
    }
}

/// Compares the existence, the value and the lease.
pub(crate) fn has_same_contents(a: Option<&KeyValue>, b: Option<&KeyValue>) -> bool {
    a.map(|it| (&it.value, it.lease)) == b.map(|it| (&it.value, it.lease))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Update,
    Delete,
    Skip,
}

impl Action {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::Skip => "skip",
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PlanReport {
    pub(crate) created: u64,
    pub(crate) updated: u64,
    pub(crate) deleted: u64,
    pub(crate) skipped: u64,
    pub(crate) is_atomic: bool,
    pub(crate) is_dry_run: bool,
    /// The revision of the last write, or of the preview if there was none.
    pub(crate) revision: i64,
}

impl PlanReport {
    pub(crate) fn count(&mut self, action: Action) {
        match action {
            Action::Create => self.created += 1,
            Action::Update => self.updated += 1,
            Action::Delete => self.deleted += 1,
            Action::Skip => self.skipped += 1,
        }
    }

    pub(crate) fn changes(&self) -> u64 {
        self.created + self.updated + self.deleted
    }

    pub(crate) fn counts(&self, is_done: bool) -> String {
        let rows = [
            (self.created, "to create", "created"),
            (self.updated, "to update", "updated"),
            (self.deleted, "to delete", "deleted"),
            (self.skipped, "to skip", "skipped"),
        ];
        let parts = rows.into_iter().filter(|row| row.0 > 0);
        let parts: Vec<_> = parts
            .map(|(count, planned, done)| {
                format!("{count} {}", if is_done { done } else { planned })
            })
            .collect();
        if parts.is_empty() {
            "no changes".to_owned()
        } else {
            parts.join(", ")
        }
    }

    pub(crate) fn summary(&self) -> String {
        let mode = if self.is_dry_run { "dry run: " } else { "" };
        format!(
            "{mode}{}  rev {}",
            self.counts(!self.is_dry_run),
            self.revision
        )
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "created": self.created,
            "updated": self.updated,
            "deleted": self.deleted,
            "skipped": self.skipped,
            "atomic": self.is_atomic,
            "dry_run": self.is_dry_run,
            "revision": self.revision,
        })
    }
}
