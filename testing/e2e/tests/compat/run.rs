//! Runs one case on one server.
//!
//! A step records its outcome even if the server fails or times out, so that the transcripts of two
//! servers stay aligned.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost_reflect::{DynamicMessage, Value};
use tonic::Status;

use super::http;
use super::protos::Protos;
use super::response::{self, Fields, Normalizer, Response, Transcript};
use super::rpc::{self, Metadata, Next, Stream};
use super::script::{Action, Case, Step};
use super::servers::Server;

/// How long a `gone` step waits for the key to be deleted.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const RANGE_STREAM: &str = "KV.RangeStream";

const ALL_KEYS: &str = r#"key: "\0" range_end: "\0""#;

pub(super) async fn case(protos: &Protos, case: &Case, server: &Server) -> Transcript {
    let mut run = Run {
        protos,
        server,
        context: format!("{}: {} on {}", case.file, case.name, server.name),
        normalizer: Normalizer::default(),
        saved: BTreeMap::new(),
        streams: BTreeMap::new(),
        transcript: Vec::new(),
    };
    run.reset_store().await;
    for (index, step) in case.steps.iter().enumerate() {
        run.step(index, step).await;
    }
    let uses_auth = case.methods().any(|method| method.starts_with("Auth."));
    if uses_auth {
        run.reset_auth().await;
    }
    run.transcript
}

struct Run<'a> {
    protos: &'a Protos,
    server: &'a Server,
    /// Identifies the case and server in panic messages.
    context: String,
    normalizer: Normalizer,
    saved: BTreeMap<String, DynamicMessage>,
    streams: BTreeMap<String, Stream>,
    transcript: Transcript,
}

