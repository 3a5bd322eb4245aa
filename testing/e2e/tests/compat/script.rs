//! Parser for the case files.
//!
//! ```text
//! # A comment. A line that starts with a space continues the previous line.
//! case description of the behavior
//! KV.Put key: "k" value: "v"            unary RPC, request in protobuf text format
//! a = KV.Range key: "k"                 save the response for use as $a.kvs.0.version
//! [token=$t.token] KV.Range key: "k"    attach metadata
//! open w Watch.Watch                    open a stream
//! send w create_request { key: "k" }    send a message
//! read w 2                              compare the next 2 responses
//! events w 5                            compare the next 5 events, ignoring batching
//! quiet w                               expect no response for a short time
//! half w                                half-close the stream
//! close w                               half-close; compare remaining responses and status
//! drain w                               compare first and last remaining response and status
//! gone "k"                              wait until the key is deleted
//! wait 100                              sleep for 100 ms
//! http POST /v3/kv/put {"key": "YQ=="}  send an HTTP request
//! http WS /v3/kv/range {"key": "YQ=="}  send a WebSocket message; compare the first reply
//! ```
//!
//! `set name` defines a reusable sequence of steps, and `do name` inserts it into a case. `fresh`
//! starts new servers for the cases that follow.
//!
//! Every `KV.Range` request is also sent to `KV.RangeStream`, and the merged chunks are compared.
//!
//! In a request, `@3` is the third revision of the case. `<<3:x>>` repeats `x` three times, with
//! `%d` replaced by 0, 1 and 2.
//!
//! Invariants:
//! - Every case starts without keys, leases, users or roles, and counts revisions from there.
//! - An invalid line fails the test.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::protos::Protos;

const CASES_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/cases");

#[derive(Debug)]
pub(super) struct Case {
    pub(super) file: String,
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
    /// Whether the case needs newly started servers.
    fresh: bool,
}

/// One line of a case.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) line: usize,
    pub(super) text: String,
    pub(super) action: Action,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Call {
        save_as: Option<String>,
        metadata: Vec<(String, String)>,
        method: String,
        request: String,
    },
    Open {
        stream: String,
        metadata: Vec<(String, String)>,
        method: String,
    },
    Send {
        stream: String,
        request: String,
    },
    Read {
        stream: String,
        count: usize,
    },
    Events {
        stream: String,
        count: usize,
    },
    Quiet(String),
    HalfClose(String),
    Close(String),
    Drain(String),
    Gone(String),
    Wait {
        milliseconds: u64,
    },
    Http {
        method: String,
        path: String,
        body: String,
    },
}

impl Case {
    /// Returns whether `case` can reuse the servers of the previous case.
    pub(super) fn shares_servers(_previous: &Case, case: &Case) -> bool {
        !case.fresh
    }

    pub(super) fn methods(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Call { method, .. } | Action::Open { method, .. } => Some(method.as_str()),
            _ => None,
        })
    }

    /// Returns the method and text of every unary and streamed request.
    pub(super) fn requests(&self) -> impl Iterator<Item = (&str, &str)> {
        let method_of = |wanted: &str| {
            self.steps.iter().find_map(|step| match &step.action {
                Action::Open { stream, method, .. } if stream == wanted => Some(method.as_str()),
                _ => None,
            })
        };
        self.steps
            .iter()
            .filter_map(move |step| match &step.action {
                Action::Call {
                    method, request, ..
                } => Some((method.as_str(), request.as_str())),
                Action::Send { stream, request } => Some((method_of(stream)?, request.as_str())),
                _ => None,
            })
    }
}

/// Loads all cases, ordered by file name.
pub(super) fn load_all(protos: &Protos) -> Vec<Case> {
    let mut paths: Vec<_> = fs::read_dir(CASES_DIR)
        .expect("the cases directory exists")
        .map(|entry| entry.expect("the directory is readable").path())
        .collect();
    paths.sort();
    let mut cases = Vec::new();
    for path in paths {
        read_file(&path, protos, &mut cases);
    }
    cases
}

