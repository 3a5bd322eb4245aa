//! `GET /version`: the etcd API version and the hstore version.

use hstore_node::Node;
use hyper::Response;
use serde_json::json;
use tonic::body::Body;

use super::response::json_response;
use crate::services::render::ETCD_VERSION;

pub(super) fn version(node: &Node) -> Response<Body> {
    let body = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_VERSION,
        "storage": ETCD_VERSION,
        "hstore": node.status().version,
    });
    json_response(&body)
}
