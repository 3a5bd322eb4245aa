//! Tests of gzip-compressed requests.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hstore_proto::etcdserverpb::WatchResponse;
use hstore_proto::metadata;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::dispatch::Dispatcher;
use crate::framing::{PREFIX_BYTES, framed};
use crate::memory::Charge;
use crate::methods::{METHODS, Method};
use crate::pipeline::admit::budget::BodySource;
use crate::testing::*;

const GZIP: (&str, &str) = ("grpc-encoding", "gzip");

fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    let bytes = encoder.finish().unwrap();
    [&[1][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat()
}

async fn dispatcher() -> Dispatcher {
    let (context, _lifecycle) = api_context_with(|_config| {}).await;
    Dispatcher::new(context, crate::ApiConfig::default(), Arc::default())
}

/// Returns the status of a call, from its headers or its trailers.
async fn status(dispatcher: &Dispatcher, path: &str, body: Vec<u8>) -> Status {
    let body = BodySource::Internal(Body::new(Full::new(Bytes::from(body))));
    let request = Request::post(path).header(GZIP.0, GZIP.1).body(body);
    let response = dispatcher.handle(request.unwrap()).await.unwrap();
    if let Some(status) = Status::from_header_map(response.headers()) {
        return status;
    }
    // Like a listener, stop at the trailers. Polling further would resume the failed stream.
    let mut body = response.into_body();
    loop {
        let frame = within(body.frame()).await.expect(path).unwrap();
        if let Some(trailers) = frame.trailers_ref() {
            return Status::from_header_map(trailers).expect(path);
        }
    }
}

/// Returns the error code, or nothing on success.
async fn call(dispatcher: &Dispatcher, path: &str, body: Vec<u8>) -> String {
    let status = status(dispatcher, path, body).await;
    let code = status.metadata().get(metadata::CODE);
    code.map_or("", |code| code.to_str().unwrap()).to_owned()
}

#[tokio::test]
async fn every_method_decompresses_its_request() {
    let dispatcher = dispatcher().await;
    // This is a field with wire type 7, which does not exist. No method is therefore executed, and
    // only a decoder that receives this byte finds it malformed.
    let intact = compressed(b"\x0f");
    let mut corrupt = intact.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    for Method { path, .. } in METHODS {
        for (body, expected) in [
            (&intact, "it is malformed"),
            (&corrupt, "cannot decompress"),
        ] {
            let status = status(&dispatcher, path, body.clone()).await;
            // The cause is in the message or in the metadata, depending on the method.
            let text = format!("{status:?}");
            assert!(text.contains(expected), "{path}: {text}");
        }
    }
}

#[tokio::test]
async fn limits_apply_to_the_decompressed_size() {
    let dispatcher = dispatcher().await;
    let put = |bytes| compressed(&put_request("k", &"v".repeat(bytes)).encode_to_vec());
    let path = "/etcdserverpb.KV/Put";
    let mut corrupt = put(9);
    *corrupt.last_mut().unwrap() ^= 1;
    for (body, expected) in [
        // Repeating a protobuf message changes nothing but its size.
        (
            compressed(&put_request("k", "v").encode_to_vec().repeat(30_000)),
            "",
        ),
        (framed(&put_request("k", "plain")).into(), ""),
        (put(3 << 20), "request_too_large"),
        (b"\x01\x7f\0\0\0".to_vec(), "request_too_large"),
        (corrupt, "invalid_argument"),
        (put(9)[..12].to_vec(), "invalid_argument"),
    ] {
        assert_eq!(call(&dispatcher, path, body).await, expected);
    }
    let _others = Charge::new(dispatcher.budget(), (256 << 20) - 100_000).unwrap();
    // The budget runs out long before the size limit is reached.
    assert_eq!(call(&dispatcher, path, put(3 << 20)).await, "overloaded");
    assert_eq!(call(&dispatcher, path, put(9)).await, "");
}

#[tokio::test]
async fn open_stream_is_decompressed_message_by_message() {
    let world = world().await;
    let mut sender = h2_connect(&world, 1 << 20).await;
    let (response, mut requests) = h2_call(&mut sender, "/etcdserverpb.Watch/Watch", &[GZIP]);
    let mut responses = within(response).await.unwrap().into_body();
    for id in 0..2 {
        let message = compressed(&watch_request("k").encode_to_vec());
        requests.send_data(message.into(), false).unwrap();
        let data = within(responses.data()).await.unwrap().unwrap();
        let response = WatchResponse::decode(&data[PREFIX_BYTES..]).unwrap();
        assert!(response.created && response.watch_id == id, "{response:?}");
    }
}
