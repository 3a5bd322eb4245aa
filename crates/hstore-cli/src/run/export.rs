//! `export`: writes key-value pairs as JSON Lines, in key order and at a single revision.

use std::fs;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use hstore_client::KeyRange;

use crate::args::Export;
use crate::atomic_file::AtomicFile;
use crate::failure::Failure;
use crate::input::blocking;
use crate::jsonl;
use crate::render::Escaping;
use crate::report::Data;
use crate::run::progress::Progress;
use crate::run::{Context, output, read_options};

/// Owner-only, because the file holds the values of all keys.
const MODE: u32 = 0o600;

pub(super) async fn run(context: &Context, args: &Export) -> Result<Data, Failure> {
    let keys = match &args.prefix {
        Some(prefix) => KeyRange::prefix(&context.input.bytes(prefix)?),
        None => KeyRange::all(),
    };
    let mut file = match args.file.clone() {
        // Opening a named pipe blocks until it has a reader.
        Some(path) => Some(blocking(move || AtomicFile::create(&path, mode(&path))).await?),
        None => None,
    };
    let mut pages = context
        .client
        .pages(keys, read_options(args.consistency), None);
    if context.progress {
        pages = pages.counted();
    }
    let mut progress = None;
    let (mut pairs, mut revision) = (0, 0);
    let mut buffer = Vec::new();
    while let Some(page) = pages.next().await? {
        buffer.clear();
        for pair in &page.pairs {
            jsonl::write(&mut buffer, &pair.key, &pair.value);
        }
        match &mut file {
            Some(file) => file.write(&buffer)?,
            None => write(&buffer)?,
        }
        pairs += page.pairs.len() as u64;
        revision = page.revision.0;
        progress
            .get_or_insert_with(|| Progress::count(context.progress, page.count, "pairs"))
            .set_position(pairs);
    }
    let Some(file) = file else {
        return Ok(Data::Nothing);
    };
    file.finish()?;
    Ok(Data::Exported { pairs, revision })
}

/// Returns the permissions of the file being replaced, which its owner chose.
fn mode(file: &Path) -> u32 {
    fs::metadata(file).map_or(MODE, |existing| existing.permissions().mode() & 0o666)
}

fn write(buffer: &[u8]) -> io::Result<()> {
    let mut out = output();
    let (out, is_enabled) = (&mut out, io::stdout().is_terminal());
    Escaping { out, is_enabled }.write_all(buffer)?;
    out.flush()
}
