//! Administrative operations: alarms, hashing and defragmentation.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use hstore_core::alarm::{Alarm, AlarmChange};
use hstore_core::auth::Principal;
use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::outcome::{Refusal, Reply};
use hstore_storage::store::{HashWalk, KeyHash, Store, StoreFault};
use tokio::time::{Instant, sleep, timeout_at};

use super::Node;
use crate::error::NodeError;
use crate::status::Header;

/// The amount of record data hashed per step.
const HASH_STEP_BYTES: usize = 4 * 1024 * 1024;

const DEFRAGMENT_POLL: Duration = Duration::from_millis(20);

/// A rewrite may lack space just before files are removed, so it gets this many attempts.
const DEFRAGMENT_ATTEMPTS: u64 = 3;

impl Node {
    /// Raises or clears an alarm, and returns the affected alarms.
    pub async fn change_alarm(
        &self,
        principal: &Principal,
        change: AlarmChange,
        deadline: Instant,
    ) -> Result<Vec<Alarm>, NodeError> {
        let command = Command::Alarm(change);
        match self.shared.execute(principal, command, deadline).await? {
            Reply::Alarms(alarms) => Ok(alarms),
            _other => Err(NodeError::Invalid("unexpected reply to an alarm change")),
        }
    }

    /// Hashes the keyspace and its history up to `revision` (0 for the current one). Members with
    /// the same compaction revision get the same hash.
    ///
    /// One hash is computed at a time, in steps on the read pool. It blocks only compaction.
    pub async fn hash(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(Header, Result<KeyHash, Refusal>), NodeError> {
        let shared = &self.shared;
        shared.check_alive()?;
        shared.reads.barrier.recovered(deadline).await?;
        // The semaphore is never closed.
        let Ok(_permit) = timeout_at(deadline, shared.reads.hashes.acquire()).await else {
            return Err(NodeError::Timeout);
        };
        'restart: loop {
            let store = shared.store().clone();
            let begin = shared.read_long(deadline, move |_store| HashWalk::begin(store, revision));
            let mut walk = match begin.await? {
                Ok(walk) => Box::new(walk),
                Err(refusal) => return Ok((self.header(shared.store().revision()), Err(refusal))),
            };
            loop {
                let step = move |_store: &Store| match walk.step(HASH_STEP_BYTES) {
                    Ok(Some(hash)) => Ok(Some(Break(hash))),
                    Ok(None) => Ok(Some(Continue(walk))),
                    Err(StoreFault::Replaced) => Ok(None),
                    Err(fault) => Err(fault),
                };
                walk = match shared.read_long(deadline, step).await? {
                    Some(Break(hash)) => return Ok((self.header(hash.current), Ok(hash))),
                    Some(Continue(walk)) => walk,
                    // A snapshot was installed during the computation.
                    None => continue 'restart,
                };
            }
        }
    }

    /// Starts reclaiming all compacted disk space in the background, including space that is
    /// normally not worth the rewrite. Returns immediately and does not block requests.
    pub fn defragment(&self) {
        self.shared.store().request_full_reclaim();
        self.shared.capacity.wake_compaction.notify_one();
    }

    /// Like [`Node::defragment`], but waits for the result. The work continues after an error.
    pub async fn defragment_and_wait(&self, deadline: Instant) -> Result<(), NodeError> {
        let shared = &self.shared;
        let compacted = shared.store().stats().compacted;
        // Compaction barely pauses while it has a subscriber.
        let _urgent = shared.capacity.reclaimed.subscribe();
        let mut stalls_before = None;
        while Instant::now() < deadline {
            shared.check_alive()?;
            // The installation of a snapshot discards the request, so it is repeated.
            self.defragment();
            let progress = shared.read_long(deadline, |store| Ok(store.full_reclaim_progress()));
            let (passed, stalls) = progress.await?;
            if passed >= compacted {
                return Ok(());
            }
            if stalls >= *stalls_before.get_or_insert(stalls) + DEFRAGMENT_ATTEMPTS {
                let reason = "this node's disk has no room to rewrite a segment; free space on it";
                return Err(NodeError::refused(ErrorCode::NoSpace, reason.to_owned()));
            }
            sleep(DEFRAGMENT_POLL).await;
        }
        Err(NodeError::Timeout)
    }

    /// Waits until the history compacted up to `revision` has been removed from this node's disk.
    pub async fn reclaimed(&self, revision: Revision, deadline: Instant) -> Result<(), NodeError> {
        self.defragment();
        let mut reclaimed = self.shared.capacity.reclaimed.subscribe();
        let result = reclaimed.wait_for(|reclaimed| *reclaimed >= revision);
        tokio::select! {
            biased;
            result = timeout_at(deadline, result) => match result {
                Ok(Ok(_revision)) => Ok(()),
                Ok(Err(_closed)) => Err(NodeError::ShuttingDown),
                Err(_elapsed) => Err(NodeError::Timeout),
            },
            reason = self.failed() => Err(NodeError::Stopped(reason)),
        }
    }
}
