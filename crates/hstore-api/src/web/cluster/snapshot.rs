//! `GET|POST /cluster/snapshot`: downloads a snapshot, with the format and the defaults of
//! `hstore-cli snapshot save`.

use futures::stream;
use hstore_proto::etcdserverpb::SnapshotRequest;
use hstore_proto::metadata;
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::Frame;
use hyper::header::{self, HeaderValue};
use tonic::Status;
use tonic::body::Body;

use crate::web::problem::HttpResult;
use crate::web::request::RequestContext;
use crate::web::service::SNAPSHOT;

pub(super) const BYTES: &str = "application/octet-stream";

const AGE: HeaderValue = HeaderValue::from_static("age");

/// Streams the snapshot with backpressure. Truncation is detectable because the last 32 bytes are
/// the SHA-256 of the preceding data, or because decryption fails.
pub(super) async fn snapshot(mut ctx: RequestContext) -> HttpResult {
    let headers = &mut ctx.service.headers;
    let format = headers.entry(metadata::SNAPSHOT_FORMAT);
    format.or_insert(HeaderValue::from_static("hstore"));
    let consistency = ctx.params.choice("consistency").unwrap_or("linearizable");
    let consistency = HeaderValue::from_static(consistency);
    headers.insert(metadata::SNAPSHOT_CONSISTENCY, consistency);
    if ctx.params.choice("encryption") == Some("off") {
        let yes = HeaderValue::from_static("true");
        headers.insert(metadata::SNAPSHOT_PLAINTEXT, yes);
    } else {
        headers.insert(metadata::SNAPSHOT_ENCRYPTION, AGE);
    }
    let responses = ctx.service.stream(&SNAPSHOT, &SnapshotRequest {}).await?;
    let is_encrypted = responses
        .metadata
        .contains_key(metadata::SNAPSHOT_ENCRYPTION);
    let frames = stream::unfold(Some(responses), move |responses| async move {
        let mut responses = responses?;
        match responses.next().await {
            Ok(Some(chunk)) => {
                // The checksum that follows an encrypted file is not a part of it. It is read so
                // that the call does not count as canceled.
                if is_encrypted && chunk.remaining_bytes == 0 {
                    while let Ok(Some(_checksum)) = responses.next().await {}
                }
                Some((Ok(Frame::data(chunk.blob)), Some(responses)))
            }
            Ok(None) => None,
            // Abort the response so that the client cannot mistake it for a complete file.
            Err(problem) => Some((Err(Status::aborted(problem.detail)), None)),
        }
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(BYTES));
    let disposition = HeaderValue::from_static(if is_encrypted {
        headers.insert(metadata::SNAPSHOT_ENCRYPTION, AGE);
        "attachment; filename=\"hstore.snapshot.age\""
    } else {
        "attachment; filename=\"hstore.snapshot\""
    });
    headers.insert(header::CONTENT_DISPOSITION, disposition);
    Ok(response)
}
