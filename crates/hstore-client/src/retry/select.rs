//! Selects the node for each attempt.
//!
//! The kernel accepts connections for a hung process, which then looks like a slow request. With
//! several addresses, the client therefore pings a node before it sends the first request.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_proto::grpc::health::v1::HealthCheckRequest;
use hstore_proto::grpc::health::v1::health_client::HealthClient;
use tokio::time::{Instant, sleep, timeout_at};

use super::state::RetryState;
use super::{DISCOVERY_DUE, Shared, locked};
use crate::address::Address;
use crate::attempt_error::AttemptError;
use crate::error::Error;
use crate::race::Race;

impl Shared {
    /// Returns a node that has not failed in this round, and starts a new round if all have.
    pub(super) async fn select_node(&self, retry: &mut RetryState) -> Result<Address, Error> {
        loop {
            let current = self.pool().usable_without_ping().cloned();
            if let Some(address) = current.filter(|address| !retry.tried.contains(address)) {
                return Ok(address);
            }
            let candidates = self.pool().untried(&retry.tried);
            if candidates.is_empty() {
                let delay = retry.backoff(&mut locked(&self.rng))?;
                sleep(delay).await;
                continue;
            }
            let limit = retry.ping_budget()?;
            let deadline = retry.deadline;
            let pings = candidates.iter().map(|it| self.ping(it, limit, deadline));
            let mut race = Race::new(pings.collect());
            while let Some((address, failure)) = race.next().await.transpose()? {
                let Some(failure) = failure else {
                    self.pool().prefer(address);
                    retry.record_ping();
                    return Ok(address.clone());
                };
                let failure = Box::pin(self.diagnose(address, failure)).await;
                self.fail_over(retry, address, failure);
            }
        }
    }

    /// Excludes a node from the rest of this round.
    pub(super) fn fail_over(&self, retry: &mut RetryState, failed: &Address, cause: AttemptError) {
        self.pool().fail_over(failed);
        self.discovery.store(DISCOVERY_DUE, Ordering::Relaxed);
        retry.tried.insert(failed.clone());
        retry.record(failed, cause);
    }

    /// Returns the address, with a failure unless the node responded. A rejection is a response too.
    async fn ping<'a>(
        &self,
        address: &'a Address,
        limit: Duration,
        deadline: Instant,
    ) -> Result<(&'a Address, Option<AttemptError>), Error> {
        let deadline = deadline.min(Instant::now() + limit);
        let mut health = HealthClient::new(self.pool().channel(address)?);
        let check = async move { health.check(HealthCheckRequest::default()).await };
        // A channel connects only while a request waits. The task outlives the race, because a
        // canceled ping would leave a half-open connection that fails the next request.
        let failure = match tokio::spawn(timeout_at(deadline, check)).await {
            Ok(Ok(result)) => result.err().as_ref().map(AttemptError::from_status),
            _ => Some(AttemptError::timed_out()),
        };
        let failure = failure.filter(|failure| !failure.from_node && failure.is_retryable());
        Ok((address, failure))
    }
}
