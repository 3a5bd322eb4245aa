//! A read-only client for the source etcd, version 3.3 or later.
//!
//! Every RPC has a timeout. Transient errors are retried on the next endpoint, for `RETRY_TIMEOUT`;
//! other errors fail the import.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt as _;
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::ErrorCode;
use hstore_net::tls::Tls;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::watch_request::RequestUnion;
use hstore_proto::etcdserverpb::{
    AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use hstore_proto::mvccpb::KeyValue;
use tokio::time::{Instant, sleep, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use super::auth::{EtcdAuth, SharedToken};
use super::channels::Channels;
use super::endpoint::EtcdEndpoint;
use super::preflight::check_endpoints;
use super::tls::TlsFiles;

/// How long etcd may be unavailable before the import fails. The import can then be resumed.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum size of a response, which holds a page of keys or the events of one revision.
const RESPONSE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Target size of a page.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Key limit of the first page, when value sizes are still unknown.
const PAGE_KEYS_FIRST: i64 = 64;
const PAGE_KEYS_MAX: i64 = 4096;

/// The smallest key. As a range end, it means that there is no upper bound.
const ZERO: Bytes = Bytes::from_static(&[0]);

#[derive(Clone)]
pub(super) struct Etcd {
    channels: Channels,
    auth: EtcdAuth,
    /// The name used in messages.
    pub(super) name: String,
    pub(super) retry_timeout: Duration,
    pub(super) rpc_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EtcdStatus {
    pub(super) cluster_id: u64,
    pub(super) revision: i64,
    pub(super) keys: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SourceLease {
    pub(super) id: i64,
    /// The granted TTL in seconds.
    pub(super) granted: i64,
    /// The remaining TTL, rounded down to whole seconds.
    pub(super) remaining: i64,
}

impl Etcd {
    /// Creates a client and runs the preflight checks. Sends no RPC.
    pub(super) async fn connect(
        endpoints: &[String],
        files: &TlsFiles,
        user: Option<AuthenticateRequest>,
    ) -> Result<Etcd, CodedError> {
        let sources: Result<Vec<EtcdEndpoint>, CodedError> = endpoints
            .iter()
            .map(|text| EtcdEndpoint::parse(text, files.any_set()))
            .collect();
        let sources = sources?;
        let is_encrypted = sources.iter().any(|source| source.is_encrypted);
        if files.any_set() && !is_encrypted {
            let message = "--cacert, --cert and --key require an https:// endpoint";
            return Err(CodedError::new(ErrorCode::InvalidArgument, message));
        }
        let tls = is_encrypted.then(|| files.read()).transpose()?;
        Etcd::with_tls(&endpoints.join(","), &sources, tls.as_ref(), files, user).await
    }

    /// Like [`Etcd::connect`], with the loaded configuration of `files`.
    pub(super) async fn with_tls(
        label: &str,
        sources: &[EtcdEndpoint],
        tls: Option<&Tls>,
        files: &TlsFiles,
        user: Option<AuthenticateRequest>,
    ) -> Result<Etcd, CodedError> {
        let channels = Channels::new(sources, tls, user.is_some())?;
        check_endpoints(sources, tls, files, user.is_some()).await?;
        Ok(Etcd {
            channels,
            auth: EtcdAuth::new(user),
            name: format!("etcd at {label}"),
            retry_timeout: RETRY_TIMEOUT,
            rpc_timeout: RPC_TIMEOUT,
        })
    }

    /// Returns whether etcd has demanded a login, and accepted it.
    pub(super) fn has_logged_in(&self) -> bool {
        self.auth.has_token()
    }

    pub(super) fn channel(&self) -> InterceptedService<Channel, SharedToken> {
        InterceptedService::new(self.channels.current(), self.auth.token.clone())
    }

    fn kv(&self) -> KvClient<InterceptedService<Channel, SharedToken>> {
        KvClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the cluster ID, revision and key count, using a linearizable read.
    pub(super) async fn status(&self) -> Result<EtcdStatus, CodedError> {
        let request = RangeRequest {
            key: ZERO,
            range_end: ZERO,
            count_only: true,
            ..RangeRequest::default()
        };
        let response = self.range(request).await?;
        let header = response.header.unwrap_or_default();
        Ok(EtcdStatus {
            cluster_id: header.cluster_id,
            revision: header.revision,
            keys: response.count,
        })
    }

    /// Returns a paginated reader of all keys at `revision`, in key order.
    pub(super) fn pages(&self, revision: i64) -> SourcePages {
        SourcePages {
            etcd: self.clone(),
            revision,
            next: Some(ZERO),
            limit: PAGE_KEYS_FIRST,
        }
    }

    /// Returns the IDs of all leases.
    pub(super) async fn leases(&self) -> Result<Vec<i64>, CodedError> {
        let list = || async {
            LeaseClient::new(self.channel())
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
                .lease_leases(LeaseLeasesRequest {})
                .await
        };
        let response = self.with_retries("list its leases", list).await?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Returns a lease, or `None` if it has expired or was revoked.
    pub(super) async fn lease(&self, id: i64) -> Result<Option<SourceLease>, CodedError> {
        let call = || async {
            LeaseClient::new(self.channel())
                .lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })
                .await
        };
        let response = self.with_retries("report a lease TTL", call).await?;
        Ok(
            (response.ttl >= 0 && response.granted_ttl > 0).then_some(SourceLease {
                id,
                granted: response.granted_ttl,
                remaining: response.ttl,
            }),
        )
    }

    /// Watches all keys, starting at revision `from`.
    pub(super) async fn watch(&self, from: i64) -> Result<Streaming<WatchResponse>, CodedError> {
        let create = WatchCreateRequest {
            key: ZERO,
            range_end: ZERO,
            start_revision: from,
            progress_notify: true,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let call = || async {
            let request = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create.clone())),
            };
            // Keep the request stream open, because closing it would end the watch.
            let requests = futures::StreamExt::chain(
                futures::stream::iter([request]),
                futures::stream::pending(),
            );
            WatchClient::new(self.channel())
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
                .watch(requests)
                .await
        };
        // The token may have expired during the previous watch, and a watch does not report why it
        // was denied. Refresh the token with a unary RPC.
        if self.auth.has_user() {
            self.auth.clear_token();
            let _status = self.status().await?;
        }
        self.with_retries("start a watch", call).await
    }

    /// Uses the next endpoint from now on. For callers that stop waiting before an RPC times out.
    pub(super) fn fail_over(&self) {
        self.channels.fail_over(self.channels.position());
    }

    pub(super) fn timeout_error(&self) -> CodedError {
        coded_error!(
            Unreachable,
            "{} has not responded for {} s",
            self.name,
            RETRY_TIMEOUT.as_secs()
        )
        .hint("run the same command again to resume")
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, CodedError> {
        let call = || async { self.kv().range(request.clone()).await };
        self.with_retries("be read", call).await
    }

    pub(super) async fn with_retries<T, F>(
        &self,
        action: &str,
        call: impl Fn() -> F,
    ) -> Result<T, CodedError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.retry_timeout;
        let mut logged_in = false;
        loop {
            let position = self.channels.position();
            let last_error = match timeout(self.rpc_timeout, call().map_err(with_auth_code)).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) if !logged_in && self.auth.needs_login(&status) => {
                    match timeout(RPC_TIMEOUT, self.auth.login(self.channels.current())).await {
                        Ok(Ok(())) => {
                            logged_in = true;
                            continue;
                        }
                        Ok(Err(status)) if !is_transient(&status) => {
                            return Err(self.status_error("authenticate the user", &status));
                        }
                        Ok(Err(status)) => status.message().to_owned(),
                        Err(_elapsed) => "authentication timed out".to_owned(),
                    }
                }
                Ok(Err(status)) if !is_transient(&status) => {
                    return Err(self.status_error(action, &status));
                }
                Ok(Err(status)) => status.message().to_owned(),
                Err(_elapsed) => format!("no response within {} s", self.rpc_timeout.as_secs()),
            };
            self.channels.fail_over(position);
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(coded_error!(
                    Unreachable,
                    "{} cannot {action}: {last_error}",
                    self.name
                )
                .hint("run the same command again to resume"));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn status_error(&self, action: &str, status: &Status) -> CodedError {
        let message = format!("{} cannot {action}: {}", self.name, status.message());
        match status.code() {
            Code::OutOfRange => compacted_error(message),
            Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument => {
                CodedError::new(ErrorCode::PermissionDenied, message).hint(
                    "pass --user NAME --password-file FILE for an etcd user that can read all keys",
                )
            }
            _other => CodedError::new(ErrorCode::Unreachable, message),
        }
    }
}

pub(super) fn compacted_error(message: String) -> CodedError {
    CodedError::new(ErrorCode::Compacted, message)
        .hint("remove the data directory and start over, or increase etcd's compaction retention")
}

/// The Maintenance service reports an unknown user as a failed precondition. In older releases,
/// its authentication errors have no code.
fn with_auth_code(status: Status) -> Status {
    let message = status.message();
    if message.starts_with("auth: ") || message == "etcdserver: user name not found" {
        return Status::permission_denied(message);
    }
    status
}

fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::ResourceExhausted
    )
}

