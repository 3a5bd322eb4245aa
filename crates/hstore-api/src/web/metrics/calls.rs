//! gRPC server metrics.

use hstore_runtime::telemetry::metrics::versions::client_versions;

use super::text::{Kind, TextEncoder};
use crate::methods::{METHODS, Method, Shape};
use crate::pipeline::meter::call_metrics::{CALLS, CODES, MethodMetrics};

/// Writes RPC counts, status codes, latencies and traffic.
pub(super) fn write(text: &mut TextEncoder) {
    let all = || METHODS.iter().zip(&CALLS);
    let name = "grpc_server_started_total";
    text.family(name, Kind::Counter, "RPCs started.");
    for (method, metrics) in all() {
        text.sample(name, &labels(method), metrics.started.get());
    }
    let name = "grpc_server_handled_total";
    text.family(name, Kind::Counter, "RPCs completed, by status code.");
    for (method, metrics) in all() {
        for (code, handled) in CODES.iter().zip(&metrics.handled) {
            let handled = handled.get();
            // Omit zero error counts, which would dominate the output.
            if handled > 0 || *code == "OK" {
                let [kind, service, rpc] = labels(method);
                text.sample(name, &[("grpc_code", code), rpc, service, kind], handled);
            }
        }
    }
    // etcd's alert rules take a long call in the first histogram for a slow server.
    for (name, shape, help) in [
        (
            "grpc_server_handling_seconds",
            Shape::Unary,
            "Latency of unary RPCs, except Lock and Campaign.",
        ),
        (
            "hstore_lock_wait_seconds",
            Shape::Blocking,
            "Duration of Lock and Campaign, which wait for other clients.",
        ),
    ] {
        text.family(name, Kind::Histogram, help);
        for (method, metrics) in all().filter(|(method, _)| method.shape == shape) {
            let latency = metrics.seconds.snapshot();
            if latency.count > 0 || shape == Shape::Blocking {
                text.histogram(name, &labels(method), &latency);
            }
        }
    }
    let name = "etcd_server_client_requests_total";
    text.family(
        name,
        Kind::Counter,
        "Requests by the client's etcd API version.",
    );
    for (kind, version, calls) in client_versions() {
        let labels = [("client_api_version", version.as_str()), ("type", kind)];
        text.sample(name, &labels, calls);
    }
    let sum = |field: fn(&MethodMetrics) -> u64| CALLS.iter().map(field).sum::<u64>();
    text.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from gRPC clients.",
        sum(|metrics| metrics.received_bytes.get()),
    );
    text.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to gRPC clients.",
        sum(|metrics| metrics.sent_bytes.get()),
    );
    for (name, method, help) in [
        (
            "etcd_mvcc_delete_total",
            "DeleteRange",
            "Delete requests served by this node.",
        ),
        (
            "etcd_mvcc_put_total",
            "Put",
            "Put requests served by this node.",
        ),
        (
            "etcd_mvcc_range_total",
            "Range",
            "Range requests served by this node.",
        ),
        (
            "etcd_mvcc_txn_total",
            "Txn",
            "Transactions served by this node.",
        ),
    ] {
        let served: u64 = all()
            .filter(|(it, _)| it.names() == ("etcdserverpb.KV", method))
            .map(|(_, metrics)| metrics.handled[0].get())
            .sum();
        text.counter(name, help, served);
    }
}

fn labels(method: &Method) -> [(&'static str, &'static str); 3] {
    let kind = match (method.streams_requests(), method.streams_responses()) {
        (true, _) => "bidi_stream",
        (false, true) => "server_stream",
        (false, false) => "unary",
    };
    [
        ("grpc_type", kind),
        ("grpc_service", method.names().0),
        ("grpc_method", method.names().1),
    ]
}
