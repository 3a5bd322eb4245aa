//! Blocking gRPC and HTTP clients. They bypass `hstore-client` to behave like third-party programs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::Tls;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use hstore_proto::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, Member, MemberListRequest, PutRequest, RangeRequest,
    RangeResponse, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
    cluster_client, request_op,
};
use hstore_proto::hstore::v1::cluster_client::ClusterClient;
use hstore_proto::hstore::v1::node_client::NodeClient;
use hstore_proto::hstore::v1::{
    DescribeRequest, MemberStatus, NodeStatusRequest, NodeStatusResponse,
};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::fleet::NodeConnection;

/// The default RPC timeout.
const DEADLINE: Duration = Duration::from_secs(10);
/// Large enough for a page of large values.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Keys in a page of a scan.
const PAGE_KEYS: i64 = 2_000;

/// A connection to one node.
pub struct Kv {
    runtime: Runtime,
    channel: Channel,
    client: KvClient<Channel>,
}

impl Kv {
    /// Creates a client that connects on first use.
    pub fn connect(address: &str) -> Kv {
        Kv::over(|| endpoint(address).connect_lazy())
    }

    /// Like `connect`, for a node that may require TLS.
    pub fn with_tls(address: SocketAddr, tls: Option<&Tls>) -> Kv {
        Kv::over(|| NodeConnection::with_tls(address, tls).channel())
    }

    fn over(connect: impl FnOnce() -> Channel) -> Kv {
        let runtime = runtime();
        let channel = runtime.block_on(async { connect() });
        let client = KvClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Kv {
            runtime,
            channel,
            client,
        }
    }

    pub fn members(&self) -> Result<Vec<Member>, Status> {
        let mut client = cluster_client::ClusterClient::new(self.channel.clone());
        let call = client.member_list(MemberListRequest { linearizable: true });
        Ok(self.runtime.block_on(within(DEADLINE, call))?.members)
    }

    pub fn status(&self) -> Result<StatusResponse, Status> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        self.runtime
            .block_on(within(DEADLINE, client.status(StatusRequest {})))
    }

    /// Writes a key and returns the revision.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Status> {
        self.put_within(key, value, DEADLINE)
    }

    /// Like `put`, with a custom deadline that is also sent to the server.
    pub fn put_within(
        &mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        deadline: Duration,
    ) -> Result<i64, Status> {
        let mut request = Request::new(PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        });
        request.set_timeout(deadline);
        let call = self.client.put(request);
        let response = self.runtime.block_on(within(deadline, call))?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    pub fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let mut request = Request::new(request);
        request.set_timeout(DEADLINE);
        let call = self.client.range(request);
        self.runtime.block_on(within(DEADLINE, call))
    }

    pub fn get(&mut self, key: &str) -> Result<Option<Bytes>, Status> {
        self.get_within(key, DEADLINE)
    }

    /// Like `get`, with a custom deadline that is also sent to the server.
    pub fn get_within(&mut self, key: &str, deadline: Duration) -> Result<Option<Bytes>, Status> {
        self.value(point_read(key), deadline)
    }

    /// Reads the node's local value, which may be stale.
    pub fn get_serializable(&mut self, key: &str) -> Result<Option<Bytes>, Status> {
        let mut request = point_read(key);
        request.get_mut().serializable = true;
        self.value(request, DEADLINE)
    }

    /// Reads a value with an authentication token.
    pub fn get_as(&mut self, token: &str, key: &str) -> Result<Option<Bytes>, Status> {
        self.get_with("token", token, key)
    }

    /// Reads a value, sending `name` and `value` as request metadata.
    pub fn get_with(
        &mut self,
        name: &'static str,
        value: &str,
        key: &str,
    ) -> Result<Option<Bytes>, Status> {
        let mut request = point_read(key);
        let value = value.parse().expect("metadata is text");
        request.metadata_mut().insert(name, value);
        self.value(request, DEADLINE)
    }

    fn value(
        &mut self,
        mut request: Request<RangeRequest>,
        deadline: Duration,
    ) -> Result<Option<Bytes>, Status> {
        request.set_timeout(deadline);
        let call = self.client.range(request);
        let response = self.runtime.block_on(within(deadline, call))?;
        Ok(response.kvs.into_iter().next().map(|pair| pair.value))
    }

    pub fn compact(&mut self, revision: i64) -> Result<(), Status> {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        let response = self.runtime.block_on(self.client.compact(request))?;
        drop(response);
        Ok(())
    }

    pub fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let mut request = Request::new(request);
        request.set_timeout(DEADLINE);
        let call = self.client.txn(request);
        self.runtime.block_on(within(DEADLINE, call))
    }

    /// Returns the total number of keys.
    pub fn count(&mut self) -> Result<i64, Status> {
        let response = self.range(RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            count_only: true,
            ..RangeRequest::default()
        })?;
        Ok(response.count)
    }

    /// Returns all pairs under `prefix`. The read is linearizable and paginated at one revision.
    pub fn scan(&mut self, prefix: &[u8]) -> Result<BTreeMap<Bytes, Bytes>, Status> {
        let mut pairs = BTreeMap::new();
        let (mut from, end) = prefix_range(prefix);
        let mut revision = 0;
        loop {
            let response = self.range(RangeRequest {
                key: from,
                range_end: end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..RangeRequest::default()
            })?;
            if revision == 0 {
                revision = response.header.map_or(0, |header| header.revision);
            }
            let last = response.kvs.last().map(|pair| pair.key.clone());
            pairs.extend(response.kvs.into_iter().map(|pair| (pair.key, pair.value)));
            match last {
                Some(last) if response.more => {
                    let mut next = last.to_vec();
                    next.push(0);
                    from = next.into();
                }
                _ => return Ok(pairs),
            }
        }
    }
}

