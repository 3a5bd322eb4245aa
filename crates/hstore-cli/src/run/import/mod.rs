//! `import`: stores key-value pairs from a file or a directory in concurrent batches.
//!
//! Invariants:
//! - Nothing is stored from a file or a directory before all of it has been checked.
//! - Pairs with the same key are stored in input order. They never share a batch and are never in
//!   flight together.
//! - Every processed record is counted exactly once: as stored, failed or unknown.
//! - Every record before the reported resume line is either stored or counted as failed.
//!
//! Storing a pair again changes only its revision, so an incomplete import is safe to rerun.

mod csv;
mod directory;
mod env;
mod fields;
mod ini;
mod json;
mod lines;
mod origin;
mod planned;
mod preview;
mod properties;
mod reader;
mod sink;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod yaml;

use std::collections::HashSet;
use std::ffi::OsStr;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hstore_client::{Client, ErrorCode};
use hstore_term::output::eprint_line;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::origin::Origin;
use self::sink::{Batch, Item, Prefixes};
use self::store::{BatchOutcome, store};
use crate::args::{Format, Import};
use crate::failure::Failure;
use crate::report::{Data, ImportReport};
use crate::run::Context;
use crate::run::progress::Progress;
use crate::text;

pub(super) use self::directory::is_ignored;
pub(super) use self::json::looks_encoded;
pub(super) use self::reader::{CSV_HEADER, ENV_HEADER, YAML_HEADER, extension};
pub(super) use self::source::RECORD_BYTES_MAX;
pub(super) use self::yaml::{INDICATORS_MAX, is_indicator};

/// The number of batches to read ahead. The reader blocks when the channel is full.
const READ_AHEAD: usize = 2;
/// Maximum size of the batches in flight. The next batch waits, unless none is in flight.
const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The TOML parser accepts 6,400 levels of tables, and drops them recursively.
const READER_STACK_BYTES: usize = 32 * 1024 * 1024;
/// Default request timeout, long enough to survive one or two leader failovers.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) async fn run(context: &Context, args: &Import) -> Result<Data, Failure> {
    let (origin, size) = Origin::open(context, args)?;
    let client = context
        .client
        .clone()
        .with_timeout(context.timeout.unwrap_or(TIMEOUT))
        .wait_for_ready();
    let bytes = |arg: Option<&OsStr>| context.input.bytes(arg.unwrap_or_default());
    let prefix = bytes(args.prefix.as_deref())?;
    let prefixes = Prefixes {
        added: prefix.clone(),
        stripped: bytes(args.strip_prefix.as_deref())?,
    };
    let reader_args = args.clone();
    let (sender, items) = mpsc::channel(READ_AHEAD);
    let reader = std::thread::Builder::new()
        .name("import-reader".to_owned())
        .stack_size(READER_STACK_BYTES)
        .spawn(move || origin.read(&reader_args, &prefixes, &sender))
        .map_err(|error| Failure::io("reader thread", error))?;
    if args.sync || args.if_absent {
        return planned::run(context, args, &prefix, items, reader).await;
    }
    let mut importer = Importer {
        client,
        in_flight_max: args.in_flight.into(),
        keeps_ttl: args.keep_ttl,
        skip_failed: args.skip_failed,
        preview: args.dry_run.then_some(context.view.format),
        report: ImportReport {
            is_dry_run: args.dry_run,
            ..ImportReport::default()
        },
        keys: HashSet::new(),
        in_flight_bytes: 0,
        next_line: args.from_line,
        fatal: None,
    };
    // A bar would overwrite the preview.
    let progress = Progress::bytes(context.progress && !args.dry_run, size);
    let started_at = Instant::now();
    let interrupted = importer.run(items, &progress).await;
    importer.report.elapsed = started_at.elapsed();
    drop(progress);
    let warnings = importer.report.warnings.clone();
    let result = importer.finish(interrupted);
    // A JSON error must be the only output on stderr. Its details include the warnings.
    if result.is_ok() || context.view.format != Format::Json {
        for warning in warnings {
            eprint_line(format_args!("warning: {warning}"));
        }
    }
    match result {
        Ok(_) if args.dry_run && context.view.format == Format::Raw => Ok(Data::Nothing),
        result => result,
    }
}

struct Importer {
    client: Client,
    in_flight_max: usize,
    keeps_ttl: bool,
    skip_failed: bool,
    /// The output format of a dry run.
    preview: Option<Format>,
    report: ImportReport,
    /// The keys of all in-flight batches.
    keys: HashSet<Bytes>,
    in_flight_bytes: usize,
    /// No pair after those that were sent starts before this line.
    next_line: u64,
    /// The error that aborted the import.
    fatal: Option<Failure>,
}

impl Importer {
    /// Stores batches until EOF, a fatal error or Ctrl-C, then drains the in-flight requests.
    /// Returns whether the import was interrupted.
    async fn run(&mut self, mut items: mpsc::Receiver<Item>, progress: &Progress) -> bool {
        let mut in_flight = FuturesUnordered::new();
        let mut pending: Option<Batch> = None;
        let mut reading = true;
        let mut interrupted = false;
        let mut stop = std::pin::pin!(tokio::signal::ctrl_c());
        while reading || pending.is_some() || !in_flight.is_empty() {
            if let Some(batch) = pending.take_if(|batch| self.can_send(batch, in_flight.len())) {
                self.keys
                    .extend(batch.pairs.iter().map(|pair| pair.key.clone()));
                self.in_flight_bytes += batch.bytes;
                self.next_line = batch.next_line;
                in_flight.push(store(self.client.clone(), batch, self.keeps_ttl));
                continue;
            }
            tokio::select! {
                biased; // Ready input must not starve Ctrl-C, or the responses that free slots.
                _ = &mut stop, if !interrupted => interrupted = true,
                Some(outcome) = in_flight.next(), if !in_flight.is_empty() => {
                    self.record(outcome, progress);
                }
                item = items.recv(), if reading && pending.is_none() => match item {
                    Some(item) => pending = self.receive(item),
                    None => reading = false,
                },
            }
            if interrupted || self.fatal.is_some() {
                reading = false;
                items.close();
                let unsent = pending.take().or_else(|| next_batch(&mut items));
                if let Some(batch) = unsent {
                    self.report.resume_at(batch.first_line());
                }
            }
        }
        if interrupted {
            self.report.resume_at(self.next_line);
        }
        interrupted
    }