impl Run<'_> {
    /// Deletes all leases and keys, and records the base revision.
    async fn reset_store(&mut self) {
        let leases = self.call_ok("Lease.LeaseLeases", "").await;
        for lease in list(&leases, "leases") {
            let id = number(&lease, "ID");
            self.call_ok("Lease.LeaseRevoke", &format!("ID: {id}"))
                .await;
        }
        self.call_ok("KV.DeleteRange", ALL_KEYS).await;
        let response = self.call_ok("KV.Range", ALL_KEYS).await;
        let header = response.get_field_by_name("header").unwrap().into_owned();
        self.normalizer.base = number(header.as_message().unwrap(), "revision");
    }

    /// Disables authentication and deletes all users and roles.
    async fn reset_auth(&mut self) {
        let root = r#"name: "root" password: "root""#;
        if let Ok(response) = self.call("Auth.Authenticate", &[], root).await {
            let token = response.get_field_by_name("token").unwrap().into_owned();
            let token = [("token".to_owned(), token.as_str().unwrap().to_owned())];
            // Authentication may already be disabled.
            let _disabled = self.call("Auth.AuthDisable", &token, "").await;
        }
        let users = self.call_ok("Auth.UserList", "").await;
        for user in strings(&users, "users") {
            let request = format!("name: {user:?}");
            self.call_ok("Auth.UserDelete", &request).await;
        }
        let roles = self.call_ok("Auth.RoleList", "").await;
        for role in strings(&roles, "roles") {
            let request = format!("role: {role:?}");
            self.call_ok("Auth.RoleDelete", &request).await;
        }
    }

    async fn step(&mut self, index: usize, step: &Step) {
        match &step.action {
            Action::Call {
                save_as,
                metadata,
                method,
                request,
            } => {
                let metadata = self.metadata(metadata);
                let request = self.expand(request);
                let fields = match self.call(method, &metadata, &request).await {
                    Err(status) => response::failure(&status),
                    Ok(response) => {
                        self.normalizer.record_lease(&response);
                        let fields = self.normalizer.fields(&response);
                        if let Some(name) = save_as {
                            self.saved.insert(name.clone(), response);
                        }
                        fields
                    }
                };
                self.record(index, method, fields);
                if method == "KV.Range" {
                    let fields = self.stream_range(&metadata, &request).await;
                    self.record(index, RANGE_STREAM, fields);
                }
            }
            Action::Open {
                stream,
                metadata,
                method,
            } => {
                let metadata = self.metadata(metadata);
                let method = self.protos.method(method).expect("checked when parsing");
                let opened = Stream::open(&self.server.channel, method, &metadata);
                self.streams.insert(stream.clone(), opened);
            }
            Action::Send { stream, request } => {
                let request = self.expand(request);
                let method = self.stream(stream).method.clone();
                let message = self.message(&method.input(), &request);
                let stream = self.stream(stream);
                stream.send(message).await;
                if !method.is_client_streaming() {
                    stream.half_close();
                }
            }
            Action::Read { stream, count } => {
                for _ in 0..*count {
                    let next = self.stream(stream).next().await;
                    self.record_next(index, stream, next);
                }
            }
            Action::Events { stream, count } => self.events(index, stream, *count).await,
            Action::Quiet(stream) => match self.stream(stream).next_if_any().await {
                Next::TimedOut => {}
                next => self.record_next(index, stream, next),
            },
            Action::HalfClose(stream) => self.stream(stream).half_close(),
            Action::Close(stream) => {
                self.stream(stream).half_close();
                loop {
                    let next = self.stream(stream).next().await;
                    let ended = !matches!(next, Next::Message(_));
                    self.record_next(index, stream, next);
                    if ended {
                        break;
                    }
                }
            }
            Action::Drain(stream) => self.drain(index, stream).await,
            Action::Gone(key) => self.await_deletion(index, key).await,
            Action::Http { method, path, body } => {
                let line = format!("{method} {path}");
                let body = self.expand(body);
                let fields = http::send(&self.server.address, &line, &body, &self.normalizer).await;
                self.record(index, &line, fields);
            }
            Action::Wait { milliseconds } => {
                tokio::time::sleep(Duration::from_millis(*milliseconds)).await;
            }
        }
    }

    /// Records `count` events by watch ID, ignoring how they are batched into responses.
    async fn events(&mut self, index: usize, stream: &str, count: usize) {
        let mut by_watch: BTreeMap<i64, Vec<DynamicMessage>> = BTreeMap::new();
        let mut missing = count;
        while missing > 0 {
            match self.stream(stream).next().await {
                Next::Message(response) if !list(&response, "events").is_empty() => {
                    let events = list(&response, "events");
                    missing = missing.saturating_sub(events.len());
                    let watch = number(&response, "watch_id");
                    by_watch.entry(watch).or_default().extend(events);
                }
                next => {
                    let ended = !matches!(next, Next::Message(_));
                    self.record_next(index, stream, next);
                    if ended {
                        break;
                    }
                }
            }
        }
        let mut fields = Fields::new();
        for (watch, events) in by_watch {
            for (n, event) in events.iter().enumerate() {
                let path = format!("watch[{watch}].events[{n}]");
                self.normalizer.add_message(&path, event, &mut fields);
            }
        }
        let method = self.method_name(stream);
        self.record(index, &method, fields);
    }

    /// Merges the chunks, because each server chooses their sizes.
    async fn stream_range(&self, metadata: &Metadata, request: &str) -> Fields {
        let method = self.protos.method(RANGE_STREAM).expect("hstore serves it");
        let mut stream = Stream::open(&self.server.channel, method.clone(), metadata);
        stream.send(self.message(&method.input(), request)).await;
        stream.half_close();
        let mut merged = DynamicMessage::new(method.output());
        loop {
            let fields = self.normalizer.fields(&merged);
            let is_complete = ["header", "count", "more"]
                .iter()
                .any(|name| fields.contains_key(&format!("range_response.{name}")));
            match stream.next().await {
                Next::Message(_) if is_complete => return response::marker("chunk after the last"),
                Next::Message(chunk) => merged.transcode_from(&chunk).expect("the types are equal"),
                Next::End => return fields,
                Next::Failed(status) => return response::failure(&status),
                Next::TimedOut => return response::marker("timed out"),
            }
        }
    }

    async fn drain(&mut self, index: usize, stream: &str) {
        let mut first = None;
        let mut last = None;
        let end = loop {
            match self.stream(stream).next().await {
                Next::Message(message) if first.is_none() => first = Some(message),
                Next::Message(message) => last = Some(message),
                end => break end,
            }
        };
        for message in first.into_iter().chain(last) {
            self.record_next(index, stream, Next::Message(message));
        }
        self.record_next(index, stream, end);
    }

    async fn await_deletion(&mut self, index: usize, key: &str) {
        let started_at = Instant::now();
        let request = format!("key: {key} count_only: true");
        while started_at.elapsed() < DELETION_TIMEOUT {
            if number(&self.call_ok("KV.Range", &request).await, "count") == 0 {
                return self.record(index, "KV.Range", response::marker("gone"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.record(index, "KV.Range", response::marker("still present"));
    }

    fn record_next(&mut self, index: usize, stream: &str, next: Next) {
        let fields = match next {
            Next::Message(message) => self.normalizer.fields(&message),
            Next::End => response::marker("end"),
            Next::Failed(status) => response::failure(&status),
            Next::TimedOut => response::marker("timed out"),
        };
        let method = self.method_name(stream);
        self.record(index, &method, fields);
    }

    fn record(&mut self, step: usize, method: &str, fields: Fields) {
        self.transcript.push(Response {
            step,
            method: method.to_owned(),
            fields,
        });
    }

    async fn call(
        &self,
        method: &str,
        metadata: &Metadata,
        request: &str,
    ) -> Result<DynamicMessage, Status> {
        let method = self.protos.method(method).expect("checked when parsing");
        let message = self.message(&method.input(), request);
        rpc::unary(&self.server.channel, &method, metadata, message).await
    }

    /// Sends a request on behalf of the runner itself. Panics if it fails.
    async fn call_ok(&self, method: &str, request: &str) -> DynamicMessage {
        match self.call(method, &[], request).await {
            Ok(response) => response,
            Err(status) => panic!("{}: {method} {request}: {status}", self.context),
        }
    }

    fn message(&self, descriptor: &prost_reflect::MessageDescriptor, text: &str) -> DynamicMessage {
        DynamicMessage::parse_text_format(descriptor.clone(), text)
            .unwrap_or_else(|error| panic!("{}: {text}: {error}", self.context))
    }

    fn stream(&mut self, name: &str) -> &mut Stream {
        let stream = self.streams.get_mut(name);
        stream.unwrap_or_else(|| panic!("{}: no stream {name} is open", self.context))
    }

    fn method_name(&mut self, stream: &str) -> String {
        let method = &self.stream(stream).method;
        format!("{}.{}", method.parent_service().name(), method.name())
    }

    fn metadata(&self, pairs: &Metadata) -> Vec<(String, String)> {
        let expanded = pairs
            .iter()
            .map(|(name, value)| (name.clone(), self.expand(value)));
        expanded.collect()
    }

    /// Expands revisions (`@`), saved responses (`$`) and repetitions (`<<>>`).
    fn expand(&self, text: &str) -> String {
        let mut out = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(['@', '$', '<']) {
            let (before, from) = rest.split_at(at);
            out.push_str(before);
            let (expansion, used) = if let Some(inside) = from.strip_prefix("<<") {
                let end = inside.find(">>").expect("a repetition ends with >>");
                (repeat(&inside[..end]), end + 4)
            } else if let Some(inside) = from.strip_prefix('@') {
                let digits = prefix_len(inside, |c| c.is_ascii_digit() || c == '-');
                let offset: i64 = inside[..digits].parse().expect("@ is a revision");
                ((self.normalizer.base + offset).to_string(), digits + 1)
            } else if let Some(inside) = from.strip_prefix('$') {
                let used = prefix_len(inside, |c| c.is_alphanumeric() || c == '.' || c == '_');
                (self.saved_value(&inside[..used]), used + 1)
            } else {
                ("<".to_owned(), 1)
            };
            out.push_str(&expansion);
            rest = &from[used..];
        }
        out.push_str(rest);
        out
    }

    /// Returns the value at a path such as `name.field.0.field`, or 0 if that request failed.
    fn saved_value(&self, path: &str) -> String {
        let mut parts = path.split('.');
        let name = parts.next().unwrap_or_default();
        let Some(saved) = self.saved.get(name) else {
            return "0".to_owned();
        };
        let mut value = Value::Message(saved.clone());
        for part in parts {
            value = match value {
                Value::Message(message) => message
                    .get_field_by_name(part)
                    .unwrap_or_else(|| panic!("{}: ${path} does not exist", self.context))
                    .into_owned(),
                Value::List(items) => {
                    let index: usize = part.parse().expect("a list is indexed with a number");
                    items.get(index).cloned().unwrap_or(Value::I64(0))
                }
                other => other,
            };
        }
        match value {
            Value::I64(number) => number.to_string(),
            Value::U64(number) => number.to_string(),
            Value::String(text) => text,
            Value::Bytes(bytes) => bytes.escape_ascii().to_string(),
            other => panic!("{}: ${path} is {other:?}", self.context),
        }
    }
}

/// Expands `N:text` to `N` copies of `text`, replacing `%d` with the index.
fn repeat(inside: &str) -> String {
    let (times, text) = inside.split_once(':').expect("a repetition is <<N:text>>");
    let times: usize = times.parse().expect("a repetition has a number");
    (0..times)
        .map(|n| text.replace("%d", &n.to_string()))
        .collect()
}

fn prefix_len(text: &str, is_part: impl Fn(char) -> bool) -> usize {
    text.find(|c| !is_part(c)).unwrap_or(text.len())
}

fn number(message: &DynamicMessage, field: &str) -> i64 {
    let value = message.get_field_by_name(field);
    value.and_then(|value| value.as_i64()).unwrap_or_default()
}

fn list(message: &DynamicMessage, field: &str) -> Vec<DynamicMessage> {
    let value = message.get_field_by_name(field);
    let items = value.as_ref().and_then(|value| value.as_list());
    let messages = items.into_iter().flatten().filter_map(Value::as_message);
    messages.cloned().collect()
}

fn strings(message: &DynamicMessage, field: &str) -> Vec<String> {
    let value = message.get_field_by_name(field);
    let items = value.as_ref().and_then(|value| value.as_list());
    let texts = items.into_iter().flatten().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}
