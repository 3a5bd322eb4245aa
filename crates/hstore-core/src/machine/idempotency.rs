//! The idempotency keys of the last ten minutes, with their outcomes (ADR 0030).
//!
//! Invariants:
//! - A key is never evicted before it expires. When there is no room, new keys are refused.
//! - Every key has its outcome, or a summary that tells whether the request succeeded. The complete
//!   form of a large outcome is kept only until newer ones need the room.

use bytes::Bytes;

use super::outcome_log::{Label, OutcomeLog};
use super::session::{OUTCOME_BYTES_MAX, has_value};
use crate::auth::Principal;
use crate::capacity::{IDEMPOTENCY, Usage};
use crate::change::{ChangeFailure, ChangeReply};
use crate::id::LeaseTime;
use crate::outcome::{Outcome, Refusal, Reply};
use crate::range::RangeResult;
use crate::record::{Meta, Record};
use crate::write_options::{IdempotencyKey, digest};

/// The size of the keys from which only light users may add more. It suffices for 1,000 writes per
/// second with outcomes of `SUMMARY_BYTES_MAX`.
const SHARED_BYTES_MAX: usize = 36 << 20;
/// The size of the keys from which no user may add more.
const KEYS_BYTES_MAX: usize = 40 << 20;
/// A light user has fewer keys than this.
const LIGHT_USER_KEYS: u32 = 10_000;

/// A larger outcome is summarized.
const SUMMARY_BYTES_MAX: usize = 40;
const RESULTS_BYTES_MAX: usize = 8 << 20;

/// Upper bound on what [`Machine::state_chunks`](super::Machine::state_chunks) add to the encoded
/// state, including their framing.
pub const CHUNKS_BYTES_MAX: usize = KEYS_BYTES_MAX + RESULTS_BYTES_MAX + (1 << 20);

/// The kinds of chunks.
const KEYS: u8 = 1;
const RESULTS: u8 = 2;

/// The owner of keys while authentication is disabled.
const ANONYMOUS: u32 = 0;

#[derive(Clone, Debug)]
pub(super) struct IdempotencyKeys {
    keys: OutcomeLog,
    /// The newest of the outcomes that `keys` only summarizes.
    results: OutcomeLog,
}

impl Default for IdempotencyKeys {
    fn default() -> IdempotencyKeys {
        IdempotencyKeys {
            keys: OutcomeLog::new(KEYS),
            results: OutcomeLog::new(RESULTS),
        }
    }
}

fn label(key: &IdempotencyKey, principal: &Principal) -> Label {
    Label {
        key: key.digest,
        fingerprint: key.fingerprint,
        owner: match principal {
            Principal::User(user) => u32::from_le_bytes(digest(&[user.name.as_bytes()])).max(1),
            Principal::Node | Principal::Anonymous => ANONYMOUS,
        },
    }
}

impl IdempotencyKeys {
    /// Returns the label of `key`, or its former label if an attempt is recorded under that.
    pub(super) fn label_in_use(
        &self,
        key: &IdempotencyKey,
        principal: &Principal,
        now: LeaseTime,
    ) -> Label {
        let current = label(key, principal);
        let former = key.former.map(|(key, fingerprint)| Label {
            key,
            fingerprint,
            ..current
        });
        former
            .filter(|former| self.keys.find(former.key, now).next().is_some())
            .unwrap_or(current)
    }

    /// Returns the first outcome of a repeated request and its encoded size, or `None` if the
    /// request is new and may run.
    pub(super) fn admit(
        &mut self,
        label: Label,
        now: LeaseTime,
    ) -> Result<Option<(Outcome, usize)>, Refusal> {
        // Expired chunks that await removal must not cause a refusal.
        let has_made_room = self.keys.expire(now);
        let mut is_reused = false;
        for (first, summary) in self.keys.find(label.key, now) {
            let is_own = first.owner == label.owner;
            // A retry gains or loses its user when authentication is enabled or disabled.
            let may_be_own = is_own || first.owner == ANONYMOUS || label.owner == ANONYMOUS;
            if may_be_own && first.fingerprint == label.fingerprint {
                return self.recall(first, summary, now).map(Some);
            }
            is_reused |= is_own;
        }
        let bytes_max = if self.keys.count_of(label.owner) < LIGHT_USER_KEYS {
            KEYS_BYTES_MAX
        } else {
            SHARED_BYTES_MAX
        };
        if is_reused {
            Err(Refusal::IdempotencyKeyReused)
        } else if self.keys.bytes() >= bytes_max && !has_made_room {
            Err(Refusal::IdempotencyKeysFull)
        } else {
            Ok(None)
        }
    }

