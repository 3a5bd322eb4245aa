//! Sends requests through the client library, which retries them and fails over between nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use hstore_check::history::{Call, ClientId};
use hstore_client::{Client, Error, ErrorCode};
use hstore_core::id::Revision;
use hstore_core::outcome::Reply;
use hstore_proto::convert::reply::{self, BadResponse};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::wire;
use crate::kv::KvClient;
use crate::lease::{Lease, LeaseClient};
use crate::recorder::Response;
use crate::worker::Worker;

/// A workload client built on the client library.
#[derive(Clone)]
pub struct ClusterClient {
    /// The client's ID in the history.
    pub id: ClientId,
    /// The connection. Its timeout applies to lease requests.
    pub client: Client,
    /// The range from which each key-value request's timeout is sampled.
    pub timeout_ms: RangeInclusive<u64>,
    /// The ID of all leases of this client, or `None` to let the cluster choose. With a fixed ID, a
    /// grant fails until the previous lease has ended.
    pub lease_id: Option<i64>,
}

impl KvClient for ClusterClient {
    async fn execute(&mut self, worker: &mut Worker, call: Call) -> Response {
        let timeout = Duration::from_millis(worker.rng.random_range(self.timeout_ms.clone()));
        let client = self.client.clone().with_timeout(timeout);
        let response = send(&client, &call);
        worker.recorder.record(self.id, &call, response).await
    }
}

impl LeaseClient for ClusterClient {
    /// Nodes track lease time in whole milliseconds.
    const CLOCK_RESOLUTION: Duration = Duration::from_millis(1);

    async fn grant(&self, _rng: &mut StdRng, suggested: Lease) -> Option<Lease> {
        let granted = self.client.grant_lease(suggested.ttl, self.lease_id).await;
        let hstore_client::Lease { id, ttl, .. } = granted.ok()?;
        Some(Lease { id, ttl })
    }

    async fn renew(&self, _rng: &mut StdRng, lease: i64) -> Option<bool> {
        Some(self.client.renew_lease(lease).await.ok()?.is_some())
    }

    async fn revoke(&self, _rng: &mut StdRng, lease: i64) -> Option<bool> {
        match self.client.revoke_lease(lease).await {
            Ok(_revision) => Some(true),
            Err(error) => (error.code() == ErrorCode::LeaseNotFound).then_some(false),
        }
    }

    async fn exists(&self, _rng: &mut StdRng, lease: i64, with_keys: bool) -> Option<bool> {
        Some(self.client.lease(lease, with_keys).await.ok()?.is_some())
    }
}

/// Sends a request without recording it. Outside a transaction, the only supported option of a put
/// or delete is the lease.
pub async fn send(client: &Client, call: &Call) -> Response {
    let response = Box::pin(dispatch(client, call.clone())).await;
    response.map_err(|error| error.code())
}

async fn dispatch(client: &Client, call: Call) -> Result<(Revision, Reply), Error> {
    let malformed = |error: BadResponse| Error::InvalidResponse {
        what: error.as_str(),
    };
    match call {
        Call::Compact(compact) => Ok((client.compact(compact.revision).await?, Reply::Compact)),
        Call::Delete(delete) => {
            let response = client.delete(delete.keys).await?;
            let deleted = response.value;
            let previous = Vec::new();
            Ok((response.revision, Reply::Delete { deleted, previous }))
        }
        Call::Put(put) => {
            let revision = client.put_with_lease(put.key, put.value, put.lease).await?;
            Ok((revision, Reply::Put { previous: None }))
        }
        Call::Range { range, consistency } => {
            reply::range(client.range(wire::range(range, consistency)).await?).map_err(malformed)
        }
        Call::Txn(txn) => reply::txn(client.txn(wire::txn(txn)).await?).map_err(malformed),
    }
}

#[cfg(test)]
mod tests {
    use hstore_check::history::Moment;

    use super::*;
    use crate::SharedRecorder;
    use crate::lease::guaranteed_ttl;

    #[test]
    fn lease_may_expire_up_to_one_millisecond_early() {
        // A node rounds any request time between 100 and 101 ms down to 100 ms.
        let expiry = Moment(2_100_000_000);
        let guaranteed = guaranteed_ttl::<ClusterClient>(Duration::from_secs(2));
        let may_expire = |offset: u64| {
            let recorder = SharedRecorder::new(|| Duration::ZERO);
            recorder.extend_lease(7, Moment(100_000_000 + offset), guaranteed);
            recorder.finish().leases[&7].may_be_over(expiry)
        };
        assert!(may_expire(100_000) && may_expire(999_999));
        assert!(!may_expire(1_000_001));
    }
}
