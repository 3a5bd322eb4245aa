//! The summary of a plan.

use serde_json::{Value, json};

use crate::difference::Action;

/// The number of keys of each action.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanReport {
    /// The number of new keys.
    pub created: u64,
    /// The number of overwritten keys.
    pub updated: u64,
    /// The number of deleted keys.
    pub deleted: u64,
    /// The number of keys that are left as they are.
    pub skipped: u64,
    /// The number of those skips that leave the plan incomplete.
    pub missed: u64,
    /// Whether one transaction holds all changes.
    pub is_atomic: bool,
    /// Whether the plan ends with its preview.
    pub is_dry_run: bool,
    /// The revision of the last write, or of the preview if there was none.
    pub revision: i64,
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

    /// Returns the number of written keys.
    pub fn changes(&self) -> u64 {
        self.created + self.updated + self.deleted
    }

    /// Lists the counts that are not zero, in the past tense if the plan `is_done`.
    pub fn counts(&self, is_done: bool) -> String {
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

    /// Returns the counts and the revision as one line.
    pub fn summary(&self) -> String {
        let mode = if self.is_dry_run { "dry run: " } else { "" };
        format!(
            "{mode}{}  rev {}",
            self.counts(!self.is_dry_run),
            self.revision
        )
    }

    /// Returns the report in machine-readable form.
    pub fn json(&self) -> Value {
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
