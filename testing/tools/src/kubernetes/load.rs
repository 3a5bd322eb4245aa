//! Continuous create, update, list and watch requests for one Kubernetes resource.
//!
//! Failed requests are expected during faults and only recorded. An error returned from a client
//! loop is a consistency violation.

use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use hstore_harness::apiserver::Client;
use http_body_util::BodyExt as _;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::checker::{Checker, List, Object, Objects};

/// The API server spreads requests over all nodes, so during a partition most clients are waiting
/// for a timeout. There are enough of them for the others to make progress.
const WRITERS: u32 = 10;
const LISTERS: u32 = 4;
const UPDATES_MAX: u32 = 3;
/// Random, so that a writer does not fall into step with the API server's round robin.
const WRITE_PAUSE_MS: std::ops::Range<u64> = 100..700;
const WATCH_PAUSE: Duration = Duration::from_millis(200);
const LIST_PAUSE: Duration = Duration::from_secs(1);
/// Successes of each kind that count as progress: more than can be in flight when a phase begins.
const SUCCESSES_MIN: u32 = WRITERS + 1;

/// The clients of one resource and their results.
pub(super) struct Workload {
    /// While set, writers and listers send no requests.
    pub(super) paused: Cell<bool>,
    path: String,
    checker: RefCell<Checker>,
    progress: RefCell<Progress>,
}

/// Results since the current phase began.
#[derive(Debug, Default)]
struct Progress {
    creates: u32,
    updates: u32,
    lists: u32,
    failures: u32,
    last_error: String,
}

impl Workload {
    pub(super) fn new(resource: &str) -> Workload {
        Workload::in_namespace("default", resource)
    }

    pub(super) fn in_namespace(namespace: &str, resource: &str) -> Workload {
        Workload {
            paused: Cell::new(false),
            path: format!("/api/v1/namespaces/{namespace}/{resource}"),
            checker: RefCell::default(),
            progress: RefCell::default(),
        }
    }

    pub(super) fn checker(&self) -> RefMut<'_, Checker> {
        self.checker.borrow_mut()
    }

    /// Resumes the clients and resets their counters.
    pub(super) fn begin_phase(&self) {
        self.paused.set(false);
        self.progress.take();
    }

    pub(super) fn check_progress(&self) -> Result<()> {
        let progress = self.progress.borrow();
        let successes = progress.creates.min(progress.updates).min(progress.lists);
        ensure!(successes >= SUCCESSES_MIN, "{}: {progress:?}", self.path);
        Ok(())
    }

    /// Runs the clients until one of them finds a violation.
    pub(super) async fn run(&self, client: &Client) -> Result<()> {
        tokio::try_join!(
            try_join_all((0..WRITERS).map(|writer| self.write_loop(client, writer))),
            try_join_all((0..LISTERS).map(|_| self.list_loop(client))),
            self.watch_loop(client),
        )
        .with_context(|| self.path.clone())?;
        Ok(())
    }

    /// Creates objects and updates each of them until an update fails or `UPDATES_MAX` is reached.
    async fn write_loop(&self, client: &Client, writer: u32) -> Result<()> {
        for sequence in 0_u64.. {
            let name = format!("w{writer}-{sequence}");
            let mut object = json!({"metadata": {"name": name}});
            for counter in 0..=UPDATES_MAX {
                self.pause(Duration::from_millis(rand::random_range(WRITE_PAUSE_MS)))
                    .await;
                object["metadata"]["annotations"] = json!({"counter": counter.to_string()});
                // An update carries the previous resource version, which makes it conditional.
                let (method, path) = match counter {
                    0 => (Method::POST, self.path.clone()),
                    _ => (Method::PUT, format!("{}/{name}", self.path)),
                };
                let Some(written) = self.succeeded(client.write(method, &path, &object).await)
                else {
                    break;
                };
                object = written;
                self.checker().record_write(parse_object(&object)?);
                match counter {
                    0 => self.progress.borrow_mut().creates += 1,
                    _ => self.progress.borrow_mut().updates += 1,
                }
            }
        }
        Ok(())
    }

    async fn list_loop(&self, client: &Client) -> Result<()> {
        loop {
            let acknowledged = self.checker().acknowledged.clone();
            if let Some(list) = self.succeeded(self.list(client).await) {
                list.check(&acknowledged)?;
                self.progress.borrow_mut().lists += 1;
            }
            self.pause(LIST_PAUSE).await;
        }
    }

    pub(super) async fn list(&self, client: &Client) -> Result<List> {
        // The limit is never reached. A list without one is refused while the watch cache reloads.
        let list = client.get(&format!("{}?limit=1000000", self.path)).await?;
        let mut objects = Objects::new();
        for item in list["items"].as_array().context("the list has no items")? {
            let object = parse_object(item)?;
            objects.insert(object.name.clone(), object);
        }
        let version = field(&list, "/metadata/resourceVersion")?.parse()?;
        Ok(List { version, objects })
    }

    /// Lists and then watches, as an informer does.
    async fn watch_loop(&self, client: &Client) -> Result<()> {
        loop {
            if let Some(list) = self.succeeded(self.list(client).await) {
                self.checker().restart_watch(list.version)?;
                while self.watch(client).await? {
                    sleep(WATCH_PAUSE).await;
                }
            }
            sleep(WATCH_PAUSE).await;
        }
    }

    /// Consumes one watch stream. Returns whether the watch can resume without a new list.
    async fn watch(&self, client: &Client) -> Result<bool> {
        let version = self.checker().watch_version;
        let path = format!("{}?watch=true&resourceVersion={version}", self.path);
        let Ok(mut body) = client.send(Method::GET, &path, String::new()).await else {
            return Ok(true);
        };
        let mut buffer = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            buffer.extend(frame.into_data().unwrap_or_default());
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let event: Value = serde_json::from_slice(buffer.drain(..=end).as_slice())?;
                let object = &event["object"];
                match field(&event, "/type")? {
                    "ADDED" | "MODIFIED" => self.checker().record_event(parse_object(object)?)?,
                    "ERROR" => return Ok(object["code"] != hyper::StatusCode::GONE.as_u16()),
                    _ => bail!("unexpected watch event: {event}"),
                }
            }
        }
        Ok(true)
    }

    async fn pause(&self, duration: Duration) {
        sleep(duration).await;
        while self.paused.get() {
            sleep(duration).await;
        }
    }

    /// Returns the response, or records the failure.
    fn succeeded<T>(&self, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            let mut progress = self.progress.borrow_mut();
            progress.failures += 1;
            progress.last_error = format!("{error:#}");
        }
        result.ok()
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checker = self.checker();
        write!(
            f,
            "{}: {} objects, {} acknowledged writes, {} watch events",
            self.path,
            checker.acknowledged.len(),
            checker.writes.len(),
            checker.events.len()
        )
    }
}

fn parse_object(object: &Value) -> Result<Object> {
    Ok(Object {
        name: field(object, "/metadata/name")?.to_owned(),
        version: field(object, "/metadata/resourceVersion")?.parse()?,
        counter: field(object, "/metadata/annotations/counter")?.parse()?,
    })
}

fn field<'a>(value: &'a Value, pointer: &str) -> Result<&'a str> {
    let field = value.pointer(pointer).and_then(Value::as_str);
    field.with_context(|| format!("{pointer} is missing in {value}"))
}
