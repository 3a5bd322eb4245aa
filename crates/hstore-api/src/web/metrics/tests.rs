//! Tests of `/metrics`, using a strict parser for the Prometheus text format.
#![allow(clippy::float_cmp, reason = "the values are small integer counts")]

use std::collections::BTreeMap;

use hstore_proto::etcdserverpb::PutRequest;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::testing::*;

/// Metrics used by etcd's published dashboard and alerts (contrib/mixin and the 3.6 alerts).
const MIXIN_METRICS: [&str; 21] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

/// Metrics with this prefix have samples only if the node has peers.
const PEER_PREFIX: &str = "etcd_network_peer_";

type Labels = Vec<(String, String)>;

#[derive(Debug, Default)]
struct Scrape {
    kinds: BTreeMap<String, String>,
    samples: BTreeMap<(String, Labels), f64>,
}

fn series(name: &str, labels: &[(&str, &str)]) -> (String, Labels) {
    let mut labels: Labels = labels
        .iter()
        .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
        .collect();
    labels.sort();
    (name.to_owned(), labels)
}

impl Scrape {
    /// Parses the output, panicking on any format violation.
    fn parse(text: &str) -> Scrape {
        let mut scrape = Scrape::default();
        let mut family = String::new();
        assert!(text.ends_with('\n'));
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').expect(line);
                assert!(is_name(name) && !help.is_empty(), "{line}");
                family = name.to_owned();
                assert!(!scrape.kinds.contains_key(name), "duplicate family {name}");
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').expect(line);
                assert_eq!(name, family, "{line}");
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                scrape.kinds.insert(name.to_owned(), kind.to_owned());
            } else {
                let (name, labels, value) = sample(line);
                let kind = &scrape.kinds[&family];
                let rest = name.strip_prefix(&family).expect(line);
                let parts: &[&str] = match kind.as_str() {
                    "histogram" => &["_bucket", "_sum", "_count"],
                    _ => &[""],
                };
                assert!(parts.contains(&rest), "{line} is not in family {family}");
                let before = scrape.samples.insert((name, labels), value);
                assert_eq!(before, None, "duplicate sample {line}");
            }
        }
        scrape.check_histograms();
        scrape
    }

    fn check_histograms(&self) {
        let mut last: BTreeMap<(String, Labels), (f64, f64)> = BTreeMap::new();
        let mut ordered: Vec<_> = self.samples.iter().collect();
        ordered.sort_by(|a, b| bound(&a.0.1).total_cmp(&bound(&b.0.1)));
        for ((name, labels), count) in ordered {
            let Some(family) = name.strip_suffix("_bucket") else {
                continue;
            };
            let mut others = labels.clone();
            others.retain(|(label, _)| label != "le");
            let before = last.insert((family.to_owned(), others), (bound(labels), *count));
            assert!(
                before.is_none_or(|(_, fewer)| fewer <= *count),
                "{name} {labels:?}"
            );
        }
        for ((family, labels), (bound, count)) in last {
            assert_eq!(bound, f64::INFINITY, "{family}");
            assert_eq!(self.samples[&(format!("{family}_count"), labels)], count);
        }
    }

    fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let value = self.samples.get(&series(name, labels));
        *value.unwrap_or_else(|| panic!("no {name}"))
    }

    /// Returns by how much a counter grew since `earlier`. Some counters belong to the process,
    /// which earlier tests may have shared.
    fn increase(&self, earlier: &Scrape, name: &str, labels: &[(&str, &str)]) -> f64 {
        let before = earlier.samples.get(&series(name, labels));
        self.value(name, labels) - before.unwrap_or(&0.0)
    }

    fn has(&self, name: &str) -> bool {
        self.samples.keys().any(|(present, _)| present == name)
    }
}

fn bound(labels: &Labels) -> f64 {
    let bound = labels.iter().find(|(label, _)| label == "le");
    bound.map_or(0.0, |(_, value)| value.parse().unwrap())
}

fn is_name(name: &str) -> bool {
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    name.chars().all(is_valid) && name.starts_with(|letter: char| !letter.is_ascii_digit())
}

