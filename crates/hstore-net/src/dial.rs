//! Custom transports, for programs that do not use the operating system's TCP stack.
//!
//! This module is optional: without a [`Dial`], a client uses TCP.
//!
//! Invariant: a dialer's error kind indicates whether the host is up. `ConnectionRefused` means
//! that the host responded but nothing is listening.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

use crate::address::Address;
use crate::dns::Resolver;

/// An ordered, bidirectional byte stream, such as a TCP connection.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

/// Opens connections to nodes.
pub trait Dial: Send + Sync + 'static {
    /// Connects to `host:port`. The caller enforces the timeout by dropping the future.
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>>;
}

/// Adapts a [`Dial`] for tonic's `connect_with_connector`.
#[derive(Clone)]
pub struct Connector {
    dial: Arc<dyn Dial>,
    /// The host whose lookup precedes each connection.
    host: Option<String>,
    lookup: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Connector {
    /// Creates a connector that uses `dial`.
    pub fn new(dial: Arc<dyn Dial>) -> Connector {
        Connector {
            dial,
            host: None,
            lookup: None,
        }
    }

    /// Becomes ready only once `address` has been looked up. tonic starts its connect timeout after
    /// that.
    #[must_use]
    pub fn after_lookup(mut self, address: &Address) -> Connector {
        self.host = Some(address.host().to_owned());
        self
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Wire>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Box<dyn Wire>>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(host) = &self.host {
            let lookup = self.lookup.get_or_insert_with(|| {
                let lookup = Resolver::default().host(host);
                // An error here would close the channel for good, so the dialer reports it.
                async move { drop(lookup.answer().await) }.boxed().shared()
            });
            ready!(lookup.poll_unpin(context));
            self.lookup = None;
        }
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = match uri.authority() {
            Some(authority) => self.dial.dial(authority.as_str()),
            None => std::future::ready(Err(io::ErrorKind::InvalidInput.into())).boxed(),
        };
        connecting.map(|stream| stream.map(TokioIo::new)).boxed()
    }
}
