//! Slows down password guessing. An address may be a proxy, so it does not stand for one client.
//!
//! Invariants:
//! - Repeating a password that was refused is not a guess, and delays no login.
//! - Guesses delay their user at their address by up to `USER_DELAY_MAX`.
//! - They delay other names at that address by up to `ADDRESS_DELAY_MAX`, which limits guessing
//!   across names. A user whose last login from there succeeded is exempt.
//! - Waiting reserves nothing, so an attempt that gives up does not delay others.
//! - Unknown users are treated like all others, so that a delay does not reveal them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// The number of failures that cause no delay, to allow for typos.
const FREE_FAILURES: u32 = 3;

/// The first nonzero delay. It doubles with each further failure.
const INITIAL_DELAY: Duration = Duration::from_millis(100);

const USER_DELAY_MAX: Duration = Duration::from_secs(5);

/// Well below the 2 s in which etcdctl must connect and log in.
const ADDRESS_DELAY_MAX: Duration = Duration::from_millis(500);

/// Failures are forgotten after this long without a new one.
const FAILURE_TTL: Duration = Duration::from_mins(10);

/// The maximum number of entries. When full, the least recently updated one is evicted.
const ENTRIES_MAX: usize = 4096;

/// The number of refused passwords that an entry recognizes. The oldest is dropped.
const REFUSED_MAX: usize = 8;

/// An address, with the digest of a user name unless the entry covers all users.
type Key = (Option<IpAddr>, Option<u64>);

/// The recent login failures of a node.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<BTreeMap<Key, Entry>>);

/// Identifies a login attempt without retaining its name or password.
#[derive(Clone, Copy)]
pub(crate) struct Guess {
    user: Key,
    address: Key,
    password: u64,
}

/// What to do with a login attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Verify,
    /// The password is known to be wrong.
    Refuse,
    WaitUntil(Instant),
}

#[derive(Debug)]
struct Entry {
    failures: u32,
    updated_at: Instant,
    /// Whether the last verification succeeded.
    is_trusted: bool,
    refused: Vec<u64>,
}

impl Throttle {
    pub(crate) fn check(&self, guess: Guess) -> Verdict {
        let entries = self.lock();
        let user = entries.get(&guess.user);
        let address = entries.get(&guess.address);
        if user.is_some_and(|user| user.refused.contains(&guess.password)) {
            return Verdict::Refuse;
        }
        let address = address.filter(|_| !user.is_some_and(|user| user.is_trusted));
        let own = user.and_then(|user| user.delayed_until(USER_DELAY_MAX));
        let shared = address.and_then(|address| address.delayed_until(ADDRESS_DELAY_MAX));
        own.max(shared).map_or(Verdict::Verify, Verdict::WaitUntil)
    }

    /// Returns whether a verification may start. It counts as a failure of the user until it
    /// succeeds, so that concurrent and canceled guesses count too.
    pub(crate) fn admit(&self, guess: Guess) -> bool {
        let is_admitted = self.check(guess) == Verdict::Verify;
        if is_admitted {
            self.update(guess.user, Entry::add_failure);
        }
        is_admitted
    }

    /// Records the result of an admitted attempt. A success leaves the failures of the address, so
    /// that a login to another account cannot reset them.
    pub(crate) fn record(&self, guess: Guess, is_valid: bool) {
        if is_valid {
            return self.update(guess.user, |user| {
                user.failures = 0;
                user.is_trusted = true;
            });
        }
        self.update(guess.address, Entry::add_failure);
        self.update(guess.user, |user| {
            user.is_trusted = false;
            user.refused.truncate(REFUSED_MAX - 1);
            user.refused.insert(0, guess.password);
        });
    }

