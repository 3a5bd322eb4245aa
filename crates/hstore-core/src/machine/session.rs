//! Client sessions, which deduplicate retried requests (Raft thesis, section 6.3).
//!
//! Invariants:
//! - Every node classifies a request the same way: new, duplicate or rejected.
//! - A request whose state was evicted is rejected, never treated as new.
//! - `lru` contains each session once, keyed by the log index of its last use.
//! - A user's requests neither read nor change the session of another user.
//! - A request runs at most once even if its retry gains or loses the owner, which happens when
//!   authentication is enabled or disabled, or the cluster version rises.
//! - `bytes` is the total cost of the cached outcomes and does not exceed `CACHE_BYTES_MAX`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::command::RequestId;
use crate::id::LogIndex;
use crate::injected_bugs::Bug;
use crate::outcome::{Outcome, Refusal};

/// Maximum number of sessions. Beyond it the least recently used one is evicted.
pub(super) const SESSIONS_MAX: usize = 4096;
/// Maximum number of cached outcomes per client. Further requests fail with `SessionFull` until the
/// client acknowledges responses.
pub(super) const OUTCOMES_MAX: usize = 1024;
/// Maximum total cost of cached outcomes. Beyond it the least recently used sessions are evicted.
pub(super) const CACHE_BYTES_MAX: usize = 7 * 1024 * 1024;
/// Larger outcomes are not cached, and a retry fails with `OutcomeForgotten`. This is a small
/// fraction of `CACHE_BYTES_MAX` so that large outcomes do not evict other sessions.
pub(super) const OUTCOME_BYTES_MAX: usize = 256 * 1024;
/// Overhead charged per cached outcome, in bytes.
const OUTCOME_COST: usize = 64;

/// Identifies a session. The client chooses its ID, so the ID alone proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    pub(super) client: u64,
    /// The user. `None` for nodes and anonymous clients, and before cluster version 3.
    pub(super) owner: Option<Arc<str>>,
}

/// The result of deduplicating a request.
pub(super) enum Admission {
    /// A first attempt. Execute it, then call `cache_outcome`.
    New,
    /// The request must not run, or may already have run.
    Rejected(Refusal),
    /// The request already ran with this outcome.
    Duplicate(Outcome),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    pub(super) by_key: BTreeMap<SessionKey, Session>,
    lru: BTreeSet<(LogIndex, SessionKey)>,
    /// The highest `last_used` of any evicted session.
    pub(super) evicted_up_to: Option<LogIndex>,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    pub(super) last_used: LogIndex,
    /// The client has acknowledged all lower sequence numbers, so their duplicates are rejected.
    pub(super) acknowledged_below: u64,
    /// Encoded outcomes by sequence number. Empty bytes mark an outcome too large to cache.
    pub(super) outcomes: BTreeMap<u64, Bytes>,
}

impl Session {
    fn cost(&self) -> usize {
        self.outcomes.values().map(cost).sum()
    }

    fn may_have_executed(&self, sequence: u64) -> bool {
        sequence < self.acknowledged_below || self.outcomes.contains_key(&sequence)
    }

    /// Replaces the outcomes with empty placeholders, which still mark the requests as executed.
    /// Returns the bytes freed.
    fn clear_outcomes(&mut self) -> usize {
        let outcomes = self.outcomes.values_mut();
        // `Bytes::clear` would keep the allocation.
        outcomes.map(|outcome| std::mem::take(outcome).len()).sum()
    }
}

/// Returns whether an encoded outcome contains a stored value.
pub(super) fn has_value(outcome: &[u8]) -> bool {
    let outcome = Outcome::decode_without_proposal(Bytes::copy_from_slice(outcome));
    outcome.is_ok_and(|outcome| outcome.result.is_ok_and(|reply| reply.has_value()))
}

fn cost(outcome: &Bytes) -> usize {
    OUTCOME_COST + outcome.len()
}