fn read_file(path: &Path, protos: &Protos, cases: &mut Vec<Case>) {
    let text = fs::read_to_string(path).expect("a case file is text");
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    let mut fresh = false;
    let mut sets: BTreeMap<String, Vec<Step>> = BTreeMap::new();
    let mut set = None;
    for (line, text) in logical_lines(&text) {
        let location = format!("{file}:{line}");
        if text == "fresh" {
            fresh = true;
        } else if let Some(name) = text.strip_prefix("set ") {
            set = Some(name.to_owned());
        } else if let Some(name) = text.strip_prefix("case ") {
            set = None;
            cases.push(Case {
                file: file.clone().into_owned(),
                name: name.to_owned(),
                steps: Vec::new(),
                fresh: std::mem::take(&mut fresh),
            });
        } else {
            let steps = if let Some(name) = text.strip_prefix("do ") {
                let found = sets.get(name);
                found
                    .unwrap_or_else(|| panic!("{location}: no set {name}"))
                    .clone()
            } else {
                let action = parse_action(&text, &location);
                vec![Step { line, text, action }]
            };
            let target = if let Some(name) = &set {
                sets.entry(name.clone()).or_default()
            } else {
                let case = cases.last_mut().filter(|case| case.file == file);
                let case =
                    case.unwrap_or_else(|| panic!("{location}: a line before the first case"));
                &mut case.steps
            };
            target.extend(steps);
        }
    }
    for case in cases.iter().filter(|case| case.file == file) {
        for method in case.methods() {
            assert!(protos.has_method(method), "{file}: unknown method {method}");
        }
    }
}

/// Returns numbered lines, with comments removed and continuation lines joined.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        match lines.last_mut() {
            Some((_, previous)) if line.starts_with(' ') => {
                previous.push(' ');
                previous.push_str(line.trim());
            }
            _ => lines.push((index + 1, line.trim_end().to_owned())),
        }
    }
    lines
}

fn parse_action(text: &str, location: &str) -> Action {
    let (keyword, rest) = text.split_once(' ').unwrap_or((text, ""));
    let split_first = |rest: &str| {
        let (stream, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        (stream.to_owned(), rest.trim().to_owned())
    };
    let number = |text: &str| -> u64 {
        text.parse()
            .unwrap_or_else(|_| panic!("{location}: {text:?} is not a number"))
    };
    match keyword {
        "open" => {
            let (stream, rest) = split_first(rest);
            let (metadata, method) = parse_metadata(&rest, location);
            Action::Open {
                stream,
                metadata,
                method: method.to_owned(),
            }
        }
        "send" => {
            let (stream, request) = split_first(rest);
            Action::Send { stream, request }
        }
        "read" | "events" => {
            let (stream, count) = split_first(rest);
            let count = number(&count) as usize;
            if keyword == "read" {
                Action::Read { stream, count }
            } else {
                Action::Events { stream, count }
            }
        }
        "quiet" => Action::Quiet(rest.to_owned()),
        "half" => Action::HalfClose(rest.to_owned()),
        "close" => Action::Close(rest.to_owned()),
        "drain" => Action::Drain(rest.to_owned()),
        "gone" => Action::Gone(rest.to_owned()),
        "http" => {
            let (method, rest) = split_first(rest);
            let (path, body) = split_first(&rest);
            Action::Http { method, path, body }
        }
        "wait" => Action::Wait {
            milliseconds: number(rest),
        },
        _ => parse_call(text, location),
    }
}

fn parse_call(text: &str, location: &str) -> Action {
    let (save_as, text) = match text.split_once(" = ") {
        Some((name, rest)) if name.chars().all(char::is_alphanumeric) => {
            (Some(name.to_owned()), rest)
        }
        _ => (None, text),
    };
    let (metadata, text) = parse_metadata(text, location);
    let (method, request) = text.split_once(' ').unwrap_or((text, ""));
    assert!(
        method.contains('.'),
        "{location}: {method:?} is not a method"
    );
    Action::Call {
        save_as,
        metadata,
        method: method.to_owned(),
        request: request.to_owned(),
    }
}

/// Splits the leading `[name=value ...]` metadata from the rest of `text`.
fn parse_metadata<'a>(text: &'a str, location: &str) -> (Vec<(String, String)>, &'a str) {
    let Some(inside) = text.strip_prefix('[') else {
        return (Vec::new(), text);
    };
    let (inside, rest) = inside
        .split_once("] ")
        .unwrap_or_else(|| panic!("{location}: unterminated metadata"));
    let pairs = inside.split(' ').map(|pair| {
        let (name, value) = pair.split_once('=').expect("metadata is name=value");
        (name.to_owned(), value.to_owned())
    });
    (pairs.collect(), rest)
}
