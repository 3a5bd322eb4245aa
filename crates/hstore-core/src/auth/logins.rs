//! The logins that their users have signed out of (ADR 0046).
//!
//! Starting and renewing a login write nothing. Instead, its token states how many of the user's
//! sign-outs it has been checked against, so that only the latest ones need to be kept.
//!
//! Invariant: a login that has ended is never accepted again, whatever the clocks show. A token that
//! has not been checked against a forgotten sign-out is refused too.

use std::sync::Arc;

use super::{Auth, AuthRefusal, User};

/// The number of sign-outs of one user that a login may miss between two renewals.
const SIGN_OUTS_KEPT: usize = 32;

/// Upper bound on the encoded size of a sign-out.
pub(super) const SIGN_OUT_BYTES: usize = 9;

/// A renewable login, as its token names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login {
    /// A random number that all its tokens share.
    pub id: u64,
    /// The number of the user's sign-outs that are known to be of other logins.
    pub checked: u64,
}

/// The sign-outs of one user.
#[derive(Clone, Debug, Default)]
pub(crate) struct SignOuts {
    /// The IDs of the latest ones, oldest first.
    pub(crate) latest: Vec<u64>,
    /// The number of earlier ones.
    pub(crate) forgotten: u64,
}

impl User {
    /// Returns the number of times that the user has signed out.
    pub fn sign_outs(&self) -> u64 {
        self.sign_outs.forgotten + self.sign_outs.latest.len() as u64
    }

    /// Returns whether the user has signed out of `login`, or may have.
    pub fn has_ended(&self, login: Login) -> bool {
        login.checked < self.sign_outs.forgotten || self.sign_outs.latest.contains(&login.id)
    }
}

impl Auth {
    /// Ends a login. This succeeds even if the state is full, by forgetting an earlier sign-out.
    pub(crate) fn end_login(&mut self, name: &str, id: u64) -> Result<(), AuthRefusal> {
        let is_full = self.check_capacity(SIGN_OUT_BYTES).is_err();
        let user = self.users.get_mut(name).ok_or(AuthRefusal::UserNotFound)?;
        if user.sign_outs.latest.contains(&id) {
            return Ok(());
        }
        let sign_outs = &mut Arc::make_mut(user).sign_outs;
        sign_outs.latest.push(id);
        if is_full || sign_outs.latest.len() > SIGN_OUTS_KEPT {
            sign_outs.latest.remove(0);
            sign_outs.forgotten += 1;
        }
        self.revision = self.revision.next();
        Ok(())
    }
}