impl Sessions {
    /// Classifies the request at log position `index` and updates its session.
    pub(super) fn admit(
        &mut self,
        key: &SessionKey,
        request: RequestId,
        index: LogIndex,
    ) -> Admission {
        if Bug::RequestIdIgnored.is_enabled() {
            return Admission::New;
        }
        if !self.by_key.contains_key(key) {
            if self
                .evicted_up_to
                .is_some_and(|evicted| request.start_index <= evicted)
            {
                return Admission::Rejected(Refusal::SessionExpired);
            }
            self.create(key, index);
        }
        let Some(session) = self.by_key.get_mut(key) else {
            // Unreachable, since the session was just created. Rejecting is always safe.
            return Admission::Rejected(Refusal::SessionExpired);
        };
        if session.last_used < index {
            self.lru.remove(&(session.last_used, key.clone()));
            self.lru.insert((index, key.clone()));
            session.last_used = index;
        }
        // A request cannot acknowledge its own response.
        let acknowledged_below = request.acknowledged_below.min(request.sequence);
        if acknowledged_below > session.acknowledged_below {
            session.acknowledged_below = acknowledged_below;
            let retained = session.outcomes.split_off(&acknowledged_below);
            let dropped = std::mem::replace(&mut session.outcomes, retained);
            self.bytes -= dropped.values().map(cost).sum::<usize>();
        }
        if request.sequence < session.acknowledged_below
            && !Bug::AnsweredRequestRunsAgain.is_enabled()
        {
            return Admission::Rejected(Refusal::OutcomeForgotten);
        }
        match session.outcomes.get(&request.sequence) {
            // Restored outcomes are validated, so only the empty placeholder fails to decode.
            Some(outcome) => match Outcome::decode_without_proposal(outcome.clone()) {
                Ok(outcome) => Admission::Duplicate(outcome),
                Err(_) => Admission::Rejected(Refusal::OutcomeForgotten),
            },
            None if session.outcomes.len() >= OUTCOMES_MAX => {
                Admission::Rejected(Refusal::SessionFull)
            }
            None => Admission::New,
        }
    }

    /// Returns whether the request may have run in the client's session without an owner.
    pub(super) fn ran_without_owner(&self, request: RequestId) -> bool {
        let client = request.client;
        let owner = None;
        let session = self.by_key.get(&SessionKey { client, owner });
        session.is_some_and(|session| session.may_have_executed(request.sequence))
    }

    /// Returns whether the request may have run in a session of the client that has an owner.
    pub(super) fn ran_with_owner(&self, request: RequestId) -> bool {
        let client = request.client;
        let owner = None;
        let sessions = self.by_key.range(SessionKey { client, owner }..);
        let mut sessions = sessions.take_while(|(key, _)| key.client == client);
        sessions.any(|(key, session)| {
            key.owner.is_some() && session.may_have_executed(request.sequence)
        })
    }

    /// Returns the encoded outcome of a request, in any session of its client.
    pub(super) fn cached(&self, request: RequestId) -> Option<&Bytes> {
        let client = request.client;
        let owner = None;
        let sessions = self.by_key.range(SessionKey { client, owner }..);
        let mut sessions = sessions.take_while(|(key, _)| key.client == client);
        sessions.find_map(|(_, session)| session.outcomes.get(&request.sequence))
    }

    /// Drops the cached results of a deleted user, which a later user of that name must not see.
    pub(super) fn clear_owner(&mut self, name: &str) {
        for (key, session) in &mut self.by_key {
            if key.owner.as_deref() == Some(name) {
                self.bytes -= session.clear_outcomes();
            }
        }
    }

    pub(super) fn has_values(&self) -> bool {
        let mut outcomes = self.by_key.values().flat_map(|it| it.outcomes.values());
        outcomes.any(|outcome| has_value(outcome))
    }

    /// Replaces the outcomes that contain values with placeholders.
    pub(super) fn forget_values(&mut self) {
        let outcomes = self
            .by_key
            .values_mut()
            .flat_map(|it| it.outcomes.values_mut());
        for outcome in outcomes.filter(|outcome| has_value(outcome)) {
            self.bytes -= std::mem::take(outcome).len();
        }
    }

