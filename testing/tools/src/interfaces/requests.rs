//! Asks a cluster for its routes and metrics, and for its responses to `requests.txt`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use hstore_harness::fleet::{Fleet, FleetConfig, eventually};
use hstore_harness::http;
use serde_json::{Deserializer, Value};

use super::items::Items;
use super::{DEADLINE, command_line};

/// A WebAssembly change function that does nothing.
const FUNCTION: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06change\0\0\x0a\x04\x01\x02\0\x0b";

/// Returns the requests that leave the cluster serving plain HTTP, and the remaining ones.
pub(super) fn parts() -> (&'static str, &'static str) {
    include_str!("requests.txt")
        .split_once("\n---\n")
        .expect("the list has two parts")
}

pub(super) struct Cluster {
    fleet: Fleet,
    server: PathBuf,
    dir: PathBuf,
}

impl Cluster {
    pub(super) async fn start(server: &Path) -> Result<Cluster> {
        let fleet = Fleet::start(&FleetConfig::new(server.to_owned(), 3)).await?;
        // The fleet keeps its logs and its registry of nodes in one directory.
        let dir = fleet.node(0).log().with_file_name("");
        std::fs::write(dir.join("f.wasm"), FUNCTION)?;
        std::fs::write(dir.join("users.json"), r#"{"roles":{},"users":{}}"#)?;
        Ok(Cluster {
            fleet,
            server: server.to_owned(),
            dir,
        })
    }

    pub(super) async fn routes(&self) -> Result<Items> {
        let mut items = Items::default();
        items.add_openapi(&self.send("GET /openapi.json").await?.1.parse()?);
        Ok(items)
    }

    /// Returns the metrics of all nodes, because the leader has some of its own.
    pub(super) async fn metrics(&self) -> Result<Items> {
        let mut items = Items::default();
        for address in self.fleet.endpoints.iter().map(ToString::to_string) {
            let response = http::fetch(&address, "GET /metrics", &[], "");
            items.add_metrics(tokio::time::timeout(DEADLINE, response).await??.body());
        }
        Ok(items)
    }

    /// Sends `requests` in order, and returns the fields of the responses.
    pub(super) async fn answers(&self, requests: &str) -> Result<Items> {
        let mut items = Items::default();
        for line in requests
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (request, codes) = line.split_once(" => ").unwrap_or((line, "0 200"));
            let answer = self.answer(request, codes).await;
            let server = self.server.display();
            let text = answer.with_context(|| format!("`{line}` failed with {server}"))?;
            for value in Deserializer::from_str(&text)
                .into_iter::<Value>()
                .map_while(Result::ok)
                .filter(|value| !is_debug_build_note(value))
            {
                items.add_json(&format!("{request}: "), &value);
                if let Some(code) = value.pointer("/error/code").or(value.get("code")) {
                    items.add(format!("{request}: code {code}"));
                }
            }
        }
        Ok(items)
    }

    /// Repeats a request until it ends with one of `codes`, since it may depend on background work.
    async fn answer(&self, request: &str, codes: &str) -> Result<String> {
        let attempt = || async {
            let (code, text) = self.send(request).await?;
            let is_expected = codes.split(' ').any(|it| it.parse() == Ok(code));
            ensure!(is_expected, "code {code}: {text}");
            Ok(text)
        };
        eventually(DEADLINE, attempt).await
    }

    /// Returns the exit code and the output of a command, or the status and the body of a response.
    async fn send(&self, request: &str) -> Result<(i32, String)> {
        let address = self.fleet.endpoints[0].to_string();
        let request = request.replace("$HOST", &address);
        if request.starts_with("hstore-") {
            let line = request.replace("$DIR/", &self.dir.to_string_lossy().replace(' ', "+"));
            let mut command = command_line::command(&self.server, &self.dir, &line);
            if !line.contains("json") {
                command.args(["--output", "json"]);
            }
            command.env("HSTORE_HOST", &address);
            let output = super::output(command).await?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            return Ok((output.status.code().context("killed by a signal")?, text));
        }
        let (line, body) = request.split_at(request.find(" {").unwrap_or(request.len()));
        let response = http::fetch(
            &address,
            line,
            &[("content-type", "application/json")],
            body,
        );
        let response = tokio::time::timeout(DEADLINE, response).await??;
        Ok((response.status().as_u16().into(), response.into_body()))
    }
}

/// A release is built without optimization, and its `bench` says so. The packages have no such note.
fn is_debug_build_note(value: &Value) -> bool {
    let note = value["note"].as_str().unwrap_or_default();
    note.starts_with("this build is not optimized")
}
