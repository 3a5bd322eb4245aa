//! Follows the leader of an election and the values that it proclaims.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::auth::Principal;
use hstore_core::concurrency;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::record::Record;
use tokio::time::{Instant, sleep};

use super::queue::{is_transient, watch_error};
use super::types::ClaimError;
use crate::error::NodeError;
use crate::shared::Shared;
use crate::status::Header;
use crate::watch::{Delivery, WatchRequest, WatchStream};

/// The timeout for one attempt to read the leader.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A stream of an election's leaders and their proclaimed values. Values arrive in order. Some may
/// be skipped, but never the latest.
#[derive(Debug)]
pub struct Observation {
    shared: Arc<Shared>,
    principal: Principal,
    name: Bytes,
    state: State,
    /// The key and mod revision last returned. The revision alone is not enough, because a
    /// successor's key may predate its predecessor's last proclamation.
    last_sent: Option<(Bytes, Revision)>,
    /// Records from the last delivery that have not been returned yet.
    pending: VecDeque<(Header, Record)>,
}

#[derive(Debug)]
enum State {
    /// The leader must be read from the store.
    Unknown,
    /// There is no leader. The stream watches for the first candidate.
    Vacant(WatchStream),
    /// The stream watches the leader's key until it is deleted.
    Elected(WatchStream),
}

impl Observation {
    pub(crate) fn new(shared: Arc<Shared>, principal: Principal, name: Bytes) -> Observation {
        Observation {
            shared,
            principal,
            name,
            state: State::Unknown,
            last_sent: None,
            pending: VecDeque::new(),
        }
    }

    /// Waits for the next proclamation. Fails when the node stops. Cancel safe.
    pub async fn next(&mut self) -> Result<(Header, Record), ClaimError> {
        loop {
            if let Some((header, record)) = self.pending.pop_front() {
                let version = Some((record.key.clone(), record.meta.mod_revision));
                if self.last_sent != version {
                    self.last_sent = version;
                    return Ok((header, record));
                }
                continue;
            }
            match &mut self.state {
                State::Unknown => self.read_leader().await?,
                State::Vacant(stream) | State::Elected(stream) => {
                    let delivery = stream.next().await?;
                    self.handle_delivery(delivery)?;
                }
            }
        }
    }

    async fn read_leader(&mut self) -> Result<(), ClaimError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let read = self.shared.elected(&self.principal, &self.name, deadline);
        let (header, found) = match read.await {
            Ok(response) => response,
            Err(ClaimError::Node(error)) if is_transient(&error) => {
                sleep(RETRY_DELAY).await;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let next = header.revision.next();
        self.state = if let Some(record) = found {
            let stream = self.watch_key(&record.key, next)?;
            self.pending.push_back((header, record));
            State::Elected(stream)
        } else {
            let stream = self.shared.watch()?;
            stream.create(WatchRequest {
                principal: self.principal.clone(),
                start: next,
                no_delete: true,
                ..WatchRequest::new(concurrency::queue_range(&self.name))
            });
            State::Vacant(stream)
        };
        Ok(())
    }

    fn watch_key(&self, key: &Bytes, from: Revision) -> Result<WatchStream, NodeError> {
        let stream = self.shared.watch()?;
        stream.create(WatchRequest {
            principal: self.principal.clone(),
            start: from,
            ..WatchRequest::new(KeyRange::One(key.clone()))
        });
        Ok(stream)
    }

    fn handle_delivery(&mut self, delivery: Delivery) -> Result<(), ClaimError> {
        let (revision, events) = match delivery {
            Delivery::Events {
                revision, events, ..
            } => (revision, events),
            Delivery::Created { .. } | Delivery::Progress { .. } => return Ok(()),
            // History was compacted or permission was revoked. A new read returns the leader or the
            // permission error.
            Delivery::Canceled { .. } => {
                self.state = State::Unknown;
                return Ok(());
            }
            Delivery::Refused { refusal, .. } => return Err(watch_error(refusal)),
        };
        if matches!(self.state, State::Vacant(_)) {
            // The first key in an empty queue is the leader.
            let Some(first) = events.first() else {
                return Ok(());
            };
            let record = first.record.clone();
            let elected_at = record.meta.mod_revision;
            self.state = State::Elected(self.watch_key(&record.key, elected_at.next())?);
            self.pending
                .push_back((self.shared.header(elected_at), record));
            return Ok(());
        }
        for event in events.iter() {
            if event.record.meta.is_tombstone() {
                self.state = State::Unknown;
                break;
            }
            let header = self.shared.header(revision);
            self.pending.push_back((header, event.record.clone()));
        }
        Ok(())
    }
}
