//! bcrypt, the only password hash that etcd can verify.

use bcrypt::{HashParts, Version};
use hstore_core::auth::PasswordHash;

/// etcd's default cost.
pub const COST: u32 = 10;

/// The highest cost that is verified, which takes about a second. Each step doubles the time, and
/// etcd allows up to 31.
pub const COST_MAX: u32 = 14;

/// bcrypt ignores the rest of a longer password.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes a password as etcd does. Returns `None` if it is longer than [`PASSWORD_BYTES_MAX`].
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Option<PasswordHash> {
    if password.len() > PASSWORD_BYTES_MAX {
        return None;
    }
    compute(password, cost, salt)
}

/// Hashes the first [`PASSWORD_BYTES_MAX`] bytes of a password.
pub(crate) fn hash_truncated(password: &str, salt: [u8; 16]) -> Option<PasswordHash> {
    compute(password, COST, salt)
}

fn compute(password: &str, cost: u32, salt: [u8; 16]) -> Option<PasswordHash> {
    let parts = bcrypt::hash_with_salt(password, cost, salt).ok()?;
    Some(PasswordHash::new(&parts.format_for_version(Version::TwoA)))
}

/// Returns whether `password` matches `hash`, or `None` if that is not a bcrypt hash with a cost of
/// at most [`COST_MAX`].
pub fn verify(password: &str, hash: &str) -> Option<bool> {
    cost(hash).filter(|cost| *cost <= COST_MAX)?;
    bcrypt::verify(password, hash).ok()
}

/// Returns `text` as a hash if [`verify`] can check a password against it.
pub fn parse(text: &str) -> Option<PasswordHash> {
    cost(text).filter(|cost| *cost <= COST_MAX)?;
    Some(PasswordHash::new(text))
}

/// Returns the cost of a bcrypt hash, or `None` for any other text.
pub(crate) fn cost(hash: &str) -> Option<u32> {
    let cost = hash.parse::<HashParts>().ok()?.get_cost();
    (4..=31).contains(&cost).then_some(cost)
}
