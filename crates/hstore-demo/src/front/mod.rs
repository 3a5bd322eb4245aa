//! The demo's HTTP server. It serves the control panel and its API, and proxies other requests to a
//! running node, so the dashboard survives the failure of any node.
//!
//! Invariants:
//! - It listens on loopback only, and serves only its owner and root.
//! - It rejects unknown `Host` headers and cross-origin requests with side effects.
//! - The number of connections and the sizes of headers and bodies are bounded.
//! - Manual actions are rejected while a story is running.

mod command;
mod forward;
mod response;

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hstore_api::{HostGuard, Problem, check_origin};
use hstore_client::Client;
use hstore_core::error::ErrorCode;
use hstore_term::{CommandError, command_error};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::body::Body;

use self::command::PanelCommand;
use super::cluster::DemoCluster;
use super::owner::is_owners;
use super::story::{self, Pace, StepState, Story, StoryReport};
use super::workload::Recorder;

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 128;
const HEAD_BYTES_MAX: usize = 16 * 1024;
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct Frontend {
    cluster: Arc<DemoCluster>,
    recorder: Arc<Recorder>,
    client: Client,
    guard: HostGuard,
    /// The report of the current or most recent story.
    report: watch::Sender<Option<StoryReport>>,
    story_task: Mutex<JoinSet<()>>,
}

/// Binds a loopback port. Port 0 selects a free one.
pub(super) fn bind(port: u16) -> Result<(TcpListener, SocketAddr), CommandError> {
    let bind_error = |error: std::io::Error| {
        command_error!(
            PortInUse,
            "cannot serve the demo dashboard on port {port}: {error}"
        )
        .hint("omit --port to use a free port")
    };
    let listener = hstore_api::listen(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into());
    let listener = listener
        .and_then(TcpListener::from_std)
        .map_err(bind_error)?;
    let address = listener.local_addr().map_err(bind_error)?;
    Ok((listener, address))
}

impl Frontend {
    pub(super) fn new(
        cluster: Arc<DemoCluster>,
        recorder: Arc<Recorder>,
        client: Client,
    ) -> Frontend {
        Frontend {
            cluster,
            recorder,
            client,
            guard: HostGuard::new("localhost", &[]),
            report: watch::Sender::new(None),
            story_task: Mutex::default(),
        }
    }

