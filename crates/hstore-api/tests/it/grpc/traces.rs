//! Tests the spans of requests against a loopback collector.

use std::convert::Infallible;
use std::task::{Context, Poll};

use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
use hstore_runtime::telemetry::otlp::wire::{ExportRequest, ExportResponse, Span};
use hstore_runtime::telemetry::otlp::{
    EXPORTED, Exporter, RATIO_ONE, TRACEPARENT, Tracer, endpoint,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::server::{NamedService, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::testing::*;

/// A mock collector that forwards export requests to a channel.
#[derive(Clone)]
struct Collector(mpsc::Sender<ExportRequest>);

impl UnaryService<ExportRequest> for Collector {
    type Response = ExportResponse;
    type Future = BoxFuture<Response<ExportResponse>, Status>;

    fn call(&mut self, request: Request<ExportRequest>) -> Self::Future {
        let sender = self.0.clone();
        Box::pin(async move {
            sender.send(request.into_inner()).await.unwrap();
            Ok(Response::new(ExportResponse::default()))
        })
    }
}

impl<B> Service<http::Request<B>> for Collector
where
    B: http_body::Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let codec: ProstCodec<ExportResponse, ExportRequest> = ProstCodec::default();
            Ok(tonic::server::Grpc::new(codec).unary(this, request).await)
        })
    }
}

impl NamedService for Collector {
    const NAME: &'static str = "opentelemetry.proto.collector.trace.v1.TraceService";
}

/// Starts a mock collector and returns its received requests and its URL.
async fn collector() -> (mpsc::Receiver<ExportRequest>, String) {
    let (sender, requests) = mpsc::channel(64);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = tonic::transport::Server::builder()
        .add_service(Collector(sender))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serving);
    (requests, format!("http://{address}"))
}

fn exporter(to: &str) -> Exporter {
    Exporter::new(&endpoint(to).unwrap(), "one", "test", 1)
}

const TRACE: [u8; 16] = [
    0x4b, 0xf9, 0x2f, 0x35, 0x77, 0xb3, 0x4d, 0xa6, 0xa3, 0xce, 0x92, 0x9d, 0x0e, 0x0e, 0x47, 0x36,
];
const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const NOT_SAMPLED: &str = "00-5bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";

/// Collects spans until `count` server spans have arrived.
async fn collect_spans(requests: &mut mpsc::Receiver<ExportRequest>, count: usize) -> Vec<Span> {
    let mut spans = Vec::new();
    while spans.iter().filter(|span: &&Span| span.kind == 2).count() < count {
        let request = within(requests.recv()).await.unwrap();
        for resource_spans in request.resource_spans {
            let resource = resource_spans.resource.unwrap();
            assert!(
                resource
                    .attributes
                    .iter()
                    .any(|attribute| attribute.key == "service.name")
            );
            let scopes = resource_spans.scope_spans.into_iter();
            spans.extend(scopes.flat_map(|scope| scope.spans));
        }
    }
    spans
}

/// Returns the names of the child spans of `call`, and asserts that it encloses them.
fn stages<'a>(spans: &'a [Span], call: &Span) -> Vec<&'a str> {
    let children = spans.iter().filter(|span| span.parent_span_id == call.id);
    children
        .map(|span| {
            assert_eq!(span.trace_id, call.trace_id);
            assert!(
                span.start_time_unix_nano >= call.start_time_unix_nano,
                "{span:?}"
            );
            assert!(
                span.end_time_unix_nano <= call.end_time_unix_nano,
                "{span:?}"
            );
            assert!(
                span.start_time_unix_nano <= span.end_time_unix_nano,
                "{span:?}"
            );
            span.name.as_str()
        })
        .collect()
}

