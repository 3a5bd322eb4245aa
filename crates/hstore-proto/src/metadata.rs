//! gRPC metadata keys and the encoding of request and cluster IDs.

use hstore_core::command::RequestId;
use hstore_core::id::{ClusterId, LogIndex};

/// Error metadata: the stable error code.
pub const CODE: &str = "hstore-code";

/// Error metadata: the cause and remedy, in ASCII.
pub const DETAIL: &str = "hstore-detail";

/// Error metadata: the stable reason that a change function failed.
pub const REASON: &str = "hstore-reason";

/// Error metadata: the stable name of a refusal that shares its error code with other causes.
pub const SUBCODE: &str = "hstore-subcode";

/// Write request metadata: the request ID, which makes retries idempotent.
pub const REQUEST: &str = "hstore-request";

/// Request metadata: the expected cluster ID in hexadecimal. Other clusters reject the request.
pub const CLUSTER: &str = "hstore-cluster";

/// Request metadata: the expected node ID in decimal. Other members reject the request.
pub const MEMBER: &str = "hstore-member";

/// Error metadata: present if the usual explanation of the error code does not apply.
pub const SPECIFIC: &str = "hstore-specific";

/// The header of an HTTP error that states the outcome of a write.
pub const OUTCOME: &str = "hstore-outcome";

/// Snapshot request metadata: `hstore` or `etcd`, which overrides the node's `snapshot-format`.
pub const SNAPSHOT_FORMAT: &str = "hstore-snapshot-format";

/// Snapshot request metadata with the value `age`, from a client that can save an encrypted
/// snapshot. The response has the same metadata if the snapshot is encrypted.
pub const SNAPSHOT_ENCRYPTION: &str = "hstore-snapshot-encryption";

/// Snapshot request metadata with the value `true`, from a client that wants an unencrypted snapshot
/// even if `backup-recipients` is set. [`SNAPSHOT_ENCRYPTION`] overrides it.
pub const SNAPSHOT_PLAINTEXT: &str = "hstore-snapshot-plaintext";

/// Snapshot request metadata: `linearizable` for every acknowledged write, or `serializable` for the
/// node's own state. The latter is the default, as in etcd.
pub const SNAPSHOT_CONSISTENCY: &str = "hstore-snapshot-consistency";

/// Enroll request metadata: a random value that lets a node repeat its use of a single-use token.
pub const ENROLL_NONCE: &str = "hstore-enroll-nonce";

/// Probe metadata on the peer port, with which members form a cluster (docs/formats.md).
pub const FORMATION: &str = "hstore-formation-bin";

/// Metadata of a gRPC health check that asks for the result of `/health`. The response has it, with
/// the reason, if that fails.
pub const HEALTH: &str = "hstore-health-bin";

/// Request metadata from etcd clients: fail immediately if there is no leader.
pub const HAS_LEADER: &str = "hasleader";

/// Request metadata from etcd clients: the auth token.
pub const TOKEN: &str = "token";

/// The HTTP-style alternative to [`TOKEN`], with an optional `Bearer ` prefix.
pub const AUTHORIZATION: &str = "authorization";

/// The metadata value is not a valid request ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("hstore-request must have the form CLIENT-SEQUENCE-ANSWERED-BORN in hexadecimal")]
pub struct RequestIdError;

/// The metadata value is not a valid cluster ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("hstore-cluster must be a cluster ID in hexadecimal")]
pub struct ClusterIdError;

/// Parses a hexadecimal cluster ID.
pub fn decode_cluster_id(text: &str) -> Result<ClusterId, ClusterIdError> {
    parse_hex(text).map(ClusterId).map_err(|_| ClusterIdError)
}

/// Formats a request ID as `client-sequence-acknowledged_below-start_index`, in hexadecimal.
pub fn encode_request_id(request: &RequestId) -> String {
    format!(
        "{:x}-{:x}-{:x}-{:x}",
        request.client, request.sequence, request.acknowledged_below, request.start_index.0
    )
}

/// Parses the output of [`encode_request_id`].
pub fn decode_request_id(text: &str) -> Result<RequestId, RequestIdError> {
    let mut parts = text.split('-').map(parse_hex);
    let mut next = || parts.next().unwrap_or(Err(RequestIdError));
    let request = RequestId {
        client: next()?,
        sequence: next()?,
        acknowledged_below: next()?,
        start_index: LogIndex(next()?),
    };
    match parts.next() {
        None => Ok(request),
        Some(_) => Err(RequestIdError),
    }
}

fn parse_hex(text: &str) -> Result<u64, RequestIdError> {
    // `from_str_radix` accepts a leading plus sign.
    if text.starts_with('+') {
        return Err(RequestIdError);
    }
    u64::from_str_radix(text, 16).map_err(|_not_a_number| RequestIdError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_round_trips() {
        let request = RequestId {
            client: u64::MAX,
            sequence: 1,
            acknowledged_below: 0,
            start_index: LogIndex(0xab),
        };
        let text = encode_request_id(&request);
        assert_eq!(text, "ffffffffffffffff-1-0-ab");
        assert_eq!(decode_request_id(&text), Ok(request));
    }

    #[test]
    fn malformed_request_id_is_rejected() {
        let table = [
            "",
            "1",
            "1-2-3",
            "1-2-3-4-5",
            "1-2-3-",
            "1-2-3-x",
            "+1-2-3-4",
            "1--3-4",
            "1-2-3-10000000000000000",
        ];
        for text in table {
            assert_eq!(decode_request_id(text), Err(RequestIdError), "{text}");
        }
    }
}
