//! Reads the file of an import.

use bytes::{Buf as _, Bytes};
use hstore_core::error::ErrorCode;
use hstore_plan::{ImportMode, Input, records};
use hstore_term::escape;
use sha2::{Digest as _, Sha256};

use crate::memory::Charge;
use crate::pipeline::admit::budget::BufferedBody;
use crate::web::problem::Problem;

/// Larger files are left to the CLI, which streams them.
pub(super) const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

pub(super) const USE_THE_CLI: &str =
    "Nothing was imported. hstore-cli import reads more formats and larger files.";

/// Returns the mode of an import that adds `prefix` to its keys.
pub(super) fn mode(prefix: &Bytes, is_sync: bool) -> Result<ImportMode, Problem> {
    if !is_sync {
        return Ok(ImportMode::Merge);
    } else if !ImportMode::may_sync(prefix) {
        let cause = "a sync deletes the other keys under the prefix";
        return Err(invalid(
            cause,
            "It must therefore end with a separator, as in app/.",
        ));
    }
    Ok(ImportMode::Sync(prefix.clone()))
}

/// Summarizes `file`. With another file, an undo would report success and leave imported keys.
pub(super) fn fingerprint(file: &BufferedBody, expected: Option<i64>) -> Result<u32, Problem> {
    let actual = Sha256::digest(file.bytes()).as_slice().get_u32();
    if expected.is_some_and(|it| it != i64::from(actual)) {
        let remedy = "Choose that file, or run the command of the undo.";
        return Err(invalid("this is not the file that was imported", remedy));
    }
    Ok(actual)
}

/// Parses the records of `file`, and charges their memory. This takes too long for a runtime thread.
pub(super) fn read(file: &BufferedBody, prefix: &Bytes, charge: &Charge) -> Result<Input, Problem> {
    let mut input = Input::default();
    let mut is_over_budget = false;
    let parsed = records::read(&file.text()?, |record| {
        let key = Bytes::from([prefix, &record.key[..]].concat());
        // The buffer of the values may have twice their size.
        let bytes = Input::ENTRY_BYTES + key.len() + 2 * record.value.len();
        is_over_budget = charge.grow(bytes).is_err();
        if is_over_budget {
            return Err("the file exceeds the memory that this node has left for it".to_owned());
        }
        let inserted = input.insert(key.clone(), &record.value, record.ttl);
        if inserted.map_err(|error| error.to_string())? {
            return Ok(());
        }
        let key = escape::excerpt(&escape::bytes(&key), 200);
        Err(format!("the key {key} is repeated"))
    });
    match parsed {
        Err(error) if is_over_budget => Err(Problem::with_remedy(
            ErrorCode::Overloaded,
            error,
            USE_THE_CLI,
        )),
        Err(error) => Err(invalid(error, USE_THE_CLI)),
        Ok(()) if input.is_empty() => Err(invalid("the file has no records", USE_THE_CLI)),
        Ok(()) if input.repeats_prefix(prefix) => Err(invalid(
            "every key would have the prefix twice",
            "Add no prefix, or export the names without it.",
        )),
        Ok(()) => Ok(input),
    }
}

fn invalid(cause: impl std::fmt::Display, remedy: &str) -> Problem {
    Problem::with_remedy(ErrorCode::InvalidArgument, cause, remedy)
}
