//! The output of `export` for records that come from a backup instead of a cluster.
//!
//! Invariants:
//! - A file stays as it was until there is a pair to write.
//! - A reader of standard output gets invalid input if the export fails, even before its first pair.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::{ArgAction, Args};
use hstore_client::KeyValue;
use hstore_core::error::CodedError;
use hstore_core::record::Record;
use hstore_term::CommandError;

use super::records::{Leased, Records};
use super::{MODE, choose_format, extension_note, mode, write};
use crate::args::ExportFormat;
use crate::atomic_file::AtomicFile;
use crate::failure::Failure;
use crate::ownership::{NOT_INHERITED, Owner};
use crate::render::View;
use crate::text;

/// The start of a JSON Lines record. By itself, it is invalid in every format.
const UNFINISHED: &[u8] = b"{";

/// The options that an [`ExportWriter`] shares with `export`.
#[derive(Args, Clone, Debug)]
pub struct ExportOptions {
    /// Write to this file instead of standard output.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// Format of the pairs [default: that of a .env, .csv or .yaml file, or else jsonl]
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<ExportFormat>,
    /// Remove the prefix from the keys; `hstore-cli import --prefix` restores it.
    #[arg(long)]
    strip_prefix: bool,
    /// Leave out the keys that have a lease, such as service registrations, which an import would make permanent.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true"
    )]
    skip_leased: bool,
}

/// The reason that an export ended early.
#[derive(Debug)]
pub enum ExportStop {
    /// The reader has closed standard output, which is not an error.
    Closed,
    /// The records cannot be read or written.
    Failed(CommandError),
}

impl From<CommandError> for ExportStop {
    fn from(error: CommandError) -> ExportStop {
        ExportStop::Failed(error)
    }
}

impl From<CodedError> for ExportStop {
    fn from(error: CodedError) -> ExportStop {
        ExportStop::Failed(error.into())
    }
}

impl From<Failure> for ExportStop {
    fn from(failure: Failure) -> ExportStop {
        if failure.is_broken_pipe() {
            return ExportStop::Closed;
        }
        let error = CommandError::new(failure.code(), failure.to_string());
        ExportStop::Failed(error.exit(failure.exit()))
    }
}

/// Writes records in a format of `export`.
pub struct ExportWriter<'a> {
    options: &'a ExportOptions,
    records: Records,
    destination: Destination,
    notes: Vec<String>,
}

impl<'a> ExportWriter<'a> {
    /// Opens the destination for the records under a prefix of `prefix_len` bytes.
    pub fn open(
        options: &'a ExportOptions,
        prefix_len: usize,
    ) -> Result<ExportWriter<'a>, ExportStop> {
        let mut destination = Destination::default();
        let mut notes = Vec::new();
        if let Some(path) = &options.file {
            let file = AtomicFile::create(path, MODE)?;
            if !file.set_access(mode(path), Owner::default())? {
                notes.push(NOT_INHERITED.to_owned());
            }
            destination.file = Some(file);
        } else if !io::stdout().is_terminal() {
            destination.write_ahead(match options.format {
                None | Some(ExportFormat::Jsonl) => UNFINISHED,
                Some(ExportFormat::Json) => b"[",
                // These start with a header, which is valid by itself.
                Some(ExportFormat::Yaml | ExportFormat::Csv | ExportFormat::Env) => b"",
            })?;
        }
        let stripped_len = if options.strip_prefix { prefix_len } else { 0 };
        Ok(ExportWriter {
            options,
            records: Records::new(
                View::default(),
                choose_format(options.file.as_deref(), options.format),
                stripped_len,
                if options.skip_leased {
                    Leased::Skipped
                } else {
                    Leased::WithoutTtl
                },
            ),
            destination,
            notes,
        })
    }

    /// Returns the file that holds the output until [`ExportWriter::finish`], if there is one.
    pub fn temporary_file(&self) -> Option<&Path> {
        let file = self.destination.file.as_ref();
        file.filter(|it| it.is_atomic()).map(|it| it.path.as_path())
    }

    /// Returns the number of pairs so far.
    pub fn pairs(&self) -> u64 {
        self.records.count
    }

    /// Returns the number of keys so far that have a lease, whether they were left out or not.
    pub fn leased(&self) -> u64 {
        self.records.leased
    }

    /// Writes the next records.
    pub fn write(&mut self, records: Vec<Record>) -> Result<(), ExportStop> {
        let pairs = records.into_iter().map(|record| KeyValue {
            key: record.key,
            value: record.value,
            lease: record.meta.lease,
            ..KeyValue::default()
        });
        self.records.push(&pairs.collect::<Vec<_>>())?;
        if self.records.count > 0 {
            let file = self.destination.file.as_ref();
            let is_unread = file.map_or_else(|| io::stdout().is_terminal(), AtomicFile::is_atomic);
            self.records
                .flush(is_unread, |bytes| self.destination.write(bytes))?;
        }
        Ok(())
    }

    /// Completes the output. Returns the notes for the user.
    pub fn finish(mut self) -> Result<Vec<String>, ExportStop> {
        let options = self.options;
        self.notes.extend(self.records.notes());
        self.notes
            .extend(extension_note(options.file.as_deref(), options.format));
        match self.records.leased {
            0 => {}
            leased if options.skip_leased => self.notes.push(format!(
                "left out {} with a lease, which an import would make permanent; to include such \
                 keys, pass --skip-leased=false",
                text::count(leased, "key")
            )),
            leased => self.notes.push(format!(
                "the export has {} with a lease; once imported, such a key never expires",
                text::count(leased, "key")
            )),
        }
        self.destination.write(&self.records.encoder.finish())?;
        if let Some(file) = self.destination.file {
            file.finish()?;
        }
        Ok(self.notes)
    }

    /// Ends a failed export. An import would take an empty pipe for a complete input.
    pub fn abandon(mut self) {
        let is_piped = self.destination.file.is_none() && !io::stdout().is_terminal();
        if is_piped && !self.destination.has_started {
            let _already_failed = self.destination.write(UNFINISHED);
        }
    }
}

/// A file, or else standard output.
#[derive(Default)]
struct Destination {
    file: Option<AtomicFile>,
    /// The number of bytes at the start of the next write that are already written.
    ahead_len: usize,
    has_started: bool,
}

impl Destination {
    /// Writes the start of the output early, so that not even a kill leaves it empty.
    fn write_ahead(&mut self, start: &[u8]) -> Result<(), Failure> {
        self.write(start)?;
        self.ahead_len = start.len();
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let skipped = self.ahead_len.min(bytes.len());
        self.ahead_len -= skipped;
        self.has_started |= !bytes.is_empty();
        write(self.file.as_mut(), &bytes[skipped..])
    }
}