    fn update(&self, key: Key, change: impl FnOnce(&mut Entry)) {
        let mut entries = self.lock();
        let now = Instant::now();
        if entries.len() >= ENTRIES_MAX
            && !entries.contains_key(&key)
            && let Some((&oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.updated_at)
        {
            entries.remove(&oldest);
        }
        let entry = entries.entry(key).or_insert(Entry {
            failures: 0,
            updated_at: now,
            is_trusted: false,
            refused: Vec::new(),
        });
        if now >= entry.updated_at + FAILURE_TTL {
            entry.failures = 0;
        }
        entry.updated_at = now;
        change(entry);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Guess {
    /// `stored` is the user's password hash. Once it changes, a refused password is verified again.
    pub(crate) fn new(address: Option<IpAddr>, name: &str, stored: &str, password: &str) -> Guess {
        let digest = |salt: &str, text: &str| {
            let hasher = Sha256::new_with_prefix(Sha256::digest(salt));
            let bytes = hasher.chain_update(text).finalize();
            u64::from_le_bytes(std::array::from_fn(|index| bytes[index]))
        };
        Guess {
            user: (address, Some(digest("", name))),
            address: (address, None),
            password: digest(stored, password),
        }
    }
}

impl Entry {
    fn add_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    fn delayed_until(&self, delay_max: Duration) -> Option<Instant> {
        let exponent = self.failures.checked_sub(FREE_FAILURES + 1)?.min(16);
        let end = self.updated_at + delay_max.min(INITIAL_DELAY * (1 << exponent));
        (end > Instant::now()).then_some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(host: u8, name: &str, password: &str) -> Guess {
        Guess::new(Some([192, 0, 2, host].into()), name, "hash", password)
    }

    /// Logs in from host 1, and returns the delay in milliseconds.
    async fn delay(throttle: &Throttle, name: &str, password: &str) -> u128 {
        let guess = guess(1, name, password);
        let start = Instant::now();
        if let Verdict::WaitUntil(end) = throttle.check(guess) {
            tokio::time::advance(end - start).await;
        }
        if throttle.admit(guess) {
            throttle.record(guess, password == "right");
        }
        start.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_slow_their_user_at_their_address_until_they_expire() {
        let throttle = Throttle::default();
        let delays = [0, 0, 0, 0, 100, 200, 400, 800, 1600, 3200, 5000, 5000];
        for _ in 0..2 {
            for (n, expected) in delays.into_iter().enumerate() {
                assert_eq!(delay(&throttle, "u", &n.to_string()).await, expected);
            }
            assert_eq!(throttle.check(guess(2, "u", "right")), Verdict::Verify);
            assert!(delay(&throttle, "other", "right").await <= 500);
            tokio::time::advance(FAILURE_TTL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_across_names_are_slowed_despite_valid_logins_between_them() {
        let throttle = Throttle::default();
        for (n, expected) in [0, 0, 0, 0, 100, 200, 400, 500, 500]
            .into_iter()
            .enumerate()
        {
            assert_eq!(delay(&throttle, "own", "right").await, 0);
            assert_eq!(delay(&throttle, &n.to_string(), "wrong").await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_passwords_delay_nobody_and_are_verified_again_after_a_change() {
        let throttle = Throttle::default();
        for password in ["old", "older"].repeat(20).into_iter().chain(["right"]) {
            assert_eq!(delay(&throttle, "u", password).await, 0);
        }
        assert_eq!(delay(&throttle, "other", "right").await, 0);
        let old = guess(1, "u", "old");
        assert_eq!(throttle.check(old), Verdict::Refuse);
        assert!(throttle.admit(Guess::new(old.address.0, "u", "new hash", "old")));
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_guesses_count_and_entries_are_bounded() {
        let throttle = Throttle::default();
        let admitted = (0..20).filter(|_| throttle.admit(guess(1, "u", "wrong")));
        assert_eq!(admitted.count(), 4);
        for n in 0..ENTRIES_MAX {
            throttle.record(guess(1, &n.to_string(), "wrong"), false);
        }
        assert_eq!(throttle.lock().len(), ENTRIES_MAX);
    }
}
