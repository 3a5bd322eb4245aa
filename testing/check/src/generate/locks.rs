//! Generates lock histories and injects lock violations.

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;

use super::{SplitMix64, calls};
use crate::history::{
    Call, ClientId, Grant, History, Lock, LogEntry, LogRecord, Moment, OperationId,
};
use crate::recorder::Recorder;

const PROTECTED: &str = "data";
const KEYS: [&str; 4] = ["l/1", "l/2", "l/3", "l/4"];

pub(super) fn good(seed: u64, revisions: u64) -> History {
    let mut run = LockRun::new(seed);
    for _ in 0..revisions {
        run.step();
    }
    run.finish()
}

/// Generates a history that ends with the violation.
pub(super) fn bad(seed: u64, revisions: u64, violation: PlantedLock) -> History {
    let mut run = LockRun::new(seed);
    for _ in 0..revisions {
        run.step();
    }
    while let Some((key, _token)) = run.queue.first().copied() {
        run.write(key, None);
        run.queue.remove(0);
    }
    violation.inject(&mut run);
    run.finish()
}

struct LockRun {
    rng: SplitMix64,
    revision: i64,
    recorder: Recorder,
    /// The queued keys and their fencing tokens, holder first.
    queue: Vec<(&'static str, Revision)>,
    grants: Vec<Grant>,
}

impl LockRun {
    fn new(seed: u64) -> LockRun {
        LockRun {
            rng: SplitMix64::new(seed),
            revision: 1,
            recorder: Recorder::new(),
            queue: Vec::new(),
            grants: Vec::new(),
        }
    }

    fn write(&mut self, key: &'static str, value: Option<String>) -> Revision {
        self.revision += 1;
        let revision = Revision(self.revision);
        let value = value.map(Bytes::from);
        let id = self.record_operation(key.into(), value.clone(), revision);
        self.recorder.log([LogEntry {
            revision,
            records: vec![LogRecord {
                key: key.into(),
                value,
            }],
            operation: Some(id),
        }]);
        revision
    }

    fn record_operation(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        revision: Revision,
    ) -> OperationId {
        let (call, reply) = if let Some(value) = value {
            let put = calls::put(&key, &value, false);
            (Call::Put(put), Reply::Put { previous: None })
        } else {
            let delete = calls::delete(KeyRange::One(key), false);
            let deleted = 1;
            let previous = Vec::new();
            (Call::Delete(delete), Reply::Delete { deleted, previous })
        };
        let now = revision.0.unsigned_abs() * 10;
        let id = self.recorder.invoke(ClientId(1), Moment(now), call);
        self.recorder.complete(id, Moment(now + 5), revision, reply);
        id
    }

    fn enqueue(&mut self, key: &'static str) -> Revision {
        let token = self.write(key, Some("here".to_owned()));
        self.queue.push((key, token));
        token
    }

    fn grant(&mut self, key: &'static str, token: Revision) {
        self.grants.push(Grant {
            key: key.into(),
            token,
            at: Revision(self.revision),
        });
    }

    fn fenced_write(&mut self, token: Revision) {
        self.write(PROTECTED, Some(format!("{token}.by its holder")));
    }

    fn step(&mut self) {
        let key = *self.rng.pick(&KEYS);
        let position = self.queue.iter().position(|(other, _token)| *other == key);
        match (position, self.rng.below(4)) {
            (None, 0..3) => {
                self.enqueue(key);
            }
            // The client's lease ended, or it left the queue.
            (Some(index), 0) => {
                self.queue.remove(index);
                self.write(key, None);
            }
            // The client updates its own key.
            (Some(_), 1) => {
                self.write(key, Some("still here".to_owned()));
            }
            _ => {
                let Some((key, token)) = self.queue.first().copied() else {
                    return;
                };
                self.grant(key, token);
                if self.rng.percent(60) {
                    self.fenced_write(token);
                }
            }
        }
    }

    fn finish(self) -> History {
        let mut history = self.recorder.finish();
        history.locks.push(Lock {
            line: KeyRange::prefix(&"l/".into()),
            protects: Some(PROTECTED.into()),
            grants: self.grants,
        });
        history
    }
}

violations! {
    /// A lock violation that can be injected.
    PlantedLock:
    /// The lock is granted to the second key in the queue.
    SecondHolds, LockShared;
    /// The lock is granted to a key that has been deleted.
    GoneHolds, LockUnheld;
    /// The lock is granted to a recreated key with its old token.
    FormerTokenHolds, LockUnheld;
    /// A former holder writes while the lock is free.
    FormerWrites, FenceBroken;
    /// A former holder writes while its successor holds the lock.
    FormerWritesBeside, FenceBroken;
    /// The protected key is written without a token.
    UnfencedWrites, FenceBroken;
    /// The holder writes after the next client in the queue has written.
    OlderWritesAfterNewer, TokenWentBack;
}

impl PlantedLock {
    fn inject(self, run: &mut LockRun) {
        let first = run.enqueue(KEYS[0]);
        let second = run.enqueue(KEYS[1]);
        run.grant(KEYS[0], first);
        run.fenced_write(first);
        match self {
            Self::SecondHolds => run.grant(KEYS[1], second),
            Self::GoneHolds => {
                run.write(KEYS[0], None);
                run.grant(KEYS[0], first);
            }
            Self::FormerTokenHolds => {
                run.write(KEYS[1], None);
                run.write(KEYS[0], None);
                run.enqueue(KEYS[0]);
                run.grant(KEYS[0], first);
            }
            Self::FormerWrites => {
                run.write(KEYS[1], None);
                run.write(KEYS[0], None);
                run.fenced_write(first);
            }
            Self::FormerWritesBeside => {
                run.write(KEYS[0], None);
                run.grant(KEYS[1], second);
                run.fenced_write(first);
            }
            Self::UnfencedWrites => {
                run.write(PROTECTED, Some("just so".to_owned()));
            }
            Self::OlderWritesAfterNewer => {
                run.fenced_write(second);
                run.fenced_write(first);
            }
        }
    }
}
