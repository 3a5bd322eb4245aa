//! The JSON form of an operation, in which a client requests a plan and receives its undo.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_plan::{Operation, Revert, Transfer};
use serde::{Deserialize, Serialize};

use crate::web::problem::Problem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Copy,
    Delete,
    Import,
    Move,
    Revert,
    Sync,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanRequest {
    pub(super) kind: Kind,
    /// In base64. An import has the prefix that it adds.
    keys: Vec<String>,
    #[serde(default)]
    prefix: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<u64>,
    /// The first and the last revision of each span.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    except: Vec<[i64; 2]>,
    /// Identifies the change that a revert undoes, or the file of an import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fingerprint: Option<u32>,
    /// If set, the plan undoes the operation that was previewed at this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reverse: Option<u64>,
}

impl PlanRequest {
    pub(super) fn new<'a>(kind: Kind, keys: impl Iterator<Item = &'a [u8]>, prefix: bool) -> Self {
        PlanRequest {
            kind,
            keys: keys.map(|key| STANDARD.encode(key)).collect(),
            prefix,
            to: None,
            until: None,
            except: Vec::new(),
            fingerprint: None,
            reverse: None,
        }
    }

    pub(super) fn of_revert(revert: &Revert) -> PlanRequest {
        let except = revert.except.iter().map(|it| [*it.start(), *it.end()]);
        PlanRequest {
            to: Some(revert.to.0.unsigned_abs()),
            until: revert.until.map(|it| it.0.unsigned_abs()),
            except: except.collect(),
            fingerprint: revert.fingerprint,
            ..PlanRequest::new(Kind::Revert, revert.names(), !revert.ranges[0].is_one())
        }
    }

    /// Returns the operation of a request that has no file.
    pub(super) fn operation(&self) -> Result<Operation, Problem> {
        let has_revisions = self.to.or(self.until).is_some() || self.fingerprint.is_some();
        if !matches!(self.kind, Kind::Revert | Kind::Import | Kind::Sync)
            && (has_revisions || !self.except.is_empty())
        {
            return Err(Problem::invalid(
                "only a revert has to, until, except and fingerprint",
            ));
        }
        let ranges = self.ranges()?;
        let operation = match (self.kind, &ranges[..]) {
            (Kind::Copy | Kind::Move, [from, to]) => self.transfer(from, to)?,
            (Kind::Delete, [keys]) if *keys != KeyRange::all() => Operation::Delete(keys.clone()),
            (Kind::Revert, [_, ..]) => self.revert(ranges)?,
            (Kind::Import | Kind::Sync, _) => {
                return Err(Problem::invalid(
                    "the file of an import goes to /plans/import",
                ));
            }
            _ => {
                return Err(Problem::invalid(
                    "a copy or a move has two keys, a delete one that is not empty, and a revert at least one",
                ));
            }
        };
        self.reversed(operation)
    }

    /// Returns `operation`, or its reverse if that is requested.
    pub(super) fn reversed(&self, operation: Operation) -> Result<Operation, Problem> {
        Ok(match self.reverse {
            None => operation,
            Some(base) => Operation::Reverse {
                operation: Box::new(operation),
                base: revision(base)?,
            },
        })
    }

    fn ranges(&self) -> Result<Vec<KeyRange>, Problem> {
        let range = |text: &String| {
            let key = STANDARD.decode(text);
            let key = Bytes::from(key.map_err(|_invalid| Problem::invalid("keys must be base64"))?);
            match (self.prefix, key.is_empty()) {
                (true, _) => Ok(KeyRange::prefix(&key)),
                (false, false) => Ok(KeyRange::One(key)),
                (false, true) => Err(Problem::new(ErrorCode::EmptyKey, "a key is empty")),
            }
        };
        self.keys.iter().map(range).collect()
    }

    fn transfer(&self, from: &KeyRange, to: &KeyRange) -> Result<Operation, Problem> {
        let transfer = Transfer {
            ranges: [from.clone(), to.clone()],
            is_move: self.kind == Kind::Move,
        };
        if transfer.has_uneven_slashes() {
            return Err(Problem::with_remedy(
                ErrorCode::InvalidArgument,
                "only one of the names ends with a slash, and the new one replaces the old one exactly",
                "Correct them.",
            ));
        }
        Ok(Operation::Transfer(transfer))
    }

    fn revert(&self, ranges: Vec<KeyRange>) -> Result<Operation, Problem> {
        let to = revision(self.to.unwrap_or_default())?;
        let until = self.until.map(revision).transpose()?;
        let needs_until = !self.except.is_empty() || self.fingerprint.is_some();
        if until.map_or(needs_until, |until| until < to) {
            return Err(Problem::invalid(
                "until must not be earlier than to, and except and fingerprint need it",
            ));
        }
        Ok(Operation::Revert(Revert {
            ranges,
            to,
            until,
            except: self
                .except
                .iter()
                .map(|[first, last]| *first..=*last)
                .collect(),
            fingerprint: self.fingerprint,
        }))
    }
}

fn revision(number: u64) -> Result<Revision, Problem> {
    let revision = i64::try_from(number).ok().filter(|it| *it > 0);
    revision
        .map(Revision)
        .ok_or_else(|| Problem::invalid("to, until and reverse must be positive revisions"))
}