/// Reads etcd's keys at one revision, adapting the page size to the size of the records.
pub(super) struct SourcePages {
    etcd: Etcd,
    revision: i64,
    next: Option<Bytes>,
    limit: i64,
}

impl SourcePages {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, CodedError> {
        let Some(key) = self.next.clone() else {
            return Ok(None);
        };
        let request = RangeRequest {
            key,
            range_end: ZERO,
            revision: self.revision,
            limit: self.limit,
            ..RangeRequest::default()
        };
        let response = self.etcd.range(request).await?;
        let last = response.kvs.last().filter(|_| response.more);
        self.next = last.map(|pair| [&pair.key[..], &[0]].concat().into());
        let bytes: usize = response
            .kvs
            .iter()
            .map(|pair| pair.key.len() + pair.value.len() + 64)
            .sum();
        let bytes_per_key = (bytes / response.kvs.len().max(1)).max(1);
        let fits = i64::try_from(PAGE_BYTES / bytes_per_key).unwrap_or(PAGE_KEYS_MAX);
        self.limit = fits.clamp(1, (self.limit * 4).min(PAGE_KEYS_MAX));
        Ok(Some(response.kvs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn login_is_retried_after_a_transient_failure() {
        // The port is bound but not listening, so every login fails as unavailable.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let endpoints = [socket.local_addr().unwrap().to_string()];
        let files = TlsFiles::default();
        let user = Some(AuthenticateRequest::default());
        let etcd = Etcd::connect(&endpoints, &files, user).await.unwrap();
        let calls = std::cell::Cell::new(0);
        let call = || async {
            match calls.replace(calls.get() + 1) {
                0 | 1 => Err(Status::unauthenticated("expired")),
                _ => Ok(Response::new(())),
            }
        };
        assert_eq!(etcd.with_retries("be read", call).await, Ok(()));
    }
}
