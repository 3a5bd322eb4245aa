//! Tracks the auth states that are possible at each point in time.
//!
//! A candidate state consists of the users and roles, plus the changes with an unknown outcome that
//! may still be applied to them. Changes are sequential, so each request and each response starts a
//! new epoch.
//!
//! A change with an unknown outcome stays pending while it may still be in transit to the log. Once
//! a change invoked after that period commits, the older one either precedes it in the log or never
//! commits, because an entry of an older term never follows one of a newer term.
//!
//! Invariants:
//!
//! - The actual state at any time is among the candidates of that epoch.
//! - An epoch has at most `STATES_MAX` candidates. Beyond that, the state is unknown from then on.

use std::collections::BTreeMap;
use std::sync::Arc;

use hstore_core::auth::AuthCommand;
use hstore_core::error::ErrorCode;

use super::{AuthResult, Change, Users};
use crate::history::Moment;
use crate::violation::{Kind, Violations};

/// Bounds the candidate set, which can double with each unknown outcome.
const STATES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    /// Shared between epochs until modified.
    pub(super) users: Arc<Users>,
    /// The index of the change that set each user's password; `enabled_by` is that of the change
    /// that enabled authentication. The auth revision cannot be used instead, because it depends on
    /// pending changes.
    password_set_by: BTreeMap<Arc<str>, usize>,
    enabled_by: Option<usize>,
    /// Indexes of the changes that may still be applied.
    pending: Vec<usize>,
}

impl Candidate {
    /// Returns the version of a user's credentials. A token stays valid while the version is
    /// unchanged.
    pub(super) fn credential_version(&self, user: &str) -> Option<(usize, Option<usize>)> {
        Some((*self.password_set_by.get(user)?, self.enabled_by))
    }

