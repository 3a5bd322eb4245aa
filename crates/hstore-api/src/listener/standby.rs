//! Serves the client and metrics ports of a node in standby (docs/adr/0031).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hstore_core::codec::DecodeError;
use hstore_core::membership::Membership;
use hstore_node::Node;
use hstore_proto::hstore::v1::FollowClusterResponse;
use hstore_tls::{Caller, Port, Security, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::connections::Server;
use super::handshake::{HTTP2_PREFACE, Handshaker};
use super::send_budget::SendBudget;
use super::service::Service;
use crate::connection_limit::{Capacity, ConnectionSlots};
use crate::dispatch::standby::StoppedNode;
use crate::modes::standby::StandbyPort;
use crate::{ApiConfig, Lifecycle, StartSettings};

/// The limits of each listener, which has no memory budget.
const CONNECTIONS_MAX: usize = 128;
const SEND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The limits for the frames that precede the first request.
const PRELUDE_BYTES_MAX: usize = 1024;
const PRELUDE_TIMEOUT: Duration = Duration::from_secs(1);

/// Other clients send their settings together with the preface, but hstore's TLS dialer waits.
const DIALER_PAUSE: Duration = Duration::from_millis(200);

/// The size of a frame header, and the type of a frame that starts a request (RFC 9113).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;

/// The services of a node in standby: logins, process control, logs and liveness checks.
#[derive(Clone)]
pub struct StandbyApi(Arc<StoppedNode>);

impl StandbyApi {
    /// Copies the identity, members and users of a node that is about to stop.
    pub fn new(
        node: &Node,
        settings: &StartSettings,
        config: &ApiConfig,
        lifecycle: Arc<dyn Lifecycle>,
        data_dir: String,
    ) -> StandbyApi {
        StandbyApi(Arc::new(StoppedNode::new(
            node, settings, config, lifecycle, data_dir,
        )))
    }

    /// Adopts the members and users that a running member reports, if they are newer.
    pub fn apply(&self, update: FollowClusterResponse) -> Result<(), DecodeError> {
        self.0.apply(update)
    }

    /// Subscribes to the newest known membership.
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.0.membership.subscribe()
    }

    /// Serves a port until `shutdown` is canceled and all its connections have closed.
    /// `is_for_clients` distinguishes a client listener from a metrics listener.
    pub fn serve(
        &self,
        listener: TcpListener,
        security: Security,
        port: Port,
        is_for_clients: bool,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let server = Server {
            handshaker: Handshaker::new(security, port),
            service: Service::Standby(StandbyPort {
                node: Arc::clone(&self.0),
                is_for_clients,
                caller: Caller::default(),
                remote: None,
                close: shutdown.clone(),
            }),
            peers: None,
            keepalive: self.0.keepalive,
            idle_timeout: self.0.http_idle_timeout,
            cors: Arc::clone(&self.0.cors),
            budget: SendBudget::new(SEND_BYTES_MAX),
            shutdown,
        };
        let capacity = if is_for_clients {
            Capacity::Clients(CONNECTIONS_MAX)
        } else {
            Capacity::Metrics
        };
        Box::pin(server.serve(listener, ConnectionSlots::with_capacity(capacity)))
    }
}

/// Fails unless an HTTP/2 client sends a request without waiting for the server's settings.
///
/// A gRPC library waits for them, and would then send this node a share of all calls. etcd's client
/// does not retry a write that is refused, so the node must appear to be down.
pub(super) async fn await_request<S>(stream: &mut Stream<S>, caller: &Caller) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut offset = HTTP2_PREFACE.len();
    if caller.is_tls()
        && timeout(DIALER_PAUSE, stream.peek(offset + 1))
            .await
            .is_err()
    {
        return Ok(());
    }
    let skip_frames = async {
        while offset < PRELUDE_BYTES_MAX {
            let header = &stream.peek(offset + FRAME_HEADER_BYTES).await?[offset..];
            if header[3] == HEADERS_FRAME {
                return Ok(());
            }
            offset += FRAME_HEADER_BYTES
                + u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        }
        Err(io::ErrorKind::InvalidData.into())
    };
    timeout(PRELUDE_TIMEOUT, skip_frames).await?
}
