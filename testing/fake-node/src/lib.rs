//! A scripted node for the tests of the client library and the CLI. Each read or write consumes the
//! next [`Step`], and each watch the next list of [`WatchStep`]s.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

pub mod fixtures;
mod state;
mod tls;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{FutureExt as _, StreamExt as _, stream};
use hstore_core::error::ErrorCode;
use hstore_proto::status::failure;
use prost::Message;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::Grpc;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use state::Kind;
pub use state::{STORED_REVISION, State, Step, WatchStep};
pub use tls::Ca;

/// A server on a loopback port. It stops when dropped.
pub struct FakeNode {
    /// The address, as `host:port`.
    pub address: String,
    state: Arc<Mutex<State>>,
    tasks: JoinSet<()>,
}

impl FakeNode {
    /// Starts a node that follows `steps` and lets all later requests succeed.
    pub fn start(steps: &[Step]) -> FakeNode {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = incoming.local_addr().unwrap().to_string();
        let state = Arc::new(Mutex::new(State::default()));
        state.lock().unwrap().steps.extend(steps);
        let shared = Arc::clone(&state);
        let node_id = state::node_id(&address);
        let service = service_fn(move |request| {
            let state = Arc::clone(&shared);
            Call { state, request }
                .route(node_id)
                .map(Ok::<_, Infallible>)
        });
        let serve = Server::builder().serve_with_incoming(service, incoming);
        let mut tasks = JoinSet::new();
        tasks.spawn(serve.map(Result::unwrap));
        FakeNode {
            address,
            state,
            tasks,
        }
    }

    /// Locks the node's state, to change its behavior or to inspect the requests it received.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

struct Call {
    state: Arc<Mutex<State>>,
    request: http::Request<Body>,
}

impl Call {
    /// Routes by path, because the generated service traits would require every method.
    async fn route(self, node_id: u64) -> http::Response<Body> {
        use Kind::{Login, Other, Read, Watch, Write};
        let (is_etcd, auth_enabled) = {
            let state = self.state.lock().unwrap();
            (state.is_etcd, state.auth_enabled)
        };
        match self.request.uri().path() {
            path if is_etcd && path.starts_with("/hstore") => Status::unimplemented("").into_http(),
            "/etcdserverpb.Auth/Authenticate" if !auth_enabled => {
                failure(ErrorCode::AuthNotEnabled, "scripted error").into_http()
            }
            "/etcdserverpb.Auth/Authenticate" => self.unary(Login, |_, ()| state::token()).await,
            "/etcdserverpb.Cluster/MemberList" => self.unary(Other, State::member_list).await,
            "/etcdserverpb.KV/DeleteRange" => self.unary(Write, State::delete_range).await,
            "/etcdserverpb.KV/Put" => self.unary(Write, State::put).await,
            "/etcdserverpb.KV/Range" => self.unary(Read, State::range).await,
            "/etcdserverpb.KV/Txn" => self.unary(Write, State::txn).await,
            "/etcdserverpb.Lease/LeaseGrant" => self.unary(Other, |_, ()| state::lease()).await,
            "/etcdserverpb.Maintenance/HashKV" => self.unary(Other, |state, ()| state.hash).await,
            "/etcdserverpb.Watch/Watch" => {
                assert_eq!(self.request.headers()["hasleader"], "true");
                self.streaming(Watch, State::watch).await
            }
            "/hstore.v1.Cluster/Describe" => self.unary(Other, State::describe).await,
            "/hstore.v1.Discovery/Probe" => {
                // Like a login, it needs no token.
                self.streaming(Login, move |state: &mut State, ()| {
                    vec![Ok(state.probe(node_id))]
                })
                .await
            }
            "/hstore.v1.Node/Status" => self.unary(Other, State::status).await,
            "/etcdserverpb.Cluster/MemberPromote"
            | "/etcdserverpb.Cluster/MemberRemove"
            | "/hstore.v1.Settings/Change" => self.unary(Write, |_, ()| ()).await,
            _ => Status::unimplemented("").into_http(),
        }
    }

    async fn unary<Q: Message + Default + 'static, R: Message + 'static>(
        self,
        kind: Kind,
        respond: fn(&mut State, Q) -> R,
    ) -> http::Response<Body> {
        let once = move |state: &mut State, request| vec![Ok(respond(state, request))];
        self.streaming(kind, once).await
    }

    async fn streaming<Q: Message + Default + 'static, R: Message + 'static>(
        self,
        kind: Kind,
        respond: impl Fn(&mut State, Q) -> Vec<Result<R, Status>> + Copy + Send,
    ) -> http::Response<Body> {
        let Call { state, request } = self;
        let service = service_fn(move |mut request: Request<Streaming<Q>>| {
            let state = Arc::clone(&state);
            async move {
                let message = request.get_mut().message().await?.unwrap();
                let step = state.lock().unwrap().admit(kind, request.metadata());
                match step {
                    Step::Succeed => {}
                    Step::Reset => return Err(Status::unavailable("connection reset")),
                    Step::Reject(code) => return Err(failure(code, "scripted error")),
                    Step::Hang => std::future::pending().await,
                }
                let responses = respond(&mut state.lock().unwrap(), message);
                // A watch stays open. Holding the request stream keeps the client's half open too.
                let tail = stream::pending().take(usize::from(kind == Kind::Watch));
                let responses = stream::iter(responses).chain(tail).map(move |response| {
                    let _open = &request;
                    response
                });
                Ok(Response::new(responses))
            }
        });
        let mut grpc = Grpc::new(ProstCodec::<R, Q>::new());
        grpc.streaming(service, request).await
    }
}