    fn apply(&mut self, index: usize, command: &AuthCommand) -> AuthResult {
        let users = Arc::make_mut(&mut self.users);
        let was_enabled = users.status().0;
        users.change(command)?;
        // `password_set_by` already tracks token validity. Without normalizing, an unknown outcome
        // would leave two candidates forever, even if later changes made them equivalent.
        users.normalize();
        match command {
            AuthCommand::UserAdd { name, .. } | AuthCommand::UserPassword { name, .. } => {
                self.password_set_by.insert(Arc::clone(name), index);
            }
            AuthCommand::UserDelete { name } => {
                self.password_set_by.remove(name);
            }
            AuthCommand::Enable { .. } if !was_enabled => self.enabled_by = Some(index),
            _ => {}
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Epoch {
    start: Moment,
    /// `None` if there are too many candidates.
    states: Option<Vec<Candidate>>,
}

/// All epochs in order. The first starts at time zero.
#[derive(Debug)]
pub(super) struct Epochs(Vec<Epoch>);

impl Epochs {
    /// Builds the epochs from sequential changes, and reports results that no candidate state
    /// allows.
    pub(super) fn new(
        changes: &[Change],
        max_delay: Option<u64>,
        violations: &mut Violations,
    ) -> Epochs {
        let mut states = Some(vec![Candidate {
            users: Arc::default(),
            password_set_by: BTreeMap::new(),
            enabled_by: None,
            pending: Vec::new(),
        }]);
        let mut epochs = vec![Epoch {
            start: Moment(0),
            states: states.clone(),
        }];
        for (index, change) in changes.iter().enumerate() {
            let Some(mut before) = states else { break };
            if change.learned.is_some_and(is_committed) {
                expire_pending(&mut before, changes, change.invoked, max_delay);
            }
            let after = match &change.learned {
                None => {
                    let mut pending = before.clone();
                    for state in &mut pending {
                        state.pending.push(index);
                    }
                    closure(pending, changes)
                }
                Some(Ok(())) => {
                    let applied = before.iter().filter_map(|state| {
                        let mut state = state.clone();
                        state.apply(index, &change.command).is_ok().then_some(state)
                    });
                    closure(applied.collect(), changes)
                }
                // The error is unrelated to the auth state.
                Some(Err(code)) if !depends_on_state(*code) => Some(before.clone()),
                Some(Err(code)) => {
                    let rejecting = before.iter().filter(|state| {
                        Users::clone(&state.users).change(&change.command) == Err(*code)
                    });
                    // A pending change that would have prevented the error may still be applied.
                    closure(rejecting.cloned().collect(), changes)
                }
            };
            let after = after.map(|after| {
                if after.is_empty() {
                    report_wrong_change(change, violations);
                    return before.clone();
                }
                after
            });
            let during = after.clone().map(|after| merge(before, after));
            epochs.push(Epoch {
                start: change.invoked,
                states: during.filter(|states| states.len() <= STATES_MAX),
            });
            epochs.push(Epoch {
                start: change.returned,
                states: after.clone(),
            });
            states = after;
        }
        Epochs(epochs)
    }

    /// Returns every state possible during `from..=to`, or `None` if they are unknown.
    pub(super) fn between(
        &self,
        from: Moment,
        to: Moment,
    ) -> Option<impl Iterator<Item = &Candidate>> {
        let first = self.0.partition_point(|epoch| epoch.start < from);
        // The epoch that contains `from` started before it.
        let first = first.saturating_sub(1);
        let end = self.0.partition_point(|epoch| epoch.start <= to);
        let epochs = &self.0[first..end.max(first + 1)];
        if epochs.iter().any(|epoch| epoch.states.is_none()) {
            return None;
        }
        let states = epochs.iter().filter_map(|epoch| epoch.states.as_ref());
        Some(states.flatten())
    }
}

/// Returns whether the result proves that the change was committed to the log.
fn is_committed(result: AuthResult) -> bool {
    result.map_or_else(depends_on_state, |()| true)
}

/// Drops the pending changes that could no longer be in transit when a committed change was
/// `invoked`. They either precede it in the log or never commit.
fn expire_pending(
    states: &mut Vec<Candidate>,
    changes: &[Change],
    invoked: Moment,
    max_delay: Option<u64>,
) {
    let Some(max_delay) = max_delay else { return };
    let in_transit =
        |index: &usize| changes[*index].returned.0.saturating_add(max_delay) > invoked.0;
    for state in states.iter_mut() {
        state.pending.retain(in_transit);
    }
    *states = merge(Vec::new(), std::mem::take(states));
}

fn report_wrong_change(change: &Change, violations: &mut Violations) {
    let Change {
        invoked,
        returned,
        command,
        learned: outcome,
    } = change;
    violations.push(Kind::WrongChange, &[], None, || {
        format!(
            "{command:?} returned {outcome:?} between {invoked} and {returned}, which no \
             possible state allows"
        )
    });
}

/// Adds every state reachable by applying pending changes. Returns `None` if there are too many.
fn closure(states: Vec<Candidate>, changes: &[Change]) -> Option<Vec<Candidate>> {
    let mut all = merge(Vec::new(), states);
    let mut next = 0;
    while next < all.len() {
        let state = all[next].clone();
        for (position, index) in state.pending.iter().enumerate() {
            let mut successor = state.clone();
            successor.pending.remove(position);
            // A rejected change is consumed too, leaving the users unchanged.
            let _result = successor.apply(*index, &changes[*index].command);
            if !all.contains(&successor) {
                all.push(successor);
            }
        }
        if all.len() > STATES_MAX {
            return None;
        }
        next += 1;
    }
    Some(all)
}

fn merge(mut all: Vec<Candidate>, more: Vec<Candidate>) -> Vec<Candidate> {
    for state in more {
        if !all.contains(&state) {
            all.push(state);
        }
    }
    all
}

/// Returns whether the error depends on the users and roles, and so constrains the possible states.
fn depends_on_state(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::InvalidAuthManagement
            | ErrorCode::PermissionNotGranted
            | ErrorCode::RoleExists
            | ErrorCode::RoleNotFound
            | ErrorCode::RoleNotGranted
            | ErrorCode::RootRoleMissing
            | ErrorCode::RootUserMissing
            | ErrorCode::UserExists
            | ErrorCode::UserNotFound
    )
}
