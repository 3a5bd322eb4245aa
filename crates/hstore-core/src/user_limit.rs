//! The value of a per-user limit: a default and exceptions, such as `100,alice=500,bob=off`.
//!
//! Invariant: the meaning of a valid value never changes, because the state machine enforces
//! [`USER_LEASES`].

use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// The name of the option that limits the leases of each user.
pub const USER_LEASES: &str = "user-leases";

/// A limit for each user.
#[derive(Clone, Debug)]
pub struct UserLimit<'a> {
    /// The default has no name.
    by_user: BTreeMap<Option<&'a str>, Option<NonZeroU32>>,
}

impl<'a> UserLimit<'a> {
    /// Returns `None` if `text` is malformed, or has two values for the same user.
    pub fn parse(text: &'a str) -> Option<UserLimit<'a>> {
        let mut by_user = BTreeMap::new();
        for item in text.split(',') {
            let (user, value) = match item.rsplit_once('=') {
                Some((user, value)) => (Some(user.trim()), value),
                None => (None, item),
            };
            let limit = match value.trim() {
                "off" => None,
                number => Some(number.parse().ok()?),
            };
            if user == Some("") || by_user.insert(user, limit).is_some() {
                return None;
            }
        }
        Some(UserLimit { by_user })
    }

    /// Returns the limit of `user`, which is at least 1, or `None` if there is none.
    pub fn of(&self, user: &str) -> Option<u32> {
        let limit = self.by_user.get(&Some(user)).or(self.by_user.get(&None));
        limit?.map(NonZeroU32::get)
    }
}