fn sample(line: &str) -> (String, Labels, f64) {
    let (series, value) = line.rsplit_once(' ').expect(line);
    let value: f64 = value.parse().expect(line);
    assert!(value.is_finite() && value >= 0.0, "{line}");
    let (name, inner) = match series.split_once('{') {
        Some((name, rest)) => (name, rest.strip_suffix('}').expect(line)),
        None => (series, ""),
    };
    assert!(is_name(name), "{line}");
    let parts = inner.split(',').filter(|part| !part.is_empty());
    let mut labels: Labels = parts
        .map(|part| {
            let (label, value) = part.split_once("=\"").expect(line);
            let value = value.strip_suffix('"').expect(line);
            assert!(
                is_name(label) && !value.contains(['"', '\\', '\n']),
                "{line}"
            );
            (label.to_owned(), value.to_owned())
        })
        .collect();
    labels.sort();
    assert!(
        labels.windows(2).all(|pair| pair[0].0 != pair[1].0),
        "{line}"
    );
    (name.to_owned(), labels, value)
}

#[tokio::test]
async fn metrics_are_well_formed_and_count_requests() {
    if rerun_alone() {
        return;
    }
    let earlier = Scrape::parse(&get(world().await.address, "/metrics").await.body);
    let world = world().await;
    let put = put_request("k", "v");
    world.kv().put(put.clone()).await.unwrap();
    world.kv().put(put).await.unwrap();
    world.kv().put(PutRequest::default()).await.unwrap_err();
    let range = get_request("k");
    let mut range = Request::new(range);
    let version = MetadataValue::from_static("3.5");
    range.metadata_mut().insert("client-api-version", version);
    world.kv().range(range).await.unwrap();
    let reply = get(world.address, "/metrics").await;
    assert_eq!(
        reply.header("content-type"),
        "text/plain; version=0.0.4; charset=utf-8"
    );
    let scrape = Scrape::parse(&reply.body);
    let version = [("client_api_version", "3.5"), ("type", "unary")];
    assert!(scrape.value("etcd_server_client_requests_total", &version) >= 1.0);
    let method = |name: &'static str| {
        [
            ("grpc_method", name),
            ("grpc_service", "etcdserverpb.KV"),
            ("grpc_type", "unary"),
        ]
    };
    assert_eq!(
        scrape.increase(&earlier, "grpc_server_started_total", &method("Put")),
        3.0
    );
    let handled = |name, code| {
        let mut labels = method(name).to_vec();
        labels.push(("grpc_code", code));
        scrape.increase(&earlier, "grpc_server_handled_total", &labels)
    };
    assert_eq!(handled("Put", "OK"), 2.0);
    assert_eq!(handled("Put", "InvalidArgument"), 1.0);
    assert_eq!(handled("Range", "OK"), 1.0);
    let count = scrape.increase(
        &earlier,
        "grpc_server_handling_seconds_count",
        &method("Put"),
    );
    assert_eq!(count, 3.0);
    for (name, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_debugging_mvcc_keys_total", 1.0),
        ("etcd_debugging_mvcc_current_revision", 3.0),
    ] {
        assert_eq!(scrape.value(name, &[]), value, "{name}");
    }
    for (name, increase) in [
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_mvcc_put_total", 2.0),
        ("etcd_mvcc_range_total", 1.0),
    ] {
        assert_eq!(scrape.increase(&earlier, name, &[]), increase, "{name}");
    }
    assert!(scrape.value("etcd_network_client_grpc_received_bytes_total", &[]) > 10.0);
    assert!(scrape.value("etcd_network_client_grpc_sent_bytes_total", &[]) > 10.0);
    assert!(scrape.value("process_resident_memory_bytes", &[]) > 1e6);
    assert!(scrape.value("process_start_time_seconds", &[]) > 1.5e9);
    assert!(scrape.samples.len() < earlier.samples.len() + 200);
}

#[tokio::test]
async fn etcd_mixin_metrics_are_exported_except_an_unset_quota() {
    let world = world().await;
    let scrape = Scrape::parse(&get(world.address, "/metrics").await.body);
    for name in MIXIN_METRICS {
        let family = name.strip_suffix("_bucket").unwrap_or(name);
        let present = if name.starts_with(PEER_PREFIX) {
            scrape.kinds.contains_key(family)
        } else {
            scrape.has(name) || name.contains("handling") && scrape.kinds.contains_key(family)
        };
        assert_eq!(present, name != "etcd_server_quota_backend_bytes", "{name}");
    }
}
