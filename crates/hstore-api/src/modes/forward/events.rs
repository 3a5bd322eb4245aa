//! Reads past events from a member that still runs etcd, which needs no quorum.

use bytes::BytesMut;
use hstore_client::Address;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use hstore_tls::Security;
use http_body_util::Full;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use tonic::Streaming;
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic_prost::ProstCodec;

use super::upstream::{Sender, Windows};
use crate::framing;

const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Watches all keys once from each of the revisions in `starts`, without a login.
pub async fn watch_etcd(
    url: &Address,
    security: &Security,
    starts: impl Iterator<Item = i64>,
) -> Option<Streaming<WatchResponse>> {
    let mut body = BytesMut::new();
    for start_revision in starts {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision,
            ..WatchCreateRequest::default()
        }));
        framing::encode(&WatchRequest { request_union }, &mut body);
    }
    let request = Request::post("/etcdserverpb.Watch/Watch")
        .header(CONTENT_TYPE, "application/grpc")
        .header(super::WITHOUT_CERTIFICATE, "*/*")
        .body(Body::new(Full::new(body.freeze())));
    let sender = Sender::open(url, security, true, Windows::LARGE)
        .await
        .ok()?;
    let (head, body) = sender.send(request.ok()?).await.ok()?.into_parts();
    let decoder = ProstCodec::<WatchRequest, WatchResponse>::default().decoder();
    Some(Streaming::new_response(
        decoder,
        body,
        head.status,
        None,
        Some(MESSAGE_BYTES_MAX),
    ))
}