    fn create(&mut self, key: &SessionKey, index: LogIndex) {
        let session = Session {
            last_used: index,
            ..Session::default()
        };
        self.by_key.insert(key.clone(), session);
        self.lru.insert((index, key.clone()));
        if self.by_key.len() > SESSIONS_MAX {
            self.evict_other_than(key);
        }
    }

    /// Caches the outcome of a request that was admitted as new.
    pub(super) fn cache_outcome(&mut self, key: &SessionKey, request: RequestId, outcome: Bytes) {
        let outcome = if outcome.len() > OUTCOME_BYTES_MAX {
            Bytes::new()
        } else {
            outcome
        };
        let Some(session) = self.by_key.get_mut(key) else {
            return;
        };
        self.bytes += cost(&outcome);
        session.outcomes.insert(request.sequence, outcome);
        while self.bytes > CACHE_BYTES_MAX {
            // The placeholders of a client that fills the cache alone cost at most
            // `OUTCOMES_MAX * OUTCOME_COST`.
            if !self.evict_other_than(key) {
                self.bytes -= self.by_key.get_mut(key).map_or(0, Session::clear_outcomes);
            }
        }
    }

    /// Evicts the least recently used session other than `key`. Returns whether there was one.
    fn evict_other_than(&mut self, key: &SessionKey) -> bool {
        let Some(oldest) = self.lru.iter().find(|(_, other)| other != key).cloned() else {
            return false;
        };
        self.lru.remove(&oldest);
        if let Some(session) = self.by_key.remove(&oldest.1) {
            self.bytes -= session.cost();
            self.pass_on(&oldest.1, &session);
        }
        self.evicted_up_to = self.evicted_up_to.max(Some(oldest.0));
        true
    }

    /// Makes the sessions that could receive a retry from an evicted one reject its requests.
    fn pass_on(&mut self, evicted: &SessionKey, session: &Session) {
        let last = session.outcomes.keys().next_back();
        let end = last.map_or(session.acknowledged_below, |last| last.saturating_add(1));
        let client = evicted.client;
        let owner = None;
        let others = self.by_key.range_mut(SessionKey { client, owner }..);
        for (key, other) in others.take_while(|(key, _)| key.client == client) {
            if key.owner.is_none() || evicted.owner.is_none() {
                other.acknowledged_below = other.acknowledged_below.max(end);
            }
        }
    }

    /// Restores a persisted session. Rejects a state that `admit` and `cache_outcome` could not
    /// have produced.
    pub(super) fn restore(
        &mut self,
        key: SessionKey,
        session: Session,
    ) -> Result<(), &'static str> {
        if session.outcomes.len() > OUTCOMES_MAX || self.by_key.len() >= SESSIONS_MAX {
            return Err("too many sessions or cached outcomes");
        }
        for outcome in session.outcomes.values().filter(|bytes| !bytes.is_empty()) {
            Outcome::decode_without_proposal(outcome.clone())
                .map_err(|_| "corrupt cached outcome")?;
        }
        self.bytes += session.cost();
        self.lru.insert((session.last_used, key.clone()));
        if self.bytes > CACHE_BYTES_MAX {
            return Err("cached outcomes exceed the size limit");
        }
        match self.by_key.insert(key, session) {
            None => Ok(()),
            Some(_) => Err("duplicate session"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleared_outcomes_release_their_memory() {
        let mut sessions = Sessions::default();
        let key = SessionKey {
            client: 7,
            owner: None,
        };
        sessions.create(&key, LogIndex(1));
        let outcome = Bytes::from(vec![0; OUTCOME_BYTES_MAX]);
        for sequence in 0..(CACHE_BYTES_MAX / OUTCOME_BYTES_MAX) as u64 {
            let request = RequestId {
                client: 7,
                sequence,
                acknowledged_below: 0,
                start_index: LogIndex(0),
            };
            sessions.cache_outcome(&key, request, outcome.clone());
        }
        assert!(outcome.is_unique());
    }
}
