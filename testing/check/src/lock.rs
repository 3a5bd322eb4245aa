//! Checks lock grants against the history of the keys in the lock's wait queue.
//!
//! The oldest key in the queue holds the lock, and its create revision is the fencing token.
//! Holders are ordered by revision, so clock skew cannot affect the result. The rules, by violation
//! kind:
//!
//! 1. `lock_unheld`: the holder's key existed when the lock was granted.
//! 2. `lock_shared`: no older key was in the queue at that point, so holders never overlap.
//! 3. `fence_broken`: a fenced write happened while its token's key existed.
//! 4. `token_went_back`: the tokens of successive writes never decrease.
//!
//! The check requires the complete history of every key that may have been queued. Grants that the
//! log does not cover are counted as unchecked.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::id::Revision;

use crate::display::quoted;
pub use crate::history::Grant;
use crate::history::{self, History, LogEntry};
use crate::violation::{Kind, Violations};

/// The half-open revision range from a key's creation to its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifespan {
    /// The create revision, which is also the holder's fencing token.
    pub from: Revision,
    /// The first revision at which the key no longer exists.
    pub until: Revision,
}

impl Lifespan {
    fn contains(self, at: Revision) -> bool {
        self.from <= at && at < self.until
    }
}

/// A write guarded by a fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FencedWrite {
    /// The revision of the write.
    pub at: Revision,
    /// The fencing token.
    pub token: Revision,
}

/// The recorded history of one lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// The lifespans of each key that may have been queued, oldest first.
    pub lives: BTreeMap<Bytes, Vec<Lifespan>>,
    /// The grants reported to clients.
    pub grants: Vec<Grant>,
    /// Writes to the protected key, oldest first.
    pub fenced: Vec<FencedWrite>,
}

impl Lock {
    /// Records the history of a queued key, oldest first: each revision that changed the key, and
    /// whether it existed afterwards.
    pub fn record_key(&mut self, key: Bytes, history: impl IntoIterator<Item = (Revision, bool)>) {
        let mut spans: Vec<Lifespan> = Vec::new();
        for (at, exists) in history {
            let open = spans.last_mut().filter(|span| span.until == NEVER_DELETED);
            match (open, exists) {
                (Some(span), false) => span.until = at,
                (None, true) => spans.push(Lifespan {
                    from: at,
                    until: NEVER_DELETED,
                }),
                (Some(_), true) | (None, false) => {}
            }
        }
        self.lives.insert(key, spans);
    }

    /// Records a write to the protected key. The value starts with the fencing token in decimal.
    pub fn record_write(&mut self, at: Revision, value: &[u8]) {
        let digits = value.iter().take_while(|byte| byte.is_ascii_digit());
        let text: String = digits.map(|byte| char::from(*byte)).collect();
        // A value without a token gets token 0, which matches no holder.
        let token = Revision(text.parse().unwrap_or(0));
        self.fenced.push(FencedWrite { at, token });
    }

    /// Builds the lock's history from a complete log.
    fn from_log(recorded: &history::Lock, log: &[LogEntry], grants: Vec<Grant>) -> Lock {
        let mut lock = Lock {
            grants,
            ..Lock::default()
        };
        let mut queue: BTreeMap<&Bytes, Vec<(Revision, bool)>> = BTreeMap::new();
        for entry in log {
            for record in &entry.records {
                if recorded.line.contains(&record.key) {
                    let history = queue.entry(&record.key).or_default();
                    history.push((entry.revision, record.value.is_some()));
                }
                if recorded.protects.as_ref() == Some(&record.key)
                    && let Some(value) = &record.value
                {
                    lock.record_write(entry.revision, value);
                }
            }
        }
        for (key, history) in queue {
            lock.record_key(key.clone(), history);
        }
        lock
    }
}

/// The results of the lock checker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The violations found.
    pub violations: Violations,
    /// Total locks.
    pub locks: u64,
    /// Total lock grants.
    pub grants: u64,
    /// Writes to protected keys.
    pub writes: u64,
    /// Grants not covered by the log.
    pub unchecked: u64,
}

/// Checks all locks in a history. Grants count as unchecked unless the log starts at the first
/// write.
pub fn check_all(history: &History) -> Findings {
    let mut findings = Findings::default();
    let log_is_complete =
        history.log.first().map(|entry| entry.revision) == Some(Revision::EMPTY.next());
    let end = history.log.last().filter(|_| log_is_complete);
    let end = end.map_or(Revision(0), |entry| entry.revision);
    for recorded in &history.locks {
        findings.locks += 1;
        findings.grants += recorded.grants.len() as u64;
        let covered = recorded.grants.iter().filter(|grant| grant.at <= end);
        let covered: Vec<Grant> = covered.cloned().collect();
        findings.unchecked += (recorded.grants.len() - covered.len()) as u64;
        if log_is_complete {
            let lock = Lock::from_log(recorded, &history.log, covered);
            findings.writes += lock.fenced.len() as u64;
            findings.violations.join(check(&lock));
        }
    }
    findings
}

const NEVER_DELETED: Revision = Revision(i64::MAX);

/// Checks the grants and fenced writes of one lock.
pub fn check(lock: &Lock) -> Violations {
    let mut violations = Violations::default();
    for grant in &lock.grants {
        check_grant(grant, lock, &mut violations);
    }
    let mut newest = Revision(0);
    for FencedWrite { at, token } in &lock.fenced {
        let mut spans = lock.lives.values().flatten();
        if !spans.any(|span| span.from == *token && span.contains(*at)) {
            violations.push(Kind::FenceBroken, &[], Some(*at), || {
                format!("revision {at} was written with token {token}, whose key did not exist")
            });
        }
        if *token < newest {
            violations.push(Kind::TokenWentBack, &[], Some(*at), || {
                format!("revision {at} was written with token {token} after token {newest}")
            });
        }
        newest = newest.max(*token);
    }
    violations
}

fn check_grant(grant: &Grant, lock: &Lock, violations: &mut Violations) {
    let Grant { key, token, at } = grant;
    let own = lock.lives.get(key).into_iter().flatten();
    if !own
        .copied()
        .any(|span| span.from == *token && span.contains(*at))
    {
        violations.push(Kind::LockUnheld, &[], Some(*at), || {
            let key = quoted(key);
            format!("{key} (token {token}) was granted the lock at revision {at} but did not exist")
        });
        return;
    }
    for (other, spans) in &lock.lives {
        let mut older = spans
            .iter()
            .filter(|span| span.from < *token && span.contains(*at));
        if let Some(Lifespan { from, until }) = older.next().filter(|_| other != key) {
            violations.push(Kind::LockShared, &[], Some(*at), || {
                let key = quoted(key);
                let other = quoted(other);
                format!(
                    "{key} (token {token}) was granted the lock at revision {at}, but {other} \
                     (token {from}) held it until revision {until}"
                )
            });
            return;
        }
    }
}
