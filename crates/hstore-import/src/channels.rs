//! The gRPC channels to etcd's endpoints. All requests use one of them until it fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_net::dial::Connector;
use hstore_net::tls::Tls;
use tonic::transport::{Channel, Endpoint};

use super::endpoint::{CONNECT_TIMEOUT, EtcdEndpoint};

/// The interval between HTTP/2 pings, and the time limit for a response to one.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Invariant: there is at least one channel. Clones share the choice of the current one.
#[derive(Clone)]
pub(super) struct Channels {
    channels: Arc<[Channel]>,
    /// The number of failovers so far, which selects the current channel.
    failovers: Arc<AtomicUsize>,
}

impl Channels {
    /// Creates channels that connect on first use.
    pub(super) fn new(
        endpoints: &[EtcdEndpoint],
        tls: Option<&Tls>,
        has_user: bool,
    ) -> Result<Channels, CodedError> {
        if endpoints.is_empty() {
            return Err(coded_error!(InvalidArgument, "no etcd endpoint specified"));
        }
        let channels = endpoints
            .iter()
            .map(|endpoint| channel(endpoint, tls, has_user));
        Ok(Channels {
            channels: channels.collect::<Result<_, _>>()?,
            failovers: Arc::default(),
        })
    }

    pub(super) fn current(&self) -> Channel {
        self.channels[self.position() % self.channels.len()].clone()
    }

    /// Identifies the current channel for [`Channels::fail_over`].
    pub(super) fn position(&self) -> usize {
        self.failovers.load(Ordering::Relaxed)
    }

    /// Moves on from the channel at `position`, unless a concurrent request already did.
    pub(super) fn fail_over(&self, position: usize) {
        self.failovers.fetch_max(position + 1, Ordering::Relaxed);
    }
}

fn channel(
    source: &EtcdEndpoint,
    tls: Option<&Tls>,
    has_user: bool,
) -> Result<Channel, CodedError> {
    let parse = |uri: String| {
        Endpoint::from_shared(uri).map_err(|error| {
            coded_error!(InvalidArgument, "invalid etcd endpoint `{source}`: {error}")
        })
    };
    // tonic dials without TLS, but a proxy may check the scheme of each request.
    let endpoint = parse(source.address.uri())?
        .origin(parse(source.to_string())?.uri().clone())
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    let Some(tls) = tls.filter(|_| source.is_encrypted) else {
        let dial = Arc::new(source.plaintext_dial(has_user));
        return Ok(endpoint.connect_with_connector_lazy(Connector::new(dial)));
    };
    let connector = Connector::new(Arc::new(tls.clone())).after_lookup(&source.address);
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    Ok(endpoint.connect_with_connector_lazy(connector))
}
