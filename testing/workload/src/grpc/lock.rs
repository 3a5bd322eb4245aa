//! A lock built from key-value requests, as in client libraries, so that every step appears in the
//! history. A client joins the queue and holds the lock once its key is the oldest.

use bytes::Bytes;
use hstore_check::history::{Call, Grant};
use hstore_core::command::{CompareTarget, Operation};
use hstore_core::concurrency;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Reply;
use hstore_core::record::Record;
use tokio::time::Instant;

use super::cluster::ClusterClient;
use crate::kv::{self, KvClient as _};
use crate::lease::{Lease, LeaseClient as _};
use crate::lock::{FENCED_KEY, LockClient, NAME, fenced, random_deadline};
use crate::worker::Worker;

impl LockClient for ClusterClient {
    async fn acquire(&mut self, worker: &mut Worker, lease: Lease, renews: bool) -> Option<Grant> {
        let key = concurrency::key(NAME, lease.id);
        let token = self.enqueue(worker, key.clone(), lease.id).await;
        let deadline = random_deadline(&mut worker.rng);
        let mut renewed_at = Instant::now();
        while let Some(token) = token
            && Instant::now() < deadline
            && !worker.is_stopped()
        {
            if renews && renewed_at.elapsed() > lease.ttl / 3 {
                renewed_at = Instant::now();
                self.renew(&mut worker.rng, lease.id).await;
            }
            let poll = kv::read(concurrency::queue_range(NAME));
            if let Ok((at, Reply::Range(queue))) = self.execute(worker, poll).await {
                let created = |record: &Record| record.meta.create_revision;
                let own = queue.records.iter().find(|record| record.key == key);
                if own.map(created) != Some(token) {
                    return None;
                }
                if queue.records.iter().map(created).min() == Some(token) {
                    return Some(Grant { key, token, at });
                }
            }
            worker.pause(30..150).await;
        }
        // Leave the queue.
        self.revoke(&mut worker.rng, lease.id).await;
        None
    }

    async fn write(&mut self, worker: &mut Worker, grant: &Grant) -> Option<Reply> {
        let value = format!("{}.{}", grant.token, worker.recorder.unique_value());
        let txn = fenced(grant, Operation::Put(kv::put(FENCED_KEY, value)));
        Some(self.execute(worker, Call::Txn(txn)).await.ok()?.1)
    }

    async fn release(&mut self, worker: &mut Worker, grant: &Grant) {
        let delete = kv::delete(KeyRange::One(grant.key.clone()), false);
        let txn = fenced(grant, Operation::Delete(delete));
        let _response = self.execute(worker, Call::Txn(txn)).await;
        // Free the ID for the next round.
        if let Some(lease) = self.lease_id {
            self.revoke(&mut worker.rng, lease).await;
        }
    }
}

impl ClusterClient {
    /// Joins the lock queue and returns the fencing token.
    async fn enqueue(&mut self, worker: &mut Worker, key: Bytes, lease: i64) -> Option<Revision> {
        let mut put = kv::put(key, worker.recorder.unique_value());
        put.lease = lease;
        let create = Call::Txn(kv::compare_and_swap(CompareTarget::CreateRevision(0), put));
        let response = self.execute(worker, create).await;
        let (revision, Reply::Txn { succeeded, replies }) = response.ok()? else {
            return None;
        };
        let Some(Reply::Range(existing)) = replies.first() else {
            return succeeded.then_some(revision);
        };
        // An existing key is usable only if it is attached to this client's lease.
        let meta = &existing.records.first()?.meta;
        (meta.lease == lease).then_some(meta.create_revision)
    }
}
