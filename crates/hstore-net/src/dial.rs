//! Custom transports, for programs that do not use the operating system's TCP stack.
//!
//! This module is optional: without a [`Dial`], tonic connects directly.
//!
//! Invariant: a dialer's error kind indicates whether the host is up. `ConnectionRefused` means
//! that the host responded but nothing is listening.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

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
pub struct Connector(Arc<dyn Dial>);

impl Connector {
    /// Creates a connector that uses `dial`.
    pub fn new(dial: Arc<dyn Dial>) -> Connector {
        Connector(dial)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Wire>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Box<dyn Wire>>>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = match uri.authority() {
            Some(authority) => self.0.dial(authority.as_str()),
            None => std::future::ready(Err(io::ErrorKind::InvalidInput.into())).boxed(),
        };
        connecting.map(|stream| stream.map(TokioIo::new)).boxed()
    }
}
