//! Exports spans to a collector in batches.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use hstore_net::dial::Connector;
use hstore_net::tcp::Tcp;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::wire::{
    Attribute, ExportRequest, ExportResponse, Resource, ResourceSpans, Scope, ScopeSpans, Span,
};
use super::{DROPPED, EXPORTED, SpanQueue};

const EXPORT_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Maximum number of spans per request.
const BATCH_MAX: usize = 512;

/// How long to wait for a partial batch to fill.
const BATCH_DELAY: Duration = Duration::from_millis(200);

const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum retries of a batch after transient failures.
const RETRIES_MAX: u32 = 5;

/// The mean delay before the first retry. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(250);

/// Parses a collector address of the form `http://HOST:PORT`.
pub fn endpoint(text: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(text.to_owned()).ok()?;
    let uri = endpoint.uri();
    let plain = uri.scheme_str() == Some("http") && uri.host().is_some_and(|host| !host.is_empty());
    (plain && matches!(uri.path(), "" | "/") && uri.query().is_none()).then_some(endpoint)
}

/// Adds HTTP's default port, because the dialer's is the client port of hstore.
fn with_port(endpoint: &Endpoint) -> Endpoint {
    let uri = endpoint.uri();
    let host = uri.host().filter(|_| uri.port().is_none());
    let explicit = host.and_then(|host| Endpoint::from_shared(format!("http://{host}:80")).ok());
    explicit.unwrap_or_else(|| endpoint.clone())
}

/// Sends queued spans to a collector.
#[derive(Debug)]
pub struct Exporter {
    channel: Channel,
    resource: Resource,
}

impl Exporter {
    /// Creates an exporter that connects on its first export.
    pub fn new(endpoint: &Endpoint, node: &str, cluster: &str, instance: u64) -> Exporter {
        // A lookup that outlasts an export continues, and serves the retry.
        let connector = Connector::new(Arc::new(Tcp::with_timeout(EXPORT_TIMEOUT)));
        let endpoint = with_port(endpoint).timeout(EXPORT_TIMEOUT);
        Exporter {
            channel: endpoint.connect_with_connector_lazy(connector),
            resource: Resource {
                attributes: vec![
                    Attribute::text("service.name", "hstore"),
                    Attribute::text("service.version", env!("CARGO_PKG_VERSION")),
                    Attribute::text("service.namespace", cluster),
                    Attribute::text("service.instance.id", instance.to_string()),
                    Attribute::text("hstore.node", node),
                ],
            },
        }
    }

    /// Runs until the tracer has shut down and the queue is empty.
    pub async fn run(self, queue: SpanQueue) {
        let SpanQueue {
            mut spans,
            shutdown,
        } = queue;
        let mut was_healthy = true;
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                biased; // Queued spans are exported before the shutdown takes effect.
                _count = spans.recv_many(&mut batch, BATCH_MAX) => {}
                () = shutdown.cancelled() => {}
            }
            if batch.is_empty() {
                return;
            }
            if batch.len() < BATCH_MAX {
                shutdown.run_until_cancelled(sleep(BATCH_DELAY)).await;
                while batch.len() < BATCH_MAX
                    && let Ok(span) = spans.try_recv()
                {
                    batch.push(span);
                }
            }
            let count = batch.len() as u64;
            match self.export_with_retries(batch, &shutdown).await {
                Ok(rejected) => {
                    let rejected = rejected.min(count);
                    EXPORTED.add(count - rejected);
                    DROPPED.add(rejected);
                    was_healthy = true;
                }
                Err(status) => {
                    DROPPED.add(count);
                    // Warn once per outage, which may last for hours.
                    if was_healthy {
                        tracing::warn!(
                            "dropping spans: the export to --otlp-endpoint failed: {status}"
                        );
                    }
                    was_healthy = false;
                }
            }
        }
    }

    /// Retries transient failures with jittered backoff. A shutdown leaves one immediate attempt.
    async fn export_with_retries(
        &self,
        batch: Vec<Span>,
        shutdown: &CancellationToken,
    ) -> Result<u64, Status> {
        for retry in 0..RETRIES_MAX {
            match self.export(batch.clone()).await {
                Err(status) if is_transient(&status) => {}
                result => return result,
            }
            let delay = (BACKOFF * (1 << retry)).mul_f64(rand::random_range(0.5..1.5));
            if shutdown.run_until_cancelled(sleep(delay)).await.is_none() {
                break;
            }
        }
        self.export(batch).await
    }

    /// Sends a batch and returns the number of spans that the collector rejected.
    async fn export(&self, spans: Vec<Span>) -> Result<u64, Status> {
        let request = ExportRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![ScopeSpans {
                    scope: Some(Scope {
                        name: "hstore-server".to_owned(),
                        version: env!("CARGO_PKG_VERSION").to_owned(),
                    }),
                    spans,
                }],
            }],
        };
        let mut client = Grpc::new(self.channel.clone());
        let sent = timeout(EXPORT_TIMEOUT, async {
            client
                .ready()
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            let codec: ProstCodec<ExportRequest, ExportResponse> = ProstCodec::default();
            let path = PathAndQuery::from_static(EXPORT_PATH);
            let response = client.unary(Request::new(request), path, codec).await;
            let response = response?.into_inner();
            let rejected = response.partial_success.unwrap_or_default().rejected_spans;
            Ok(u64::try_from(rejected).unwrap_or(0))
        });
        sent.await
            .unwrap_or_else(|_elapsed| Err(Status::deadline_exceeded("no response in time")))
    }
}

/// Whether the transport failed, or the collector returned a code that OTLP defines as retryable.
fn is_transient(status: &Status) -> bool {
    status.source().is_some()
        || matches!(
            status.code(),
            Code::Aborted
                | Code::Cancelled
                | Code::DataLoss
                | Code::DeadlineExceeded
                | Code::OutOfRange
                | Code::Unavailable
        )
}
