//! The HTTP/1.1 client that `object_store` uses for S3.
//!
//! Invariants:
//! - Every wait has a timeout, and a connection closes when its request is dropped.
//! - Redirects are not followed, so requests only go to the configured endpoint.

use std::error::Error;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream;
use hstore_net::dns::await_lookup;
use hstore_net::tcp::Tcp;
use hstore_net::tls::Failure;
use hstore_net::x509::Verifier;
use http::header::{HOST, HeaderValue};
use http::{Method, Uri};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, crypto};
use tokio_util::task::AbortOnDropHandle;

/// The time allowed for a response to begin, and for each part of its body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces `TIMEOUT` while the service joins the parts of an upload. The caller knows the object's
/// size, and sets a lower limit.
const COMPLETION_TIMEOUT: Duration = Duration::from_hours(1);

/// An upload gets additional time for its size at this rate.
const BYTES_PER_SECOND_MIN: usize = 256 * 1024;

/// Further idle connections are closed.
const IDLE_MAX: usize = 16;

type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Pool::default()))
    }
}

/// Returns whether `url` is an HTTP or HTTPS URL with a valid host and port and no user.
pub(super) fn is_endpoint(url: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|uri| {
        let has_valid_port =
            uri.port().is_some() || uri.authority().map(http::uri::Authority::as_str) == uri.host();
        matches!(uri.scheme_str(), Some("http" | "https")) && has_valid_port && !url.contains('@')
    })
}

/// The idle connections to one endpoint.
#[derive(Clone, Debug, Default)]
struct Pool {
    idle: Arc<Mutex<Vec<Connection>>>,
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
}

#[derive(Debug)]
struct Connection {
    sender: SendRequest<HttpRequestBody>,
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

impl HttpService for Pool {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
    {
        let upload_s = request.body().content_length() / BYTES_PER_SECOND_MIN;
        let limit = response_timeout(&request) + Duration::from_secs(upload_s as u64);
        Box::pin(async move {
            let idle = self.take();
            if idle.is_none() {
                await_lookup(request.uri().host().as_slice()).await;
            }
            timeout(limit, self.send(idle, request))
                .await
                .map_err(timed_out)?
        })
    }
}

impl Pool {
    async fn send(
        &self,
        idle: Option<Connection>,
        mut request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        let limit = response_timeout(&request);
        let mut connection = if let Some(connection) = idle {
            connection
        } else {
            let connected = self.open(&uri).await;
            connected.map_err(|error| HttpError::new_boxed(HttpErrorKind::Connect, error))?
        };
        let host = uri.authority().map(|it| HeaderValue::from_str(it.as_str()));
        if let Some(Ok(host)) = host {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        *request.uri_mut() = uri
            .path_and_query()
            .cloned()
            .map(Uri::from)
            .unwrap_or_default();
        let response = connection.sender.send_request(request).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        Ok(response.map(|body| self.body(body, connection, limit)))
    }

    /// Wraps a response body, and returns its connection to the pool when it ends.
    fn body(&self, body: Incoming, connection: Connection, limit: Duration) -> HttpResponseBody {
        if body.is_end_stream() {
            self.release(connection);
            return Vec::new().into();
        }
        let next = move |(mut body, connection, pool): (Incoming, Connection, Pool)| async move {
            match timeout(limit, body.frame()).await.map_err(timed_out)? {
                Some(Ok(frame)) => Ok(Some((frame, (body, connection, pool)))),
                Some(Err(error)) => Err(HttpError::new(HttpErrorKind::Interrupted, error)),
                None => {
                    pool.release(connection);
                    Ok(None)
                }
            }
        };
        let frames = stream::try_unfold((body, connection, self.clone()), next);
        HttpResponseBody::new(StreamBody::new(frames))
    }

    fn take(&self) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|connection| !connection.sender.is_closed());
        let ready = idle.iter().rposition(|it| it.sender.is_ready())?;
        Some(idle.remove(ready))
    }

    fn release(&self, connection: Connection) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    async fn open(&self, uri: &Uri) -> Result<Connection, BoxError> {
        let host = uri.host().ok_or("the URL has no host")?;
        let host = host.trim_matches(['[', ']']);
        let is_tls = uri.scheme_str() != Some("http");
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let stream = Tcp::default().connect(host, port).await?;
        if !is_tls {
            return start(stream).await;
        }
        let connector = TlsConnector::from(self.tls.get_or_init(tls_config).clone());
        let name = ServerName::try_from(host.to_owned())?;
        match connector.connect(name, stream).await {
            Ok(stream) => start(stream).await,
            Err(error) => Err(Failure::find(&error).map_or(error.into(), |it| it.cause.into())),
        }
    }
}

fn response_timeout(request: &HttpRequest) -> Duration {
    let query = request.uri().query().unwrap_or_default();
    if request.method() == Method::POST && query.contains("uploadId=") {
        COMPLETION_TIMEOUT
    } else {
        TIMEOUT
    }
}

async fn start(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection, BoxError> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    Ok(Connection {
        sender,
        _task: AbortOnDropHandle::new(tokio::spawn(connection)),
    })
}

/// Trusts the system's CAs, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
fn tls_config() -> Arc<ClientConfig> {
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_details(provider, hstore_net::clock::time_provider());
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.expect("ring supports the default versions");
    let verifier = Arc::new(Verifier::system());
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Arc::new(builder.with_no_client_auth())
}

fn timed_out(_elapsed: tokio::time::error::Elapsed) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Timeout, "the request timed out".into())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_completion_of_an_upload_may_take_minutes() {
        for (query, is_awaited) in [("uploadId=1", true), ("uploads=", false)] {
            let pool = Pool::default();
            let (client, mut server) = tokio::io::duplex(4096);
            let mut connection = start(client).await.unwrap();
            connection.sender.ready().await.unwrap();
            pool.release(connection);
            tokio::spawn(async move {
                for part in ["HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n", "x"] {
                    tokio::time::sleep(Duration::from_mins(3)).await;
                    let _closed = server.write_all(part.as_bytes()).await;
                }
            });
            let request = http::Request::post(format!("/object?{query}"));
            let request = request.body(HttpRequestBody::empty()).unwrap();
            let body = async { pool.call(request).await?.into_body().bytes().await };
            assert_eq!(body.await.is_ok(), is_awaited, "{query}");
        }
    }
}