fn point_read(key: &str) -> Request<RangeRequest> {
    Request::new(RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..RangeRequest::default()
    })
}

pub fn put_op(key: String, value: impl AsRef<[u8]>) -> RequestOp {
    let put = PutRequest {
        key: key.into(),
        value: Bytes::copy_from_slice(value.as_ref()),
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(request_op::Request::RequestPut(put)),
    }
}

/// Builds an unconditional transaction.
pub fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

#[track_caller]
pub fn assert_code(status: &Status, grpc: Code, hstore: &str) {
    assert_eq!(code_of(status), (grpc, hstore.to_owned()), "{status}");
}

/// Logs in and returns the token.
pub fn authenticate(address: &str, name: &str, password: &str) -> Result<String, Status> {
    runtime().block_on(async {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let mut client = AuthClient::new(endpoint(address).connect_lazy());
        let response = within(DEADLINE, client.authenticate(request)).await?;
        Ok(response.token)
    })
}

/// Returns the gRPC status code and the hstore error code.
pub fn code_of(status: &Status) -> (Code, String) {
    let code = status.metadata().get("hstore-code");
    let code = code.and_then(|code| code.to_str().ok()).unwrap_or_default();
    (status.code(), code.to_owned())
}

/// Returns the node's view of the members, or `None` if the request fails.
pub fn members(address: &str) -> Option<Vec<MemberStatus>> {
    runtime().block_on(async {
        let call = async {
            let channel = endpoint(address).connect().await.ok()?;
            let mut stream = ClusterClient::new(channel)
                .describe(DescribeRequest::default())
                .await
                .ok()?
                .into_inner();
            Some(stream.message().await.ok()??.members)
        };
        tokio::time::timeout(DEADLINE, call).await.ok()?
    })
}

/// Returns the node's status, or `None` if the request fails.
pub fn status(address: &str) -> Option<NodeStatusResponse> {
    runtime().block_on(async {
        let call = async {
            let channel = endpoint(address).connect().await.ok()?;
            let response = NodeClient::new(channel).status(NodeStatusRequest {}).await;
            Some(response.ok()?.into_inner())
        };
        tokio::time::timeout(DEADLINE, call).await.ok()?
    })
}

pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime starts")
}

pub fn endpoint(address: &str) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}"))
        .expect("valid URI")
        .connect_timeout(Duration::from_secs(2))
        .tcp_nodelay(true)
}

/// Cancels `call` five seconds after `deadline`, so that the server can enforce the deadline first.
async fn within<T>(
    deadline: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(deadline + Duration::from_secs(5), call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::cancelled("the node missed the deadline")),
    }
}

fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return (Bytes::copy_from_slice(prefix), end.into());
        }
    }
    (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
}

/// Sends an HTTP request such as `GET /health`, and returns the status code and the body.
pub fn http(address: &str, request: &str, body: &str) -> (u16, String) {
    http_with(address, request, &[], body)
}

/// Like `http`, with additional header lines.
pub fn http_with(address: &str, request: &str, headers: &[&str], body: &str) -> (u16, String) {
    use std::io::Write as _;
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(super::TIMEOUT)).unwrap();
    let length = body.len();
    let start = format!("{request} HTTP/1.0\r\ncontent-length: {length}");
    let request = [&[start.as_str()], headers, &["", body]]
        .concat()
        .join("\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        body.to_owned(),
    )
}