#[tokio::test]
async fn collector_receives_stage_spans_for_writes_and_reads() {
    if rerun_alone() {
        return;
    }
    let world = world_with(|config| config.is_tracing = true).await;
    let (mut requests, address) = collector().await;
    let (tracer, spans) = Tracer::new(RATIO_ONE);
    tokio::spawn(exporter(&address).run(spans));
    tracer.install();
    let put = |traceparent: Option<&'static str>| {
        let mut request = Request::new(put_request("k", "v"));
        if let Some(value) = traceparent {
            request
                .metadata_mut()
                .insert(TRACEPARENT, value.parse().unwrap());
        }
        request
    };
    world.kv().put(put(Some(NOT_SAMPLED))).await.unwrap();
    world.kv().put(put(Some(SAMPLED))).await.unwrap();
    let range = get_request("k");
    world.kv().range(range).await.unwrap();
    let http_request = format!(
        "PUT /write/k HTTP/1.0\r\ntraceparent: {SAMPLED}\r\ntracestate: a=1\r\ncontent-length: \
         1\r\n\r\nv"
    );
    let mut stream = TcpStream::connect(world.address).await.unwrap();
    stream.write_all(http_request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    within(stream.read_to_end(&mut response)).await.unwrap();
    assert!(response.starts_with(b"HTTP/1.0 200"), "{response:?}");
    world.kv().put(PutRequest::default()).await.unwrap_err();

    let spans = collect_spans(&mut requests, 4).await;
    let by_name = |name: &str| -> Vec<&Span> {
        let mut matches: Vec<&Span> = spans.iter().filter(|span| span.name == name).collect();
        matches.sort_by_key(|span| span.start_time_unix_nano);
        matches
    };
    let puts = by_name("etcdserverpb.KV/Put");
    // The unsampled request is not exported.
    assert_eq!(puts.len(), 3, "{puts:?}");
    let write = ["queue", "batch", "log sync", "replicate", "apply", "answer"];
    for put in &puts[..2] {
        assert_eq!(put.trace_id, TRACE);
        assert_eq!(
            put.parent_span_id,
            [0, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 0x02, 0xb7]
        );
        assert_eq!(stages(&spans, put), write);
        assert_eq!(put.status, None);
    }
    assert_eq!(puts[1].trace_state, "a=1");
    let rejected = puts[2];
    assert_eq!(rejected.status.as_ref().unwrap().code, 2);
    assert!(rejected.parent_span_id.is_empty() && rejected.trace_id != TRACE);
    assert_eq!(stages(&spans, rejected), [""; 0]);
    let read = by_name("etcdserverpb.KV/Range")[0];
    assert_eq!(stages(&spans, read), ["read index", "read"]);
    let spans = [spans, stream_spans(&world, &mut requests).await].concat();
    // Spans are counted only after the collector has responded.
    let counted = async {
        while EXPORTED.get() < spans.len() as u64 {
            tokio::task::yield_now().await;
        }
    };
    within(counted).await;
}

/// Opens and closes one stream of each kind and returns the spans.
async fn stream_spans(world: &World, requests: &mut mpsc::Receiver<ExportRequest>) -> Vec<Span> {
    let range = range_request("k", "l");
    let mut chunks = ok(world.kv().range_stream(range).await);
    while chunks.message().await.unwrap().is_some() {}
    let create = watch_request("k");
    let watch_requests = tokio_stream::iter([create]);
    let mut watch = WatchClient::new(world.channel.clone());
    let mut response = ok(watch.watch(watch_requests).await);
    assert!(response.message().await.unwrap().unwrap().created);
    // The span ends when the client drops the stream.
    drop(response);
    let unknown_lease = tokio_stream::iter([LeaseKeepAliveRequest { id: 77 }]);
    let mut leases = world.leases();
    let mut response = ok(leases.lease_keep_alive(unknown_lease).await);
    assert_eq!(response.message().await.unwrap().unwrap().ttl, 0);
    assert_eq!(response.message().await.unwrap(), None);

    let spans = collect_spans(requests, 3).await;
    let mut names: Vec<&str> = spans
        .iter()
        .filter(|span| span.kind == 2)
        .map(|span| span.name.as_str())
        .collect();
    names.sort_unstable();
    let expected = [
        "etcdserverpb.KV/RangeStream",
        "etcdserverpb.Lease/LeaseKeepAlive",
        "etcdserverpb.Watch/Watch",
    ];
    assert_eq!(names, expected);
    let range = spans.iter().find(|span| span.name == names[0]).unwrap();
    assert_eq!(stages(&spans, range), ["read index", "read"]);
    spans
}
