//! The length-prefixed framing of gRPC messages.

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use tonic::metadata::GRPC_CONTENT_TYPE;

/// The size of the message prefix: a compression flag and a 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The header that names the compression of a request's messages.
pub(crate) static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Returns whether `headers` have a gRPC content type.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the length that the prefix declares, if `bytes` starts an uncompressed message.
pub(crate) fn declared_len(bytes: &[u8]) -> Option<usize> {
    let [flag, length @ ..] = bytes.first_chunk::<PREFIX_BYTES>()?;
    (*flag == 0).then(|| u32::from_be_bytes(*length) as usize)
}

/// Appends `message` with its prefix. Size limits keep its length far below `u32::MAX`.
pub(crate) fn encode(message: &impl Message, out: &mut BytesMut) {
    let bytes = message.encoded_len();
    out.reserve(PREFIX_BYTES + bytes);
    encode_prefix(bytes as u32, out);
    message.encode(out).expect("BytesMut grows on demand");
}

pub(crate) fn encode_prefix(bytes: u32, out: &mut BytesMut) {
    out.put_u8(0);
    out.put_u32(bytes);
}

/// Returns `message` with its prefix.
pub(crate) fn framed(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    encode(message, &mut out);
    out.freeze()
}

pub(crate) fn ok_headers() -> HeaderMap {
    HeaderMap::from_iter([(header::CONTENT_TYPE, GRPC_CONTENT_TYPE)])
}

pub(crate) fn ok_trailers() -> HeaderMap {
    HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])
}

/// Builds a successful response that takes each of `chunks` only when it is about to be sent.
pub(crate) fn ok_response(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Response<Body> {
    let frames = chunks
        .map(Frame::data)
        .chain([Frame::trailers(ok_trailers())]);
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)));
    let mut response = Response::new(Body::new(body));
    *response.headers_mut() = ok_headers();
    response
}

/// Returns `bytes`, which then keep `charge` until their last reference is dropped.
pub(crate) fn holding<C: Send + 'static>(bytes: Bytes, charge: C) -> Bytes {
    struct Owner<C>(Bytes, C);

    impl<C> AsRef<[u8]> for Owner<C> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Owner(bytes, charge))
}
