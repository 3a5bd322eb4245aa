//! The write requests of the benchmark, modeled on those of kubelets and controllers.
//!
//! Invariants:
//! - A request depends only on its arguments, so every store receives the same objects.
//! - The name of a pod or event starts with its namespace.
//! - IDs and digests are random, so that objects do not compress better than real ones.

use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

pub(super) const NAMESPACES: u64 = 16;
pub(super) const NODES: u64 = 500;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

#[derive(Clone, Copy, Debug)]
pub(super) enum Resource {
    Pods,
    Leases,
    Events,
}

impl Resource {
    pub(super) const ALL: [Resource; 3] = [Resource::Pods, Resource::Leases, Resource::Events];

    /// Returns the path of the objects in all namespaces. Leases use only one.
    pub(super) fn path(self) -> &'static str {
        match self {
            Resource::Pods => "/api/v1/pods",
            Resource::Leases => LEASES,
            Resource::Events => "/api/v1/events",
        }
    }
}

pub(super) struct Write {
    pub(super) resource: Resource,
    pub(super) name: String,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) body: Value,
}

pub(super) fn namespace(number: u64) -> String {
    format!("team-{:02}", number % NAMESPACES)
}

pub(super) fn node_name(number: u64) -> String {
    format!("node-{:04}", number % NODES)
}

fn pod_name(number: u64) -> String {
    format!("{}-web-7c9f8d6b5-{number:05}", namespace(number))
}

/// Creates a pod of a Deployment, with an application container and a sidecar.
pub(super) fn create_pod(number: u64) -> Write {
    let name = pod_name(number);
    let mut ids = Ids::new(0, number);
    let mut container = |name: &str, port: u16| {
        let probe = json!({"httpGet": {"path": "/healthz", "port": port}, "periodSeconds": 10});
        json!({
            "name": name,
            "image": format!("registry.example/{name}:1.42.0"),
            "args": [format!("--port={port}"), "--config=/etc/config/config.yaml"],
            "ports": [{"name": name, "containerPort": port}],
            "env": [
                {"name": "LOG_LEVEL", "value": "info"},
                {"name": "BUILD_ID", "value": ids.hex(40)},
                {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            ],
            "resources": {
                "requests": {"cpu": "100m", "memory": "128Mi"},
                "limits": {"memory": "512Mi"},
            },
            "readinessProbe": probe,
            "volumeMounts": [{"name": "config", "mountPath": "/etc/config"}],
        })
    };
    let containers = [container("web", 8080), container("proxy", 9090)];
    let body = json!({
        "metadata": {
            "name": name,
            "labels": {"app.kubernetes.io/name": "web", "pod-template-hash": "7c9f8d6b5"},
            "annotations": {"checksum/config": ids.hex(64), "prometheus.io/scrape": "true"},
            "ownerReferences": [{
                "apiVersion": "apps/v1",
                "kind": "ReplicaSet",
                "name": "web-7c9f8d6b5",
                "uid": ids.uid(),
                "controller": true,
            }],
        },
        "spec": {
            "nodeName": node_name(number),
            "containers": containers,
            "volumes": [{"name": "config", "configMap": {"name": "web"}}],
        },
    });
    Write {
        resource: Resource::Pods,
        name,
        method: Method::POST,
        path: format!("/api/v1/namespaces/{}/pods", namespace(number)),
        body,
    }
}

/// Reports that the containers of a pod have restarted. `sequence` makes the status unique.
pub(super) fn patch_pod_status(number: u64, sequence: u64) -> Write {
    let name = pod_name(number);
    let mut ids = Ids::new(1, sequence);
    let time = format!("{}Z", time(sequence));
    let conditions = ["PodScheduled", "Initialized", "ContainersReady", "Ready"]
        .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": time}));
    let containers = ["proxy", "web"].map(|name| {
        json!({
            "name": name,
            "ready": true,
            "restartCount": sequence,
            "state": {"running": {"startedAt": time}},
            "image": format!("registry.example/{name}:1.42.0"),
            "imageID": format!("registry.example/{name}@sha256:{}", ids.hex(64)),
            "containerID": format!("containerd://{}", ids.hex(64)),
        })
    });
    Write {
        resource: Resource::Pods,
        method: Method::PATCH,
        path: format!(
            "/api/v1/namespaces/{}/pods/{name}/status",
            namespace(number)
        ),
        name,
        body: json!({"status": {
            "phase": "Running",
            "podIP": format!("127.1.{}.{}", number / 250 % 250, number % 250 + 1),
            "conditions": conditions,
            "containerStatuses": containers,
        }}),
    }
}

/// Renews a node's lease if it still has `version`, or creates it if there is no version.
pub(super) fn write_lease(node: u64, version: Option<u64>, sequence: u64) -> Write {
    let name = node_name(node);
    let uid = Ids::new(2, node % NODES).uid();
    let body = json!({
        "metadata": {
            "name": name,
            "resourceVersion": version.map(|version| version.to_string()),
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}],
        },
        "spec": {
            "holderIdentity": name,
            "leaseDurationSeconds": 40,
            "renewTime": format!("{}.000000Z", time(sequence)),
        },
    });
    let (method, path) = match version {
        Some(_) => (Method::PUT, format!("{LEASES}/{name}")),
        None => (Method::POST, LEASES.to_owned()),
    };
    Write {
        resource: Resource::Leases,
        name,
        method,
        path,
        body,
    }
}

/// Creates an event about a pod. The API server attaches events to leases of the store.
pub(super) fn create_event(number: u64) -> Write {
    let pod = pod_name(number);
    let mut ids = Ids::new(3, number);
    let name = format!("{pod}.{}", ids.hex(16));
    let namespace = namespace(number);
    let time = format!("{}Z", time(number));
    let body = json!({
        "metadata": {"name": name},
        "involvedObject": {"kind": "Pod", "namespace": namespace, "name": pod, "uid": ids.uid()},
        "type": "Normal",
        "reason": "Pulled",
        "message": "Container image \"registry.example/web:1.42.0\" already present on machine",
        "source": {"component": "kubelet", "host": node_name(number)},
        "firstTimestamp": time,
        "lastTimestamp": time,
        "count": 1,
    });
    Write {
        resource: Resource::Events,
        name,
        method: Method::POST,
        path: format!("/api/v1/namespaces/{namespace}/events"),
        body,
    }
}

/// Formats a time of a fixed day, without a zone.
fn time(seconds: u64) -> String {
    let hour = seconds / 3600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("2025-01-01T{hour:02}:{minute:02}:{second:02}")
}

/// Generates the random IDs of one object.
struct Ids(StdRng);

impl Ids {
    fn new(stream: u8, number: u64) -> Ids {
        Ids(StdRng::seed_from_u64(number << 8 | u64::from(stream)))
    }

    fn hex(&mut self, digits: usize) -> String {
        let digit = |_| char::from(b"0123456789abcdef"[self.0.random_range(0..16)]);
        (0..digits).map(digit).collect()
    }

    fn uid(&mut self) -> String {
        [8, 4, 4, 4, 12].map(|digits| self.hex(digits)).join("-")
    }
}
