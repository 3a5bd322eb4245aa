//! Opens the input of an import, and reads it twice if it can be checked before the first write.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::Path;

use tokio::sync::mpsc::Sender;

use super::sink::{Item, Prefixes};
use super::{directory, reader};
use crate::args::Import;
use crate::failure::Failure;
use crate::run::Context;

pub(super) enum Origin {
    Directory,
    /// A regular file, and the offset at which the input starts.
    File(File, u64),
    Pipe(File),
}

impl Origin {
    /// Returns the input, and its size if that is known.
    pub(super) fn open(context: &Context, args: &Import) -> Result<(Origin, Option<u64>), Failure> {
        let path = &args.file;
        let failure = |error| Failure::file(path, error);
        let file = if path == Path::new("-") {
            context.input.require_stdin("specify a file")?;
            io::stdin().as_fd().try_clone_to_owned().map(File::from)
        } else {
            File::open(path)
        };
        let mut file = file.map_err(failure)?;
        let metadata = file.metadata().map_err(failure)?;
        if metadata.is_file() {
            let start = file.stream_position().map_err(failure)?;
            return Ok((Origin::File(file, start), Some(metadata.len())));
        } else if !metadata.is_dir() {
            return Ok((Origin::Pipe(file), None));
        }
        if args.prefix.is_none() || args.format.is_some() || args.flatten || args.encoding.is_some()
        {
            return Err(failure(io::Error::other(
                "is a directory; to store each file unchanged as one key, pass --prefix and no \
                 format options",
            )));
        }
        Ok((Origin::Directory, None))
    }

    /// Sends the items of the input, or only the first error if a check finds one.
    pub(super) fn read(&self, args: &Import, prefixes: &Prefixes, sender: &Sender<Item>) {
        let mut is_valid = true;
        // A plan reads its whole input by itself.
        if !matches!(self, Origin::Pipe(_)) && !args.dry_run && !args.is_planned() {
            self.read_once(args, prefixes, &mut |item| {
                let is_fatal = match item {
                    Item::Invalid { .. } => !args.skip_failed,
                    Item::Malformed { .. } | Item::ReadError { .. } => true,
                    _ => false,
                };
                if is_fatal {
                    is_valid = false;
                    let _may_be_interrupted = sender.blocking_send(item);
                }
                is_valid && !sender.is_closed()
            });
        }
        if is_valid {
            self.read_once(args, prefixes, &mut |item| {
                sender.blocking_send(item).is_ok()
            });
        }
    }

    fn read_once(&self, args: &Import, prefixes: &Prefixes, emit: &mut dyn FnMut(Item) -> bool) {
        match self {
            Origin::Directory => directory::read(args, prefixes, emit),
            Origin::Pipe(file) => reader::read(file, args, prefixes, emit),
            Origin::File(file, start) => match (&mut &*file).seek(SeekFrom::Start(*start)) {
                Ok(_) => reader::read(file, args, prefixes, emit),
                Err(error) => _ = emit(Item::ReadError { line: 1, error }),
            },
        }
    }
}
