//! Finds the cause of a timeout, as long as no call of the client has succeeded.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::error::ErrorCode;
use tokio::time::timeout;

use super::Shared;
use crate::address::Address;
use crate::attempt_error::AttemptError;
use crate::dns::Resolver;

/// Short, because the call may already be past its deadline.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

impl Shared {
    /// Detects a DNS server that does not respond.
    pub(super) async fn diagnose(
        &self,
        address: &Address,
        mut failure: AttemptError,
    ) -> AttemptError {
        let host = address.host();
        let uses_system_resolver = self.pool().uses_system_resolver;
        if failure.code == ErrorCode::Timeout
            && !failure.from_node
            && failure.may_be_applied
            && !self.has_succeeded.load(Ordering::Relaxed)
            && uses_system_resolver
            && timeout(LOOKUP_TIMEOUT, Resolver::default().host(host).answer())
                .await
                .is_err()
        {
            failure.message = format!(
                "the DNS lookup of {host} is slow or gets no response; check the name server, or \
                 use an IP address"
            );
        }
        failure
    }
}
