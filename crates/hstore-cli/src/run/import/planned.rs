//! The imports that are previewed: `--sync` and `--if-absent`.
//!
//! Invariant: nothing is written unless the whole input is valid and has a pair, so the output of a
//! failed export is never used. With `--sync`, a key that is missing from it would be deleted.

use std::path::Path;

use bytes::Bytes;
use hstore_plan::{Action, Difference, ImportMode, Input, Operation, PlanError};
use tokio::sync::mpsc;

use super::preview;
use super::sink::{Item, excerpt};
use crate::args::{Import, Risk};
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::{Context, plan};

/// The memory for the keys of the input. Its values are in a private temporary file.
const INDEX_BYTES_MAX: usize = 256 << 20;

struct Collected {
    input: Input,
    /// Whether the input would be valid even if it were cut off between two records.
    is_unterminated: bool,
    warnings: Vec<String>,
}

pub(super) async fn run(
    context: &Context,
    args: &Import,
    prefix: &Bytes,
    items: mpsc::Receiver<Item>,
    reader: std::thread::JoinHandle<()>,
) -> Result<Data, Failure> {
    if args.sync && !ImportMode::may_sync(prefix) {
        return Err(Failure::usage(
            "--sync deletes the other keys under --prefix, which must therefore end with a \
             separator, as in --prefix app/",
        ));
    }
    let collected = collect(args, items, reader).await?;
    check_input(args, prefix, &collected.input)?;
    for warning in collected.warnings {
        render::note(context.view.format, &warning);
    }
    let is_doubtful =
        collected.is_unterminated && is_pipe(&args.file) && !args.accept.contains(&Risk::Pipe);
    let check = |change: &Difference| {
        if is_doubtful && change.action() == Action::Delete {
            return Err(Failure::Usage(format!(
                "{} would be deleted, but a pipe in this format looks complete even if its writer \
                 has failed; use a file, or a JSON array as from `export --format json`, or pass {}",
                excerpt(&change.key),
                Risk::Pipe.option()
            )));
        }
        Ok(())
    };
    let mode = if args.sync {
        ImportMode::Sync(prefix.clone())
    } else {
        ImportMode::Absent
    };
    let import = hstore_plan::Import::new(collected.input, mode, |_| true);
    plan::run(context, Operation::Import(import), args.plan(), check).await
}

fn check_input(args: &Import, prefix: &Bytes, input: &Input) -> Result<(), Failure> {
    if input.is_empty() {
        return Err(Failure::usage(if args.sync {
            "the input has no pairs; to remove every key, use `delete PREFIX --prefix`"
        } else {
            "the input has no pairs; if it comes from a pipe, check the command before it"
        }));
    }
    if args.sync && input.repeats_prefix(prefix) && !args.accept.contains(&Risk::DoublePrefix) {
        let prefix = crate::words::quote(prefix);
        return Err(Failure::Usage(format!(
            "every key would have the prefix twice, and the current keys would be deleted; add \
             --strip-prefix {prefix}, or pass {}",
            Risk::DoublePrefix.option()
        )));
    }
    Ok(())
}

async fn collect(
    args: &Import,
    mut items: mpsc::Receiver<Item>,
    reader: std::thread::JoinHandle<()>,
) -> Result<Collected, Failure> {
    let mut input = Input::spooled(tempfile::tempfile().map_err(PlanError::Spool)?);
    let mut index_bytes = 0;
    let mut is_unterminated = false;
    let mut warnings = Vec::new();
    while let Some(item) = items.recv().await {
        match item {
            Item::Batch(batch) => {
                preview::check_size(&batch.pairs, &mut warnings);
                for pair in batch.pairs {
                    index_bytes += pair.key.len() + Input::ENTRY_BYTES;
                    if index_bytes > INDEX_BYTES_MAX {
                        return Err(Failure::usage(
                            "the keys of the input need over 256 MiB of memory; split it by prefix",
                        ));
                    }
                    input.insert(pair.key, &pair.value, pair.ttl)?;
                }
            }
            Item::Format(_) => {}
            Item::Unterminated => is_unterminated = true,
            Item::Warning(warning) => warnings.push(warning),
            Item::Invalid { reason, .. } if args.file.is_dir() => {
                return Err(Failure::Usage(reason));
            }
            Item::Invalid { line, reason } | Item::Malformed { line, reason } => {
                return Err(Failure::Usage(format!("line {line}: {reason}")));
            }
            Item::ReadError { error, .. } => return Err(Failure::file(&args.file, error)),
        }
    }
    // A panic also closes the channel.
    reader
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    Ok(Collected {
        input,
        is_unterminated,
        warnings,
    })
}

fn is_pipe(path: &Path) -> bool {
    let path = if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    };
    !path.is_file() && !path.is_dir()
}