    /// Accepts connections. Dropping the future closes all of them.
    pub(super) async fn serve(self: Arc<Frontend>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                Some(_ended) = connections.join_next() => continue,
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            };
            match accepted {
                Ok((stream, _from)) if is_owners(&stream) => {
                    connections.spawn(Arc::clone(&self).serve_connection(stream));
                }
                Ok(_another_user) => {}
                Err(_error) => sleep(ACCEPT_BACKOFF).await,
            }
        }
    }

    async fn serve_connection(self: Arc<Frontend>, stream: TcpStream) {
        let service = service_fn(move |request| {
            let frontend = Arc::clone(&self);
            async move { Ok::<_, Infallible>(frontend.handle(request).await) }
        });
        let served = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .half_close(false)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = served.await {
            tracing::debug!(%error, "connection failed");
        }
    }

    async fn handle(self: &Arc<Frontend>, request: Request<Incoming>) -> Response<Body> {
        match self.route(request).await {
            Ok(response) => response,
            Err(problem) => {
                let mut response = problem.response();
                // Only a node knows what has become of a write.
                response
                    .headers_mut()
                    .remove(hstore_proto::metadata::OUTCOME);
                response::with_security_headers(response)
            }
        }
    }

    async fn route(
        self: &Arc<Frontend>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Problem> {
        self.guard.check_host(&request)?;
        let path = request.uri().path();
        if !path.starts_with("/demo") {
            return self.forward(request).await;
        }
        if path == "/demo/act" {
            require_method(&request, &Method::POST)?;
            check_origin(&request)?;
            let command = PanelCommand::read(request).await?;
            self.execute(command)
                .await
                .map_err(|error| Problem::new(error.code, error.to_string()))?;
            return Ok(response::json("{}"));
        }
        let response = match path {
            "/demo" | "/demo/" => panel_page(),
            "/demo.js" => response::text("text/javascript; charset=utf-8", include_str!("demo.js")),
            "/demo.css" => response::text("text/css; charset=utf-8", include_str!("demo.css")),
            "/demo/state" => response::json(self.state()),
            "/demo/events" => {
                let frontend = Arc::clone(self);
                response::events(Arc::new(move || frontend.state()))
            }
            _ => {
                let message = format!("unknown path {path}");
                return Err(Problem::new(ErrorCode::NoSuchPath, message));
            }
        };
        require_method(&request, &Method::GET)?;
        Ok(response)
    }

    /// Proxies a request to a node. `/` falls back to the standalone panel if no node serves it.
    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Body>, Problem> {
        let is_home = request.uri().path() == "/" && request.method() == Method::GET;
        let forwarded = forward::forward(&self.cluster, request).await;
        match forwarded {
            Ok(response) if !(is_home && response.status() == hyper::StatusCode::NOT_FOUND) => {
                Ok(response)
            }
            _ if is_home => Ok(panel_page()),
            forwarded => forwarded,
        }
    }

    async fn execute(self: &Arc<Frontend>, command: PanelCommand) -> Result<(), CommandError> {
        match command {
            PanelCommand::StartStory { story, pace } => {
                let story = story::find(&story)
                    .ok_or_else(|| command_error!(InvalidArgument, "unknown story {story:?}"))?;
                self.start_story(story, pace)
            }
            PanelCommand::StopStory => self.stop_story().await,
            PanelCommand::Action(action) => {
                if self.is_story_running() {
                    let message = "a story is running; stop it or wait for it to finish";
                    return Err(CommandError::new(ErrorCode::Conflict, message));
                }
                action.perform(&self.cluster).await
            }
        }
    }

    fn start_story(
        self: &Arc<Frontend>,
        story: &'static Story,
        pace: Pace,
    ) -> Result<(), CommandError> {
        let mut runner = self.story_task();
        if !runner.is_empty() {
            return Err(command_error!(Conflict, "another story is running"));
        }
        let frontend = Arc::clone(self);
        runner.spawn(async move {
            let on_progress = |report: &StoryReport| {
                frontend.report.send_replace(Some(report.clone()));
            };
            // `on_progress` also receives the final report.
            let _result = story::run(
                story,
                pace,
                &frontend.cluster,
                &frontend.recorder,
                &frontend.client,
                on_progress,
            )
            .await;
        });
        Ok(())
    }

    async fn stop_story(&self) -> Result<(), CommandError> {
        // Dropping the set aborts the story.
        if std::mem::take(&mut *self.story_task()).is_empty() {
            return Err(command_error!(Conflict, "no story is running"));
        }
        self.report.send_modify(|report| {
            let steps = report.iter_mut().flat_map(|report| &mut report.steps);
            for step in steps.filter(|step| step.state == StepState::Waiting) {
                step.state = StepState::Broken;
                "the story was stopped here".clone_into(&mut step.note);
            }
        });
        self.cluster.heal().await
    }

    fn is_story_running(&self) -> bool {
        !self.story_task().is_empty()
    }

    /// Locks the set that holds the task of the running story, if there is one.
    fn story_task(&self) -> MutexGuard<'_, JoinSet<()>> {
        let mut tasks = self
            .story_task
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        tasks.try_join_next();
        tasks
    }

    /// Returns the control panel's state as JSON.
    fn state(&self) -> String {
        let stories =
            story::ALL.map(|story| serde_json::json!({ "name": story.name, "title": story.title }));
        let (leader, nodes) = {
            let view = self.cluster.view();
            let view = view.borrow();
            (view.leader(), view.nodes.clone())
        };
        let state = serde_json::json!({
            "nodes": nodes,
            "leader": leader,
            "links": self.cluster.network().faulty_links(),
            "writes": self.recorder.report(),
            "stories": stories,
            "telling": self.is_story_running(),
            "told": *self.report.borrow(),
        });
        state.to_string()
    }
}

/// Returns a standalone page that contains only the control panel.
fn panel_page() -> Response<Body> {
    response::text("text/html; charset=utf-8", include_str!("demo.html"))
}

fn require_method<B>(request: &Request<B>, method: &Method) -> Result<(), Problem> {
    if request.method() == method {
        return Ok(());
    }
    let message = format!(
        "{} does not support {}",
        request.uri().path(),
        request.method()
    );
    Err(Problem::new(ErrorCode::MethodNotAllowed, message).allow(method.as_str()))
}
