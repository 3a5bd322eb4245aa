//! The progress of a takeover from etcd, as one member reports it (docs/adr/0027).

use std::fmt;

use serde_json::{Value, json};

use crate::text;

/// Longer texts and lists are cut, because the state travels in a header.
const TEXT_BYTES_MAX: usize = 2048;
const NAME_BYTES_MAX: usize = 128;
const NAMES_MAX: usize = 32;

/// One member's view of a takeover from etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The current phase.
    pub phase: TakeoverPhase,
    /// The number of voters of the etcd cluster.
    pub voters: usize,
    /// The names of the members that do not run hstore yet.
    pub on_etcd: Vec<String>,
    /// How many more members can fail before writes stop.
    pub tolerated_failures: usize,
    /// The operator's next action, in lower case and without a final period.
    pub next_step: String,
    /// A fault that needs the operator's attention, in the same form.
    pub problem: Option<String>,
}

impl Takeover {
    /// Returns the form that probes carry and that `--json` prints.
    pub fn to_json(&self) -> Value {
        let cut = |text: &str, bytes| text[..text.floor_char_boundary(bytes)].to_owned();
        let names = self.on_etcd.iter().take(NAMES_MAX);
        json!({
            "phase": self.phase.as_str(),
            "voters": self.voters,
            "on_etcd": names.map(|name| cut(name, NAME_BYTES_MAX)).collect::<Vec<_>>(),
            "tolerated_failures": self.tolerated_failures,
            "next_step": cut(&self.next_step, TEXT_BYTES_MAX),
            "problem": self.problem.as_ref().map(|problem| cut(problem, TEXT_BYTES_MAX)),
        })
    }

    /// Parses the output of [`Takeover::to_json`].
    pub fn from_json(bytes: impl AsRef<[u8]>) -> Option<Takeover> {
        let json: Value = serde_json::from_slice(bytes.as_ref()).ok()?;
        let string = |value: &Value| value.as_str().map(str::to_owned);
        let mut phases = TakeoverPhase::ALL.into_iter();
        Some(Takeover {
            phase: phases.find(|phase| json["phase"] == phase.as_str())?,
            voters: json["voters"].as_u64()? as usize,
            on_etcd: json["on_etcd"]
                .as_array()?
                .iter()
                .filter_map(string)
                .collect(),
            tolerated_failures: json["tolerated_failures"].as_u64()? as usize,
            next_step: string(&json["next_step"])?,
            problem: string(&json["problem"]),
        })
    }

    /// Returns the labeled lines of `status`, escaped for a terminal.
    pub fn lines(&self) -> impl Iterator<Item = (&'static str, String)> {
        let lines = [
            ("takeover", self.to_string()),
            ("problem", self.problem.clone().unwrap_or_default()),
            ("next", self.next_step.clone()),
        ];
        let lines = lines.into_iter().filter(|(_, text)| !text.is_empty());
        lines.map(|(label, text)| (label, hstore_term::escape::line(&text).into_owned()))
    }
}

impl fmt::Display for Takeover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters = text::count(self.voters as u64, "voter");
        write!(f, "{}; {voters}", self.phase.as_str())?;
        if !self.on_etcd.is_empty() {
            write!(f, "; still on etcd: {}", self.on_etcd.join(", "))?;
        }
        match self.tolerated_failures {
            0 => write!(f, "; tolerates no failure"),
            count => write!(f, "; tolerates {}", text::count(count as u64, "failure")),
        }
    }
}

/// A phase of a [`Takeover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverPhase {
    /// The data is being checked. etcd's files are unchanged.
    Verifying,
    /// etcd still has a quorum, and this member forwards its clients to it.
    Forwarding,
    /// Neither system has a quorum, or the members disagree.
    Paused,
    /// The directory is fenced against etcd, and its data is being converted.
    Converting,
    /// hstore serves clients, but some members are still on etcd.
    Joining,
    /// All members run hstore.
    Complete,
}

impl TakeoverPhase {
    /// All phases.
    pub const ALL: [TakeoverPhase; 6] = [
        TakeoverPhase::Verifying,
        TakeoverPhase::Forwarding,
        TakeoverPhase::Paused,
        TakeoverPhase::Converting,
        TakeoverPhase::Joining,
        TakeoverPhase::Complete,
    ];

    /// Returns the name used in logs, metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            TakeoverPhase::Verifying => "verifying",
            TakeoverPhase::Forwarding => "forwarding",
            TakeoverPhase::Paused => "paused",
            TakeoverPhase::Converting => "converting",
            TakeoverPhase::Joining => "joining",
            TakeoverPhase::Complete => "complete",
        }
    }
}
