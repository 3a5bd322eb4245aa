//! A client whose requests reach this node in memory, as those of the caller's own connection.
//!
//! It has the retries, request IDs and pagination of every other client, so a plan continues across
//! a failover. A connection over the network would lose the caller's certificate and address.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hstore_client::{Address, Client, Dial, Wire};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::body::Body;
use tonic::metadata::MetadataValue;

use crate::dispatch::Dispatcher;
use crate::pipeline::admit::budget::BodySource;
use crate::pipeline::identify::identity::{claimed_login, now_s, token_header};
use crate::web::cluster::caller::identity;
use crate::web::login;
use crate::web::problem::Problem;
use crate::web::request::RequestContext;

const PIPE_BYTES: usize = 64 * 1024;

/// The lifetime of the token that replaces a login's, which no tab may be open to renew.
const TOKEN_LIFETIME: Duration = Duration::from_hours(24);

/// Returns a client with the caller's credentials. `timeout` covers one call with its retries.
pub(super) fn connect(ctx: &RequestContext, timeout: Duration) -> Result<Client, Problem> {
    let dispatcher = &ctx.service.dispatcher;
    let failed = |error: hstore_client::Error| Problem::new(error.code(), error);
    let address: Address = ctx
        .node()
        .status()
        .member
        .client_address
        .parse()
        .map_err(failed)?;
    let dial = Arc::new(InMemory(dispatcher.clone()));
    let client = Client::with_dialer(vec![address.clone()], dial, 0).map_err(failed)?;
    let client = client
        .only(address)
        .with_timeout(timeout)
        .with_response_limit(dispatcher.message_bytes_max());
    let token = token(ctx)?.and_then(|it| MetadataValue::try_from(it).ok());
    Ok(match token {
        Some(token) => client.with_token(token),
        None => client,
    })
}

fn token(ctx: &RequestContext) -> Result<Option<Vec<u8>>, Problem> {
    let headers = &ctx.service.headers;
    let auth = ctx.node().auth();
    match identity(ctx, &auth)?.filter(|_| claimed_login(headers).is_some()) {
        // The token stays in this process. It is a login of its own, which no sign-out ends.
        Some(identity) => {
            let expires_s = now_s() + TOKEN_LIFETIME.as_secs();
            let token = login::sign(ctx, &auth, identity, rand::random(), expires_s)?;
            Ok(Some(token.into()))
        }
        None => Ok(token_header(headers).map(|it| it.as_bytes().to_vec())),
    }
}

struct InMemory(Dispatcher);

impl Dial for InMemory {
    fn dial(&self, _address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let dispatcher = self.0.clone();
        let handler = dispatcher.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            handler.handle(request.map(|body| BodySource::Internal(Body::new(body))))
        });
        let serving = http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(server), service);
        // The task ends when the client is dropped.
        tokio::spawn(async move {
            let security = &dispatcher.options().security;
            tokio::select! {
                // As on the network, a revoked certificate must not start another request.
                biased;
                () = security.revoked(dispatcher.port(), dispatcher.caller()) => {}
                _closed = serving => {}
            }
        });
        std::future::ready(Ok(Box::new(client) as Box<dyn Wire>)).boxed()
    }
}
