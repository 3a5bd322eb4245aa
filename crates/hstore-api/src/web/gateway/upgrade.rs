//! The opening handshake of a gateway call over WebSocket. The listener relays the messages.

use std::sync::Arc;

use hyper::header::{self, HeaderValue};
use hyper::{Request, Response};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tonic::body::Body;

use super::{Call, render};
use crate::memory::{Charge, Purpose};
use crate::pipeline::admit::budget::BodySource;
use crate::pipeline::meter::call_metrics::MeteredBody;
use crate::web::problem::Problem;

/// The size limit of a client's message. A larger request can be sent as several messages.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 * 1024;

/// The call to run after a 101 response, which carries it as an extension.
#[derive(Clone)]
pub(crate) struct Upgrade(Call, Arc<Charge>);

impl Upgrade {
    /// Returns the charge of the connection's read buffer, which grows to the largest message.
    pub(crate) fn charge(&self) -> Arc<Charge> {
        Arc::clone(&self.1)
    }

    /// Runs the call on the client's `messages`. Each frame of the result is one message.
    pub(crate) async fn run(self, messages: Body) -> MeteredBody {
        let response = self.0.run_on_messages(BodySource::Internal(messages)).await;
        let response = response.unwrap_or_else(|status| render::error(&status));
        MeteredBody::plain(response).into_body()
    }
}

pub(in crate::web) fn is_websocket<B>(request: &Request<B>) -> bool {
    let protocol = request.headers().get(header::UPGRADE);
    request.method() == hyper::Method::GET
        && protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Answers the handshake. As in etcd, a failed call is reported in a message, which unlike the
/// response to a handshake is visible to a script in a browser.
pub(super) fn accept<B>(mut call: Call, request: &Request<B>) -> Response<Body> {
    let mut response = match create_response_with_body(request, Body::empty) {
        Ok(response) => response,
        Err(error) => return render::problem(Problem::invalid(error)),
    };
    // Browsers cannot set headers, so etcd takes the token as the subprotocols `Bearer, TOKEN`.
    let protocols = request.headers().get(header::SEC_WEBSOCKET_PROTOCOL);
    let token = protocols.and_then(|list| list.to_str().ok()?.strip_prefix("Bearer,"));
    if let Some(Ok(token)) = token.map(|token| HeaderValue::from_str(token.trim())) {
        call.headers.insert(header::AUTHORIZATION, token);
        let chosen = HeaderValue::from_static("Bearer");
        let headers = response.headers_mut();
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, chosen);
    }
    // Only a caller with valid credentials draws on the larger budget. `run` reports a denial.
    call.dispatcher
        .trust_if_allowed(call.method.access, &call.headers);
    let charge = match Charge::new(
        call.dispatcher.account().budget(Purpose::Stream),
        MESSAGE_BYTES_MAX,
    ) {
        Ok(charge) => Arc::new(charge),
        Err(error) => return call.refusal(&error.into()),
    };
    response.extensions_mut().insert(Upgrade(call, charge));
    response
}