    /// Handles a message from the reader, and returns it if it is a batch to send.
    fn receive(&mut self, item: Item) -> Option<Batch> {
        match item {
            Item::Batch(batch) => match self.preview {
                Some(format) => self.show(format, &batch),
                None => return Some(batch),
            },
            Item::Format(name) => self.report.format = name,
            Item::Unterminated => {}
            Item::Warning(warning) => self.report.warnings.push(warning),
            Item::Invalid { line, reason } => {
                self.report
                    .record_failure(line, format!("line {line}: {reason}"));
                self.fail(None);
            }
            Item::Malformed { line, reason } => {
                let reason = format!("line {line}: {reason}");
                self.report.record_failure(line, reason.clone());
                // The record may start before the line of its error.
                self.report.resume_at(self.next_line);
                // The reason for stopping matters more than a record that was skipped.
                self.report.first_failure = Some(reason.clone());
                self.fatal.get_or_insert(Failure::Usage(reason));
            }
            Item::ReadError { line, error } => {
                self.report.resume_at(line.min(self.next_line));
                let resource = format!("input line {line}");
                self.fatal.get_or_insert(Failure::Io { resource, error });
            }
        }
        None
    }

    fn show(&mut self, format: Format, batch: &Batch) {
        if let Err(error) = preview::print(format, self.report.stored, &batch.pairs) {
            self.fatal.get_or_insert(error.into());
        }
        self.next_line = batch.next_line;
        self.report.stored += batch.pairs.len() as u64;
        self.report
            .advance_to(batch.pairs.last().map_or(0, |pair| pair.line));
        preview::check_size(&batch.pairs, &mut self.report.warnings);
    }

    fn can_send(&self, batch: &Batch, in_flight: usize) -> bool {
        in_flight < self.in_flight_max
            && (in_flight == 0 || self.in_flight_bytes + batch.bytes <= IN_FLIGHT_BYTES_MAX)
            && !batch.pairs.iter().any(|pair| self.keys.contains(&pair.key))
    }

    /// Records the outcome of a batch and releases its keys.
    fn record(&mut self, outcome: BatchOutcome, progress: &Progress) {
        for key in &outcome.keys {
            self.keys.remove(key);
        }
        self.in_flight_bytes -= outcome.bytes;
        self.report.stored += outcome.count;
        let warning = "some keys had a TTL and no longer expire; --keep-ttl keeps it".to_owned();
        if outcome.has_removed_ttl && !self.report.warnings.contains(&warning) {
            self.report.warnings.push(warning);
        }
        self.report.advance_to(outcome.last_line);
        for (line, error) in outcome.rejected {
            self.report
                .record_failure(line, format!("line {line}: {error}"));
            self.fail(Some(error));
        }
        if let Some((pairs, first_line, error)) = outcome.unacked {
            if error.code() == ErrorCode::OutcomeUnknown {
                self.report.unknown += pairs;
            } else {
                self.report.failed += pairs;
            }
            self.report.resume_at(first_line);
            self.report
                .first_failure
                .get_or_insert_with(|| error.to_string());
            self.fatal.get_or_insert(error);
        }
        progress.set_position(outcome.position);
        progress.set_message(text::count(self.report.stored, "pair"));
    }

    /// Aborts the import after a permanently failed line, unless `--skip-failed` is set.
    fn fail(&mut self, error: Option<Failure>) {
        if !self.skip_failed && self.fatal.is_none() {
            self.report.can_skip = true;
            let reason = self.report.first_failure.clone().unwrap_or_default();
            self.fatal =
                Some(error.unwrap_or(Failure::Usage(reason + "; fix it or pass --skip-failed")));
        }
    }

    fn finish(self, interrupted: bool) -> Result<Data, Failure> {
        let mut report = self.report;
        if self.fatal.is_none() && !interrupted {
            // The whole input was processed, so there is nothing to resume.
            report.resume_line = None;
        }
        if interrupted {
            return Err(Failure::Interrupted(format!(
                "interrupted; {}",
                report.summary()
            )));
        }
        match self.fatal {
            None if report.failed + report.unknown == 0 => Ok(Data::Imported(report)),
            Some(failure @ Failure::Output(_)) => Err(failure),
            Some(failure) if report.is_dry_run || report.stored + report.unknown == 0 => {
                Err(failure)
            }
            fatal => Err(Failure::Partial {
                summary: match fatal {
                    Some(cause @ Failure::Io { .. }) => format!("{cause}; {}", report.summary()),
                    _ => report.summary(),
                },
                details: report.json(),
            }),
        }
    }
}

/// Returns the first batch still queued in `items`.
fn next_batch(items: &mut mpsc::Receiver<Item>) -> Option<Batch> {
    while let Ok(item) = items.try_recv() {
        if let Item::Batch(batch) = item {
            return Some(batch);
        }
    }
    None
}
