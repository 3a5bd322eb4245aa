//! `lease`: grants, renews, revokes and inspects leases.

use std::time::Duration;

use hstore_client::Client;
use tokio::time::sleep;

use crate::args::Lease;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::Context;

pub(super) async fn run(context: &Context, command: &Lease) -> Result<Data, Failure> {
    match command {
        Lease::Grant { ttl, id } => Ok(Data::Lease(context.client.grant_lease(*ttl, *id).await?)),
        Lease::Renew { lease, once } => {
            let ttl = renew(&context.client, *lease).await?;
            if *once {
                return Ok(Data::Renewed { lease: *lease, ttl });
            }
            keep_alive(context, *lease, ttl).await
        }
        Lease::Revoke { lease, yes } => {
            let action = format!("Revoke the lease {lease:x} and delete its keys");
            context.confirm(*yes, &action).await?;
            Ok(Data::Written(context.client.revoke_lease(*lease).await?.0))
        }
        Lease::Show { lease } => match context.client.lease(*lease, true).await? {
            Some(lease) => Ok(Data::Lease(lease)),
            None => Err(Failure::LeaseNotFound(*lease)),
        },
        Lease::List => Ok(Data::Leases(context.client.leases().await?)),
    }
}

/// Renews the lease until a renewal fails.
async fn keep_alive(context: &Context, lease: i64, mut ttl: Duration) -> Result<Data, Failure> {
    loop {
        render::print(context.view, &Data::Renewed { lease, ttl })?;
        ttl = renew_when_due(&context.client, lease, ttl).await?;
    }
}

/// Renews the lease after a third of its TTL, retrying transient errors for the other two thirds.
async fn renew_when_due(client: &Client, lease: i64, ttl: Duration) -> Result<Duration, Failure> {
    let third = ttl / 3;
    sleep(third).await;
    let retrying = client.clone().with_timeout(2 * third).wait_for_ready();
    renew(&retrying, lease).await
}

async fn renew(client: &Client, lease: i64) -> Result<Duration, Failure> {
    let renewed = client.renew_lease(lease).await?;
    renewed.ok_or(Failure::LeaseNotFound(lease))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use futures::FutureExt as _;
    use futures::future::BoxFuture;
    use hstore_client::{Address, Dial, ErrorCode, Wire};
    use tokio::time::Instant;

    use super::*;

    struct RefusingDialer;

    impl Dial for RefusingDialer {
        fn dial(&self, _address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
            std::future::ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_retries_until_lease_would_expire() {
        let hosts = Address::parse_list("nowhere:1").unwrap();
        let client = Client::with_dialer(hosts, Arc::new(RefusingDialer), 7).unwrap();
        let ttl = Duration::from_mins(1);
        let started_at = Instant::now();
        let failure = renew_when_due(&client, 7, ttl).await.unwrap_err();
        assert_eq!(failure.code(), ErrorCode::Unreachable);
        let elapsed = started_at.elapsed();
        assert!(elapsed + Duration::from_secs(1) > ttl, "{elapsed:?}");
    }
}
