//! Limits the memory of applied replies that wait for a client or for a follower.
//!
//! The state machine bounds one reply, but a leader can produce them faster than it sends them. A
//! reply that does not fit is dropped. It is already in the state hash, so replicas still agree.

use std::sync::Arc;

use bytes::Bytes;
use hstore_core::capacity::{self, Usage};
use hstore_core::machine::RESPONSE_BYTES_MAX;
use hstore_core::outcome::{Outcome, Reply};
use hstore_storage::store::ResponseBudget as _;

use crate::config::ResponseLimits;
use crate::read::response_budget::{ResponsePermit, ResponsePool};

/// A reply up to this size is always returned.
const SMALL_BYTES: usize = 64 * 1024;

#[derive(Clone)]
pub(crate) struct ReplyBudget(Arc<ResponsePool>);

impl ReplyBudget {
    /// Takes a part of the limits of ranges, because a reply is copied whole when it is encoded.
    pub(in crate::raft) fn new(ranges: ResponseLimits) -> ReplyBudget {
        ReplyBudget(ResponsePool::new(ResponseLimits {
            total: ranges.total / 2,
            single: RESPONSE_BYTES_MAX.min(ranges.single / 4),
        }))
    }

    /// Returns a permit for a reply that is being read.
    pub(crate) fn permit(&self) -> Arc<ResponsePermit> {
        self.0.permit()
    }

    /// Charges each reply until its records are dropped, or replaces it with `Reply::TooLarge`.
    pub(crate) fn charge(&self, outcomes: &mut [Outcome]) {
        for reply in outcomes.iter_mut().flat_map(|outcome| &mut outcome.result) {
            let bytes = reply.record_bytes();
            if bytes <= SMALL_BYTES {
                continue;
            }
            let permit = self.0.permit();
            if !permit.take(bytes) {
                *reply = Reply::TooLarge;
                continue;
            }
            let mut permit = Some(permit);
            reply.for_each_record(&mut |record| {
                if let Some(permit) = permit.take() {
                    let key = std::mem::take(&mut record.key);
                    record.key = Bytes::from_owner(ChargedKey {
                        key,
                        _permit: permit,
                    });
                }
            });
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        self.0.usage(&capacity::WRITE_RESULTS)
    }
}

/// The first key of a reply, which carries the permit through the conversions to a response.
struct ChargedKey {
    key: Bytes,
    _permit: Arc<ResponsePermit>,
}

impl AsRef<[u8]> for ChargedKey {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}
