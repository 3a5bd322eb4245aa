//! What a client sees of a plan.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hstore_core::id::{ClusterId, Revision};
use hstore_core::key::KeyRange;
use hstore_plan::{Applied, Difference, Event, PlanError, PlanReport, Revert, Skip};
use serde::Serialize;
use serde_json::{Value, json};

use super::request::PlanRequest;
use crate::web::problem::Problem;

/// The number of keys that a preview lists.
const LISTED_MAX: usize = 100;
/// A longer key is cut in that list, and in the example of a skip.
const SHOWN_KEY_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Previewed,
    Running,
    /// Every change was written or skipped.
    Done,
    Stopped,
}

/// The keys of a preview.
#[derive(Debug, Default, Serialize)]
pub(super) struct Listing {
    keys: Vec<Value>,
    skips: Vec<Skips>,
}

/// The keys that are skipped for one reason.
#[derive(Debug, Serialize)]
struct Skips {
    reason: &'static str,
    count: u64,
    first_key_base64: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Status {
    id: String,
    operation: PlanRequest,
    pub(super) state: State,
    planned: Value,
    written: Value,
    #[serde(flatten)]
    listing: Listing,
    notes: Vec<String>,
    error: Option<Value>,
    /// Until the plan has ended, this needs nothing from this node.
    undo: Option<Undo>,
}

#[derive(Debug, Serialize)]
struct Undo {
    operation: PlanRequest,
    /// For the undo of an unfinished plan, this reverts the changes of other clients too.
    command: String,
}

impl Listing {
    pub(super) fn add(&mut self, difference: &Difference) {
        if self.keys.len() < LISTED_MAX {
            let key = shown(&difference.key);
            let action = difference.action().name();
            self.keys.push(json!({"key_base64": key, "action": action}));
        }
        if let Some(skip) = difference.skip {
            self.add_skip(&difference.key, skip);
        }
    }

    fn add_skip(&mut self, key: &[u8], skip: Skip) {
        let reason = skip.reason();
        match self.skips.iter_mut().find(|it| it.reason == reason) {
            Some(skips) => skips.count += 1,
            None => self.skips.push(Skips {
                reason,
                count: 1,
                first_key_base64: shown(key),
            }),
        }
    }
}

impl Status {
    /// An upper bound on the memory of a status, without the keys of its operations.
    pub(super) const BYTES: usize = 128 * 1024;

    /// Returns the status of a plan that may write `ranges`.
    pub(super) fn previewed(
        id: u64,
        cluster: ClusterId,
        operation: PlanRequest,
        ranges: Vec<KeyRange>,
        planned: PlanReport,
        listing: Listing,
    ) -> Status {
        let base = Revision(planned.revision);
        // A reverse that is interrupted can simply be requested again.
        let undo = operation.reverse.is_none().then(|| {
            let mut operation = operation.clone();
            operation.reverse = Some(base.0.unsigned_abs());
            Undo::new(operation, &Revert::since(ranges, base), cluster)
        });
        Status {
            id: id.to_string(),
            operation,
            state: State::Previewed,
            planned: planned.json(),
            written: PlanReport::default().json(),
            listing,
            notes: Vec::new(),
            error: None,
            undo,
        }
    }

    pub(super) fn record(&mut self, event: Event<'_>) {
        match event {
            Event::Progress(report) => self.written = report.json(),
            Event::NotAtomic => self.planned["atomic"] = false.into(),
            Event::OwnLeases => self.notes.push(Event::OWN_LEASES.to_owned()),
            Event::Skipped(key, skip) => self.listing.add_skip(key, skip),
        }
    }

    pub(super) fn finish(&mut self, cluster: ClusterId, applied: Applied) {
        self.state = applied
            .error
            .as_ref()
            .map_or(State::Done, |_| State::Stopped);
        self.written = applied.report.json();
        self.notes.extend(applied.left_behind_note());
        self.error = applied.error.map(|error| problem(&error).json());
        if applied.unknown_since.is_some() {
            return self
                .notes
                .push("one more transaction may have been applied".to_owned());
        }
        if applied.undo.as_ref().is_some_and(|it| !it.is_exact) {
            self.notes.push(hstore_plan::Undo::NOT_EXACT.to_owned());
        }
        self.undo = applied
            .undo
            .map(|it| Undo::new(PlanRequest::of_revert(&it.revert), &it.revert, cluster));
    }
}

impl Undo {
    fn new(operation: PlanRequest, revert: &Revert, cluster: ClusterId) -> Undo {
        let command = format!("hstore-cli {}", revert.command(cluster, false));
        Undo { operation, command }
    }
}

/// Converts the error of a plan, whose message already has the remedy.
pub(super) fn problem(error: &PlanError) -> Problem {
    let remedy = match error {
        PlanError::Compacted(_) => {
            "If the plan needs that revision, hstore-cli revert names the commands that get it from a backup."
        }
        _ => "",
    };
    Problem::with_remedy(
        error.code(),
        error.to_string().trim_end_matches('.'),
        remedy,
    )
}

fn shown(key: &[u8]) -> String {
    STANDARD.encode(&key[..key.len().min(SHOWN_KEY_BYTES_MAX)])
}
