//! `export`: writes key-value pairs in key order and at a single revision.

pub(super) mod encode;
mod files;
mod mirror;
pub(crate) mod offline;
mod reload;
mod tree;

use std::fs;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use bytes::Bytes;
use clap::ValueEnum as _;
use hstore_client::{KeyRange, KeyValue};

use self::encode::Encoder;
use crate::args::{Export, ExportFormat};
use crate::atomic_file::AtomicFile;
use crate::failure::Failure;
use crate::input::blocking;
use crate::ownership::NOT_INHERITED;
use crate::render::{self, Escaping, View};
use crate::report::Data;
use crate::run::progress::Progress;
use crate::run::{Context, output, past};
use crate::text;

/// Owner-only, because the file holds the values of all keys.
const MODE: u32 = 0o600;

pub(super) async fn run(context: &Context, args: &Export) -> Result<Data, Failure> {
    let prefix = match &args.prefix {
        Some(prefix) => context.input.bytes(prefix)?,
        None => Bytes::new(),
    };
    if args.dir.is_some() || args.follow.watch || args.file.as_deref().is_some_and(files::has_state)
    {
        return files::run(context, args, prefix).await;
    }
    let read = past::read_options(context, args.consistency).await?;
    let keys = KeyRange::prefix(&prefix);
    let mut file = match args.file.clone() {
        // Opening a named pipe blocks until it has a reader.
        Some(path) => Some(blocking(move || AtomicFile::create(&path, MODE)).await?),
        None => None,
    };
    if let Some((file, path)) = file.as_ref().zip(args.file.as_ref())
        && !file.set_access(
            args.mode.unwrap_or_else(|| mode(path)),
            args.owner.unwrap_or_default(),
        )?
    {
        render::note(context.view.format, NOT_INHERITED);
    }
    let mut pages = context.client.pages(keys, read, None);
    if context.progress {
        pages = pages.counted();
    }
    let mut progress = None;
    let mut revision = 0;
    let mut records = Records::of_export(context, args, prefix.len());
    while let Some(page) = pages.next().await? {
        records.push(&page.pairs)?;
        let is_unread = file
            .as_ref()
            .map_or(context.view.is_terminal, AtomicFile::is_atomic);
        records.flush(is_unread, |bytes| write(file.as_mut(), bytes))?;
        revision = page.revision.0;
        progress
            .get_or_insert_with(|| Progress::count(context.progress, page.count, "pairs"))
            .set_position(records.count);
    }
    let Records {
        encoder,
        count: pairs,
        leased,
        ..
    } = records;
    if let Some(warning) = encoder.warning() {
        render::note(context.view.format, &warning);
    }
    write(file.as_mut(), &encoder.finish())?;
    if leased > 0 && !args.skip_leased {
        render::note(context.view.format, &leased_note(leased));
    }
    let Some(file) = file else {
        return Ok(Data::Nothing);
    };
    file.finish()?;
    if let Some(note) = extension_note(args.file.as_deref(), args.format) {
        render::note(context.view.format, &note);
    }
    Ok(Data::Exported { pairs, revision })
}

/// Encodes the pairs that the arguments select.
struct Records {
    view: View,
    encoder: Encoder,
    stripped_len: usize,
    skip_leased: bool,
    /// Whether the output follows the keys, so that one with a lease does not outlive it.
    is_live: bool,
    /// The number of encoded pairs.
    count: u64,
    /// The number of pairs that have a lease, whether they were encoded or not.
    leased: u64,
}

impl Records {
    fn new(view: View, format: ExportFormat, stripped_len: usize, skip_leased: bool) -> Records {
        Records {
            view,
            encoder: Encoder::new(format),
            stripped_len,
            skip_leased,
            is_live: false,
            count: 0,
            leased: 0,
        }
    }

    fn of_export(context: &Context, args: &Export, prefix_len: usize) -> Records {
        let stripped_len = if args.strip_prefix { prefix_len } else { 0 };
        let format = choose_format(args.file.as_deref(), args.format);
        Records {
            is_live: args.follow.watch,
            ..Records::new(context.view, format, stripped_len, args.skip_leased)
        }
    }

    fn push(&mut self, pairs: &[KeyValue]) -> Result<(), Failure> {
        for pair in pairs {
            let key = pair.key.get(self.stripped_len..).unwrap_or_default();
            let is_folder = pair.key.ends_with(b"/") && pair.value.is_empty();
            if is_folder && !self.encoder.holds_folder(key) || is_lock(pair) && !self.is_live {
                continue;
            }
            self.leased += u64::from(pair.lease != 0);
            if pair.lease != 0 && self.skip_leased {
                continue;
            }
            self.count += 1;
            self.encoder.push(key, &pair.value).map_err(|reason| {
                let key = text::excerpt(&self.view.text(&pair.key), 100);
                Failure::Usage(format!("cannot export the key {key}: {reason}"))
            })?;
        }
        Ok(())
    }

    /// Writes the output so far. It ends within a record, unless no program can read it yet.
    fn flush(
        &mut self,
        is_unread: bool,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if is_unread {
            return write(&self.encoder.take());
        }
        self.encoder.drain(write)
    }
}

/// A lock or an election has one key for each contender, named after its lease. A permanent copy
/// would block it forever.
fn is_lock(pair: &KeyValue) -> bool {
    pair.lease != 0 && pair.key.ends_with(format!("/{:x}", pair.lease).as_bytes())
}

fn leased_note(leased: u64) -> String {
    format!(
        "the export has {} with a lease; once imported, such a key never expires. --skip-leased \
         leaves them out",
        text::count(leased, "key")
    )
}

/// A shell or a spreadsheet would evaluate JSON in a file that has the name of its own format.
/// `.json` selects nothing, because scripts rely on JSON Lines in `out.json`.
fn choose_format(file: Option<&Path>, given: Option<ExportFormat>) -> ExportFormat {
    let named = named_format(file).filter(|it| *it != ExportFormat::Json);
    given.or(named).unwrap_or(ExportFormat::Jsonl)
}

fn named_format(file: Option<&Path>) -> Option<ExportFormat> {
    let by_extension = ExportFormat::from_str(&super::import::extension(file?), true).ok();
    // As in `.env.local`.
    let is_dotenv = file?.file_name()?.as_encoded_bytes().starts_with(b".env.");
    by_extension.or(is_dotenv.then_some(ExportFormat::Env))
}

fn extension_note(file: Option<&Path>, format: Option<ExportFormat>) -> Option<String> {
    (format.is_none() && named_format(file) == Some(ExportFormat::Json))
        .then(|| "the file contains JSON Lines; to match its name, pass --format json".to_owned())
}

/// Returns the permissions of the file being replaced, which its owner chose.
fn mode(file: &Path) -> u32 {
    fs::metadata(file).map_or(MODE, |existing| existing.permissions().mode() & 0o666)
}

fn write(file: Option<&mut AtomicFile>, buffer: &[u8]) -> Result<(), Failure> {
    if let Some(file) = file {
        return file.write(buffer);
    }
    if !io::stdout().is_terminal() {
        // The standard library's buffer would split the write after a line.
        return Ok(fs::File::from(io::stdout().as_fd().try_clone_to_owned()?).write_all(buffer)?);
    }
    let out = &mut output();
    Escaping {
        out,
        is_enabled: true,
    }
    .write_all(buffer)?;
    Ok(out.flush()?)
}
