//! Checks the optional cluster and member IDs in request metadata.
//!
//! A node's address may be reused by another cluster before a client reconnects. If the client
//! sends the cluster ID it expects, its request is rejected there before it has any effect.

use hstore_core::error::ErrorCode;
use hstore_core::id::{ClusterId, NodeId};
use hstore_proto::{metadata, status};
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderName};

static CLUSTER: HeaderName = HeaderName::from_static(metadata::CLUSTER);

static MEMBER: HeaderName = HeaderName::from_static(metadata::MEMBER);

/// Rejects a request that is addressed to a different cluster or member.
pub(crate) fn check_ids(
    headers: &HeaderMap,
    cluster: ClusterId,
    node: NodeId,
) -> Result<(), Status> {
    check(headers, cluster)?;
    match headers
        .get(&MEMBER)
        .map(|id| id.to_str().ok()?.parse().ok().map(NodeId))
    {
        Some(Some(expected)) if expected != node => Err(status::other_member(format_args!(
            "the request is for member {expected}, but this is member {node}"
        ))),
        Some(None) => Err(status::failure(
            ErrorCode::InvalidArgument,
            "hstore-member must be a decimal node ID",
        )),
        _ => Ok(()),
    }
}

fn check(headers: &HeaderMap, cluster: ClusterId) -> Result<(), Status> {
    let Some(expected) = headers.get(&CLUSTER) else {
        return Ok(());
    };
    let text = expected.to_str().map_err(|_| metadata::ClusterIdError);
    let expected = text
        .and_then(metadata::decode_cluster_id)
        .map_err(|error| status::failure(ErrorCode::InvalidArgument, error))?;
    if expected == cluster {
        return Ok(());
    }
    let detail = format!(
        "the request is for cluster {expected}, but this node belongs to cluster {cluster}"
    );
    Err(status::failure(ErrorCode::ClusterMismatch, detail))
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::HeaderValue;

    use super::*;

    #[test]
    fn cluster_id_must_match_if_present() {
        let check_header = |text: &'static [u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(metadata::CLUSTER, HeaderValue::from_bytes(text).unwrap());
            let result = check(&headers, ClusterId(0xabc));
            result.map_err(|error| status::read(&error).code)
        };
        assert!(check(&HeaderMap::new(), ClusterId(0xabc)).is_ok());
        let malformed = Err(ErrorCode::InvalidArgument);
        for (text, expected) in [
            (&b"abc"[..], Ok(())),
            (b"ABC", Ok(())),
            (b"abd", Err(ErrorCode::ClusterMismatch)),
            (b"0", Err(ErrorCode::ClusterMismatch)),
            (b"", malformed),
            (b"+abc", malformed),
            (b"xyz", malformed),
            (b"11111111111111111", malformed),
            (b"\xff", malformed),
        ] {
            assert_eq!(check_header(text), expected, "{text:?}");
        }
    }
}
