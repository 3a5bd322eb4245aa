//! `GET /metrics`: all metrics in the Prometheus text format.
//!
//! Metrics with an etcd equivalent use etcd's name, so that existing dashboards work. The others
//! start with `hstore_`. docs/reference/monitoring.md lists the etcd metrics that are absent.

mod backup;
mod calls;
mod certificates;
mod clock;
mod connections;
mod health;
mod limits;
mod node;
mod process;
mod scrub;
mod takeover;
#[cfg(test)]
mod tests;
mod text;
mod user_limits;

use hstore_doctor::Takeover;
use hstore_node::Node;
use hstore_runtime::telemetry::logging;
use hstore_runtime::telemetry::otlp::{DROPPED, EXPORTED};
use hstore_tls::Security;
use hyper::Response;
use tonic::body::Body;

use self::text::TextEncoder;
use crate::options::ApiConfig;
use crate::stats::{Limits, missing_settings};
use crate::web::response::ok_response;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) fn metrics(
    node: &Node,
    limits: &Limits,
    options: &ApiConfig,
    takeover: Option<Takeover>,
) -> Response<Body> {
    let mut text = TextEncoder::new();
    let status = node.status();
    node::write(&status, &mut text);
    health::write(&status, &node.health_stats(), &mut text);
    text.gauge(
        "hstore_cluster_version",
        "The feature level that every member supports.",
        node.cluster_version().0,
    );
    calls::write(&mut text);
    limits::write(limits, &mut text);
    user_limits::write(&mut text);
    node::write_peers(&node.round_trips(), &mut text);
    node::write_disk(&mut text);
    text.counter(
        "hstore_logging_lines_dropped_total",
        "Log lines that their destination did not accept.",
        logging::dropped_lines(),
    );
    text.counter(
        "hstore_trace_spans_exported_total",
        "Spans accepted by the collector.",
        EXPORTED.get(),
    );
    text.counter(
        "hstore_trace_spans_dropped_total",
        "Spans that could not be exported.",
        DROPPED.get(),
    );
    if let Some(status) = node.archive_status() {
        backup::write(&status, &mut text);
    }
    text.gauge(
        "hstore_settings_missing",
        "Cluster settings that a restore has turned off, or that only a variable has.",
        missing_settings::list(node, &options.cluster_variables).len(),
    );
    scrub::write(node, &mut text);
    certificates::write_credentials(&node.auth(), &mut text);
    clock::write(node, &mut text);
    finish(text, &options.security, takeover)
}

/// Returns the metrics of a member that takes over from etcd, and has no cluster yet.
pub(crate) fn without_node(security: &Security, takeover: Takeover) -> Response<Body> {
    finish(TextEncoder::new(), security, Some(takeover))
}

fn finish(
    mut text: TextEncoder,
    security: &Security,
    takeover: Option<Takeover>,
) -> Response<Body> {
    if let Some(takeover) = takeover {
        takeover::write(&takeover, &mut text);
    }
    certificates::write(security, &mut text);
    connections::write(&mut text);
    process::write(&mut text);
    ok_response(CONTENT_TYPE, text.into_string())
}