    fn recall(
        &self,
        label: Label,
        summary: &[u8],
        now: LeaseTime,
    ) -> Result<(Outcome, usize), Refusal> {
        let decode = |bytes| {
            let outcome = Outcome::decode_without_proposal(Bytes::copy_from_slice(bytes));
            outcome.map_err(|_| Refusal::OutcomeForgotten)
        };
        let mut outcome = decode(summary)?;
        for (_, bytes) in self.results.find(label.key, now).filter(|it| it.0 == label) {
            // A result may briefly outlast its key, and so belong to an earlier execution.
            let complete = decode(bytes)?;
            if complete.revision == outcome.revision {
                return Ok((complete, bytes.len()));
            }
        }
        if let Ok(Reply::Change(ChangeReply::Failed(failure))) = &mut outcome.result
            && failure.message().is_empty()
        {
            *failure = ChangeFailure::new(failure.kind(), "the first attempt failed");
        }
        Ok((outcome, summary.len()))
    }

    /// Records the outcome of a request that was admitted as new, unless it was not executed.
    pub(super) fn record(&mut self, label: Label, outcome: &Outcome, now: LeaseTime) {
        let reply = match &outcome.result {
            Ok(Reply::Change(ChangeReply::Retry)) | Err(_) => return,
            Ok(reply) => reply,
        };
        let encoded = outcome.encode();
        if encoded.len() <= SUMMARY_BYTES_MAX {
            return self.keys.append(label, &encoded, now);
        }
        let revision = outcome.revision;
        let summary = summarize(reply).ok_or(Refusal::ResultNotKept { revision });
        self.keys
            .append(label, &Outcome::new(revision, summary).encode(), now);
        if encoded.len() <= OUTCOME_BYTES_MAX {
            self.results.append(label, &encoded, now);
            while self.results.bytes() > RESULTS_BYTES_MAX {
                self.results.remove_oldest();
            }
        }
    }

    pub(super) fn has_values(&self) -> bool {
        self.keys
            .outcomes()
            .chain(self.results.outcomes())
            .any(has_value)
    }

    /// Replaces the outcomes that contain values with refusals. Their requests still run only once.
    pub(super) fn forget_values(&mut self) {
        for log in [&mut self.keys, &mut self.results] {
            if log.outcomes().any(has_value) {
                log.rewrite(without_value);
            }
        }
    }

    #[inline]
    pub(super) fn expire(&mut self, now: LeaseTime) {
        self.keys.expire(now);
        self.results.expire(now);
    }

    pub(super) fn usage(&self, now: LeaseTime) -> Usage {
        IDEMPOTENCY.usage(self.keys.unexpired_bytes(now), SHARED_BYTES_MAX)
    }

    pub(super) fn chunks(&self) -> Vec<Bytes> {
        self.keys.chunks().chain(self.results.chunks()).collect()
    }

    /// Reverses `chunks`. Returns `None` if they are invalid.
    pub(super) fn restore(chunks: &[Bytes]) -> Option<IdempotencyKeys> {
        if chunks.iter().map(Bytes::len).sum::<usize>() > CHUNKS_BYTES_MAX {
            return None;
        }
        let mut all = IdempotencyKeys::default();
        for chunk in chunks {
            match *chunk.first()? {
                KEYS => all.keys.restore(chunk)?,
                _ => all.results.restore(chunk)?,
            }
        }
        Some(all)
    }
}

/// Returns a replacement for an encoded outcome that contains a value. It is never longer.
fn without_value(encoded: &[u8]) -> Option<Bytes> {
    let outcome = Outcome::decode_without_proposal(Bytes::copy_from_slice(encoded)).ok()?;
    let revision = outcome.revision;
    let reply = outcome.result.ok()?;
    if !reply.has_value() {
        return None;
    }
    let summary = summarize(&reply).ok_or(Refusal::ResultNotKept { revision });
    let summary = Outcome::new(revision, summary).encode();
    // `recall` refuses an empty outcome as forgotten.
    Some(if summary.len() <= encoded.len() {
        summary
    } else {
        Bytes::new()
    })
}

/// Shortens the reply to a failed change to its reason, and that to a failed condition to the
/// revision of the one key that it looked up.
fn summarize(reply: &Reply) -> Option<Reply> {
    match reply {
        Reply::Change(ChangeReply::Failed(failure)) => {
            let failure = ChangeFailure::new(failure.kind(), "");
            Some(Reply::Change(ChangeReply::Failed(failure)))
        }
        Reply::Txn {
            succeeded: false,
            replies,
        } => {
            let [Reply::Range(lookup)] = &replies[..] else {
                return None;
            };
            let [record] = &lookup.records[..] else {
                return None;
            };
            let meta = Meta {
                mod_revision: record.meta.mod_revision,
                ..Meta::default()
            };
            let key = Bytes::new();
            let value = Bytes::new();
            let records = vec![Record { key, value, meta }];
            Some(Reply::Txn {
                succeeded: false,
                replies: vec![Reply::Range(RangeResult { records, ..*lookup })],
            })
        }
        _ => None,
    }
}
