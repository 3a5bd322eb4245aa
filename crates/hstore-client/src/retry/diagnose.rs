//! Finds the cause of a transport error, as long as no call of the client has succeeded.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::error::ErrorCode;
use tokio::time::timeout;

use super::Shared;
use crate::address::Address;
use crate::attempt_error::AttemptError;
use crate::dns::Resolver;
use crate::tls::check_accepts_plaintext;

/// Short, because the call may already be past its deadline.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

impl Shared {
    /// Detects a DNS server that does not respond, and a server that broke a plaintext connection
    /// because it speaks only TLS. An hstore node says so in its response, but other servers do not.
    pub(super) async fn diagnose(
        &self,
        address: &Address,
        mut failure: AttemptError,
    ) -> AttemptError {
        if failure.from_node
            || !failure.may_be_applied
            || self.has_succeeded.load(Ordering::Relaxed)
        {
            return failure;
        }
        if failure.code == ErrorCode::Timeout {
            let host = address.host();
            if self.pool().uses_system_resolver
                && timeout(LOOKUP_TIMEOUT, Resolver::default().host(host).answer())
                    .await
                    .is_err()
            {
                failure.message = format!(
                    "the DNS lookup of {host} is slow or gets no response; check the name server, \
                     or use an IP address"
                );
            }
        } else if self.pool().is_plaintext()
            && let Err(cause) = check_accepts_plaintext(address).await
        {
            return AttemptError::not_connected(cause.code, cause.to_string());
        }
        failure
    }
}
