//! Real nodes export traces: across a forwarded write, collector failures and a shutdown.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use hstore_harness::world::{TIMEOUT, World, endpoint, runtime, until};
use hstore_proto::etcdserverpb::PutRequest;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use prost::Message;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

#[derive(Clone, PartialEq, Message)]
struct Export {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<Scope>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(string, tag = "1")]
    text: String,
}

#[derive(Clone, PartialEq, Message)]
struct Scope {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Clone, PartialEq, Message)]
struct Span {
    #[prost(bytes = "bytes", tag = "1")]
    trace: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    id: Bytes,
    #[prost(string, tag = "3")]
    state: String,
    #[prost(bytes = "bytes", tag = "4")]
    parent: Bytes,
    #[prost(string, tag = "5")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct ExportResponse {}

/// Reports every export, and fails the first ones with the given codes.
#[derive(Clone)]
struct Collector(
    mpsc::UnboundedSender<Export>,
    Arc<Mutex<std::slice::Iter<'static, Code>>>,
);

impl UnaryService<Export> for Collector {
    type Response = ExportResponse;
    type Future = BoxFuture<Response<ExportResponse>, Status>;

    fn call(&mut self, request: Request<Export>) -> Self::Future {
        // The test may have dropped the receiver.
        let _closed = self.0.send(request.into_inner());
        let response = match self.1.lock().unwrap().next() {
            Some(code) => Err(Status::new(*code, "injected failure")),
            None => Ok(Response::new(ExportResponse {})),
        };
        Box::pin(async { response })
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
            let codec: ProstCodec<ExportResponse, Export> = ProstCodec::default();
            Ok(Grpc::new(codec).unary(this, request).await)
        })
    }
}

impl NamedService for Collector {
    const NAME: &'static str = "opentelemetry.proto.collector.trace.v1.TraceService";
}

/// A node name and a span exported by that node.
type NodeSpan = (String, Span);

fn spans(export: Export) -> impl Iterator<Item = NodeSpan> {
    export.resource_spans.into_iter().flat_map(|group| {
        let attributes = group.resource.unwrap_or_default().attributes.into_iter();
        let mut name = attributes.filter(|attribute| attribute.key == "hstore.node");
        let name = name.next().and_then(|attribute| attribute.value);
        let name = name.unwrap_or_default().text;
        let spans = group.scopes.into_iter().flat_map(|scope| scope.spans);
        spans.map(move |span| (name.clone(), span))
    })
}

/// Finds the span with the given name and parent.
fn child<'a>(received: &'a [NodeSpan], name: &str, parent: &Bytes) -> Option<&'a NodeSpan> {
    received
        .iter()
        .find(|(_, span)| span.name == name && span.parent == *parent)
}

fn start_collector(
    runtime: &Runtime,
    failures: &'static [Code],
) -> (String, mpsc::UnboundedReceiver<Export>) {
    let (sender, exports) = mpsc::unbounded_channel();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(
        Server::builder()
            .add_service(Collector(sender, Arc::new(Mutex::new(failures.iter()))))
            .serve_with_incoming(TcpIncoming::from(listener)),
    );
    (url, exports)
}

#[test]
fn transient_export_failures_are_retried_and_a_shutdown_flushes_the_queue() {
    let world = World::new();
    let runtime = Runtime::new().unwrap();
    let (url, mut exports) = start_collector(&runtime, &[Code::Unavailable, Code::InvalidArgument]);
    let mut next = |description| until(description, || exports.try_recv().ok());
    let mut node = world.start("n1", &format!("--otlp-endpoint {url}"));
    node.kv().get("k").unwrap();
    assert_eq!(next("the first export"), next("a retry"));
    node.put("k", "v");
    node.stop();
    // The batch that was rejected as invalid must not come a third time.
    let mut flushed = spans(next("the flushed spans"));
    assert!(flushed.any(|(_, span)| span.name == "etcdserverpb.KV/Put"));
}

#[test]
fn forwarded_write_is_one_trace_across_follower_and_leader() {
    let world = World::new();
    let runtime = runtime();
    let (url, mut exports) = start_collector(&runtime, &[]);
    let nodes = world.cluster(3, &format!("--otlp-endpoint {url} --trace-ratio 0"));
    let leader = until("a leader", || nodes.iter().find(|node| node.is_leader()));
    let follower = nodes.iter().find(|node| node.name != leader.name).unwrap();
    let collect = async {
        let channel = endpoint(&follower.address()).connect().await.unwrap();
        let mut put = Request::new(PutRequest {
            key: "k".into(),
            value: "v".into(),
            ..PutRequest::default()
        });
        let parent = format!("00-{TRACE_ID}-00f067aa0ba902b7-01");
        put.metadata_mut()
            .insert("traceparent", parent.parse().unwrap());
        put.metadata_mut()
            .insert("tracestate", "a=1".parse().unwrap());
        KvClient::new(channel).put(put).await.unwrap();
        let mut received: Vec<NodeSpan> = Vec::new();
        loop {
            let root = received
                .iter()
                .find(|(_, span)| span.name == "etcdserverpb.KV/Put");
            if let Some((entry_node, put)) = root
                && let Some((_, forward)) = child(&received, "forward", &put.id)
                && let Some((lead_node, lead)) = child(&received, "lead", &forward.id)
                && child(&received, "apply", &lead.id).is_some()
            {
                return (
                    entry_node.clone(),
                    lead_node.clone(),
                    lead.clone(),
                    received.clone(),
                );
            }
            received.extend(spans(exports.recv().await.unwrap()));
        }
    };
    let (entry_node, lead_node, lead, received) = runtime
        .block_on(async { timeout(TIMEOUT, collect).await })
        .expect("the leader exports its spans");
    assert_eq!((&entry_node, &lead_node), (&follower.name, &leader.name));
    for (node, span) in &received {
        assert!(*node != entry_node || span.state == "a=1", "{span:?}");
        let trace: [u8; 16] = span.trace[..].try_into().unwrap();
        let trace = format!("{:032x}", u128::from_be_bytes(trace));
        assert_eq!(trace, TRACE_ID, "{span:?}");
    }
    let stages = received.iter().filter(|(_, span)| span.parent == lead.id);
    let stages = stages.map(|(_, span)| span.name.as_str());
    // The leader does not wait for its own sync if both followers are faster.
    let stages: Vec<&str> = stages.filter(|name| *name != "log sync").collect();
    assert_eq!(stages, ["queue", "batch", "replicate", "apply", "answer"]);
}
