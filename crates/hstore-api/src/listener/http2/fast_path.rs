//! Runs a fast-path gRPC call in the connection's task and sends its headers, message and trailers
//! together.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use bytes::Bytes;
use hstore_http2::{IncomingRequest, encode_headers};

use super::{ClientContext, response};
use crate::framing::{ok_headers, ok_trailers};
use crate::web::FastCall;

/// The encoded headers of a successful response.
static OK_HEADERS: LazyLock<Bytes> = LazyLock::new(|| encode_headers(Some(200), &ok_headers()));

/// The encoded trailers of a successful response.
static OK_TRAILERS: LazyLock<Bytes> = LazyLock::new(|| encode_headers(None, &ok_trailers()));

/// Runs the call and sends its response, unless the client cancels it.
pub(super) fn serve(
    call: FastCall,
    client: &Arc<ClientContext>,
    request: IncomingRequest,
) -> impl Future<Output = ()> + use<> {
    let client = Arc::clone(client);
    let mut responder = request.into_responder();
    async move {
        let result = {
            let mut response = pin!(call.execute());
            let result = poll_fn(|context| {
                if let Poll::Ready(response) = response.as_mut().poll(context) {
                    return Poll::Ready(Some(response));
                }
                responder.poll_reset(context).map(|()| None)
            });
            result.await
        };
        let Some(outcome) = result else {
            return;
        };
        if let Ok(bytes) = outcome.encoded_len()
            && responder.try_send_complete(
                &OK_HEADERS,
                bytes,
                |out| outcome.encode(out),
                &OK_TRAILERS,
            )
        {
            return outcome.record_sent(bytes);
        }
        // Errors and responses blocked by flow control are sent frame by frame.
        response::send(outcome.into_response(), responder, false, client).await;
    }
}
